"""Requests between a `Peer` and an actor that is restarted with other releases, without Ray."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import ActorUnavailableError

from paxos_ray.client.interfaces import ProcessLost
from paxos_ray.core.log import NOTHING
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.rpc import pack_answer, pack_request, serve, unpack
from paxos_ray.wire import legacy_requests
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.errors import InvalidArgument, UpgradeNeeded, WrongSecret
from paxos_ray.wire.requests import (
    BeginSnapshot,
    CountReads,
    FetchSnapshot,
    Handlers,
    PlainRequest,
    WriteErasure,
    parse_request,
)
from paxos_ray.wire.signing import NO_SECRET, credentials_of

SECRET = credentials_of("island", "a secret of some length")
PIECES = [lambda: "a reference, which cannot be sealed"]
HANDLERS = Handlers(
    BeginSnapshot.handler(lambda request: 20 + request.streamed),
    FetchSnapshot.handler(lambda _: PIECES),
    WriteErasure.handler(lambda _: None),
)


class Reference:
    """The outcome of a call, as Ray's `ObjectRef`."""

    def __init__(self, outcome: Future[Any]) -> None:
        self.future = lambda: outcome

    def __await__(self) -> Generator[Any, None, Any]:
        return asyncio.wrap_future(self.future()).__await__()


class Citizen:
    """The handle of an actor, which records the methods that are called."""

    def __init__(self) -> None:
        self.is_old = False
        self.is_away = False
        self.calls: list[str] = []

    def __getattr__(self, method: str) -> Any:
        def remote(signed: bytes) -> Reference:
            self.calls.append(method)
            outcome: Future[Any] = Future()
            try:
                outcome.set_result(self._serve(method, signed))
            except Exception as error:  # noqa: BLE001 - the caller gets it
                outcome.set_exception(error)
            return Reference(outcome)

        return SimpleNamespace(remote=remote)

    def _serve(self, method: str, signed: bytes) -> Any:
        if self.is_away:
            raise ActorUnavailableError("it is restarting", None)
        if self.is_old:
            arguments = unseal(SECRET.verify(method + ">", signed))
            results = {("answered", ()): 5, ("freeze", (True, False, True)): 21}
            result = PIECES if method == "fetch" else results[method, arguments]
        else:
            result = serve(HANDLERS, method, unpack(SECRET, method, signed))
        return result if method == "fetch" else pack_answer(SECRET, method, result)


@pytest.fixture
def citizen(monkeypatch: pytest.MonkeyPatch) -> Citizen:
    monkeypatch.setattr("ray.is_initialized", lambda: True)
    return Citizen()


def test_the_caller_follows_the_release_of_the_actor(citizen: Citizen) -> None:
    peer = Peer(citizen, SECRET)

    def calls_of_a_request() -> list[str]:
        citizen.calls.clear()
        assert peer.request(BeginSnapshot(streamed=True)).wait() == 21
        return citizen.calls

    assert calls_of_a_request() == ["answered"]
    citizen.is_old = True  # without a failed call in between
    assert calls_of_a_request() == ["answered", "freeze"]
    assert calls_of_a_request() == ["freeze"]
    citizen.is_old = False
    assert calls_of_a_request() == ["freeze"]
    citizen.is_away = True
    with pytest.raises(ProcessLost):
        calls_of_a_request()
    citizen.is_away = False
    assert calls_of_a_request() == ["answered"]


@pytest.mark.parametrize("is_old", [False, True])
def test_references_reach_the_caller_as_they_are(citizen: Citizen, is_old: bool) -> None:
    async def fetch() -> Any:
        return await Peer(citizen, SECRET).request(FetchSnapshot(number=1))

    citizen.is_old = is_old
    assert asyncio.run(fetch()) is PIECES


def test_a_new_request_is_refused_only_while_the_actor_is_older(citizen: Citizen) -> None:
    peer = Peer(citizen, SECRET)
    citizen.is_old = True
    peer.request(BeginSnapshot(streamed=True)).wait()
    with pytest.raises(UpgradeNeeded, match="lacks the request WriteErasure"):
        peer.request(WriteErasure(awaited=NOTHING)).wait()
    peer.request(BeginSnapshot(streamed=True)).wait()
    citizen.is_old = False
    assert peer.request(WriteErasure(awaited=NOTHING)).wait() is None


def test_a_newer_field_is_not_dropped_for_an_older_actor(
    citizen: Citizen, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = legacy_requests.OldCall("freeze", (True, False, True))
    monkeypatch.setitem(legacy_requests._OLD_CALLS, BeginSnapshot, lambda: call)
    peer = Peer(citizen, SECRET)
    citizen.is_old = True
    assert peer.request(BeginSnapshot()).wait() == 21
    with pytest.raises(UpgradeNeeded, match=r"BeginSnapshot\(streamed\)"):
        peer.request(BeginSnapshot(streamed=True)).wait()


@pytest.mark.parametrize(
    ("request_", "named"),
    [
        (PlainRequest("Later", {}), "Later"),
        (PlainRequest("BeginSnapshot", {"later": 1}), "BeginSnapshot with later"),
        (CountReads().plain(), "CountReads"),  # this actor has no handler for it
    ],
)
def test_an_unknown_request_or_field_is_refused(request_: PlainRequest, named: str) -> None:
    with pytest.raises(UpgradeNeeded, match=f"lacks the request {named}: .*renew"):
        serve(HANDLERS, "answered", (request_,))


def test_a_field_with_its_default_is_not_sent() -> None:
    assert BeginSnapshot(streamed=False).plain() == ("BeginSnapshot", {})
    assert parse_request("BeginSnapshot", {}) == BeginSnapshot(streamed=False)


def test_the_signature_covers_the_request() -> None:
    signed = pack_request(SECRET, BeginSnapshot())
    with pytest.raises(WrongSecret):
        unpack(SECRET, "answered", signed.replace(b"BeginSnapshot", b"FetchSnapshot"))


@pytest.mark.parametrize("start", [-1, -5, -20])
def test_a_cut_request_is_malformed(start: int) -> None:
    with pytest.raises(InvalidArgument, match="malformed call of answered"):
        unpack(NO_SECRET, "answered", pack_request(NO_SECRET, BeginSnapshot())[start:])
