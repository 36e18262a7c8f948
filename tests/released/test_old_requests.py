"""`wire.legacy_requests` agrees with the real package of release 0.14, which has no requests."""

from __future__ import annotations

import asyncio
import pickle
from typing import Any

import pytest

from paxos_ray.transport.rpc import pack, pack_request
from paxos_ray.wire import requests
from paxos_ray.wire.codec import VERSION, unseal
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.legacy_requests import (
    answer_from,
    idle_arguments,
    old_call,
    old_result,
    progress_with,
    request_in,
)
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET
from tests.released.installed import unpacked
from tests.released.request_examples import BY_NAME, EVENTS, EXAMPLES
from tests.support.forked_program import run_program

OLD_CALLS = {
    name: call for name, request in BY_NAME.items() if (call := old_call(request)) is not None
}

PROGRAM = """
import inspect, pickle, sys
from types import SimpleNamespace
from unittest.mock import Mock

import paxos_ray
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.citizen.snapshots.pages import PageFetcher, PageRequest
from paxos_ray.citizen.snapshots.rows import RowFetcher
from paxos_ray.coordinator.coordinator import Coordinator
from paxos_ray.coordinator.deputy import Deputy
from paxos_ray.hosting.host_actor import Host
from paxos_ray.island.control import Control
from paxos_ray.island.events import read_events
from paxos_ray.island.samples import recent_samples
from paxos_ray.storage.state_copy import CopyPosition
from paxos_ray.transport.environments import RayEnvironments
from paxos_ray.transport.rpc import unpack
from paxos_ray.transport.starter import Starter
from paxos_ray.wire.codec import seal
from paxos_ray.wire.signing import NO_SECRET

assert paxos_ray.__file__.startswith(sys.argv[1])
calls, events = pickle.load(sys.stdin.buffer)
actors = dict(answered=CitizenEndpoints, portray=CitizenEndpoints, limits=Coordinator)
actors |= dict(known=Deputy, waits_for=Host, origin=Starter)
taken = []
for entry, method, signed in calls:
    arguments = unpack(NO_SECRET, method, signed)
    inspect.signature(getattr(actors[entry], method)).bind(None, *arguments)
    taken.append(arguments)

made, peer = {}, Mock()
RowFetcher(peer, CopyPosition(b"source", 3, 9), with_references=True)._ask()
made["ReadRows"] = "freeze", peer.freeze.remote.call_args.args
fetcher = PageFetcher(peer, None, lambda: None)
fetcher._request = PageRequest(b"ticket", (b"one", b"two"))
fetcher._ask()
made["ReadPages"] = "freeze", peer.freeze.remote.call_args.args
peer.progress.remote().wait().environment = "job", "", {}
RayEnvironments("island", lambda: peer, None).of_launcher(1.0)
made["ReadEnvironment"] = "progress", peer.progress.remote.call_args.args
control = Control(None)
control.ask = Mock(return_value=SimpleNamespace(events=(), samples=()))
read_events(control, None, events)
made["ReadEvents"] = "progress", control.ask.call_args.args[2:]
recent_samples(SimpleNamespace(_control=control), since=1.5)
made["ReadSamples"] = "progress", control.ask.call_args.args[2:]

sys.stdout.buffer.write(seal((taken, made)))
"""


@pytest.mark.slow
def test_the_release_takes_and_makes_these_calls() -> None:
    calls, expected = [], []
    for form in (BASELINE_VERSION, VERSION):
        for each in EXAMPLES:
            calls.append((each.entry, each.entry, pack_request(NO_SECRET, each, form)))
            expected.append(idle_arguments(each.entry))
        for name, (method, arguments) in OLD_CALLS.items():
            calls.append((BY_NAME[name].entry, method, pack(NO_SECRET, method, arguments, form)))
            expected.append(arguments)
    release = unpacked("0.14.0")
    ran = run_program(PROGRAM, str(release), input=pickle.dumps((calls, EVENTS)), package=release)
    assert ran.returncode == 0, ran.stderr.decode()
    taken, made = unseal(ran.stdout)
    assert taken == expected
    assert made == {name: OLD_CALLS[name] for name in made}


@pytest.mark.parametrize(
    "name", [name for name, call in OLD_CALLS.items() if call.method not in ("progress", "survey")]
)
def test_an_old_call_becomes_its_request_again(name: str) -> None:
    assert request_in(*OLD_CALLS[name]) == BY_NAME[name]


@pytest.mark.parametrize("name", ["ReadSamples", "ReadEvents", "ReadEnvironment"])
def test_the_progress_carries_the_answer_for_an_older_client(name: str) -> None:
    async def answer(request: requests.Request[Any]) -> Any:
        return (request,)

    progress = Progress("", Settings(), TargetSize(1, 1), True, None, (), (), 0)
    result = asyncio.run(progress_with(progress, answer, *OLD_CALLS[name].arguments[2:]))
    assert answer_from(BY_NAME[name], result) == (BY_NAME[name],)


PART = (b"source", 3, 9), 12, 100, 1_000, b"rows"
SNAPSHOT = 1, (2, 7), []
PAGES = b"ticket", 8, 1_000, [(0, b"page")]


@pytest.mark.parametrize(
    ("name", "answer", "result"),
    [
        ("ReadRows", {"part": PART}, PART),
        ("ReadRows", {"snapshot": SNAPSHOT}, SNAPSHOT),
        ("ReadPages", PAGES, PAGES),
        ("ReadPages", None, ()),
    ],
)
def test_the_answers_of_a_donor_have_their_old_forms(name: str, answer: Any, result: Any) -> None:
    assert old_result(BY_NAME[name], answer) == result
    assert answer_from(BY_NAME[name], result) == answer


@pytest.mark.parametrize("arguments", [(True, True), (True, True, True)])
def test_the_backup_of_a_release_before_0_13_is_refused(arguments: tuple[Any, ...]) -> None:
    with pytest.raises(UpgradeNeeded, match=r"before 0\.13.*install a newer package"):
        request_in("freeze", arguments)
