"""Stored messages of each protocol version are decoded to the right values."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from paxos_ray.core import messages
from paxos_ray.core.position import Ballot
from paxos_ray.wire.codec import MARK, OLDEST, VERSION, seal, unseal
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.messages import (
    Bundle,
    CallResult,
    ClientAnswer,
    RelayedCall,
    SessionOpened,
    TurnResult,
)
from paxos_ray.wire.reports import Identity, Introduction
from paxos_ray.wire.settings import Autoscale, Settings, TargetSize
from tests.released.message_parts import BALLOT, ENTRY, GOVERNMENT, HEAD, MINIMUM, REPORT, TOP

FILES = sorted(Path(__file__).parent.rglob("messages-*.json"))

TARGET = TargetSize(3, 5, Autoscale(3, 9, 100.0), ("c",))
IDENTITY = Identity("a", "republic", "aa", founder=True)
REGISTER = messages.Register(BALLOT, (ENTRY,))
BUNDLE = Bundle("key", (("b", b"request"),))

EXPECTED = {
    "government": GOVERNMENT,
    "synchronize": messages.Synchronize(*HEAD),
    "write": messages.Write(*HEAD, (ENTRY,)),
    "prepare": messages.Prepare(*HEAD),
    "accept": messages.Accept(*HEAD, (ENTRY,)),
    "received": messages.Received(TOP, REPORT),
    "promised": messages.Promised(Ballot(8, "b"), TOP, REGISTER, REPORT),
    "refused": messages.Refused(Ballot(9, "c"), TOP, REPORT),
    "behind": messages.Behind(TOP, (ENTRY,), GOVERNMENT, MINIMUM),
    "lacks": messages.Lacks(None, None),
    "exiled": messages.Exiled(9),
    "denied": messages.Denied("no"),
    "turn": TurnResult(
        *(
            (CallResult(1, "done", b"answer"),),
            7,
            GOVERNMENT,
            250,
            True,
            "b",
            TOP,
            BUNDLE,
            "republic",
        )
    ),
    "calls": [RelayedCall(1, "write", b"body")],
    "answer": ClientAnswer(TOP, b"replies"),
    "opening": SessionOpened(TOP, 60_000),
    "settings": Settings(parliament_size=7),
    "wish": TARGET,
    "introduction": Introduction(IDENTITY, 17, "node", 7, True, Settings(), TARGET),
}


def test_there_is_a_file_of_every_version() -> None:
    versions = {int(path.stem.partition("-")[2]) for path in FILES}
    assert versions == set(range(OLDEST, VERSION + 1))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
@pytest.mark.parametrize("name", EXPECTED)
def test_a_stored_message_is_decoded_to_the_same_value(path: Path, name: str) -> None:
    sealed = base64.b85decode(json.loads(path.read_text())[name])
    assert unseal(sealed) == EXPECTED[name]


@pytest.mark.parametrize("version", [BASELINE_VERSION, VERSION])
@pytest.mark.parametrize("name", EXPECTED)
def test_a_message_can_be_encoded_in_each_version_in_use(version: int, name: str) -> None:
    sealed = seal(EXPECTED[name], version=version)
    assert sealed[:1] == MARK
    assert sealed[1] & 0x7F == version, "the highest bit is set in the compact form"
    assert unseal(sealed) == EXPECTED[name]
