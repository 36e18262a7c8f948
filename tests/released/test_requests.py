"""The stored calls of requests are read as the same requests, at the same entries."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from paxos_ray.transport.rpc import unpack
from paxos_ray.wire.requests import CLASSES, parse_request
from paxos_ray.wire.signing import NO_SECRET
from tests.released.request_examples import BY_NAME

STORED = json.loads(Path(__file__).with_name("requests-1").joinpath("calls.json").read_text())


def test_there_is_an_example_of_every_request() -> None:
    assert BY_NAME.keys() == CLASSES.keys()


@pytest.mark.parametrize("name", STORED)
def test_a_stored_call_has_the_same_request(name: str) -> None:
    entry, call = STORED[name]
    (plain,) = unpack(NO_SECRET, entry, base64.b85decode(call))
    request = parse_request(*plain)
    assert (request.entry, request) == (entry, BY_NAME[name])
