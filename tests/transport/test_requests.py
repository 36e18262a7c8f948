"""Requests between a `Peer` and an actor, without Ray."""

import asyncio
from collections.abc import Generator
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.core.log import NOTHING
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.rpc import pack_answer, pack_request, serve, unpack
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
        if self.is_old:  # it ignores the attached request
            assert unseal(SECRET.verify(method + ">", signed)) == ()
            result = 5
        else:
            result = serve(HANDLERS, unpack(SECRET, method, signed))
        return pack_answer(SECRET, method, result)


@pytest.fixture
def citizen(monkeypatch: pytest.MonkeyPatch) -> Citizen:
    monkeypatch.setattr("ray.is_initialized", lambda: True)
    return Citizen()


def test_a_request_takes_one_call_to_its_entry(citizen: Citizen) -> None:
    assert Peer(citizen, SECRET).request(BeginSnapshot(streamed=True)).wait() == 21
    assert citizen.calls == ["answered"]


def test_references_reach_the_caller_as_they_are(citizen: Citizen) -> None:
    async def fetch() -> Any:
        return await Peer(citizen, SECRET).request(FetchSnapshot(number=1))

    assert asyncio.run(fetch()) is PIECES


@pytest.mark.parametrize("request_", [WriteErasure(awaited=NOTHING), FetchSnapshot(number=1)])
def test_an_actor_too_old_for_requests_needs_an_upgrade(citizen: Citizen, request_: Any) -> None:
    citizen.is_old = True
    with pytest.raises(UpgradeNeeded, match=f"lacks the request {type(request_).__name__}"):
        Peer(citizen, SECRET).request(request_).wait()


@pytest.mark.parametrize("arguments", [(), (False,)])
def test_a_caller_too_old_for_requests_needs_an_upgrade(arguments: tuple[Any, ...]) -> None:
    with pytest.raises(UpgradeNeeded, match="install a newer package for this program"):
        serve(HANDLERS, arguments)


@pytest.mark.parametrize(
    ("request_", "named"),
    [
        (PlainRequest("Later", {}), "Later"),
        (PlainRequest("BeginSnapshot", {"later": 1}), "BeginSnapshot with later"),
        (CountReads().plain(), "CountReads"),  # this actor has no handler for it
    ],
)
def test_an_unknown_request_or_field_is_rejected(request_: PlainRequest, named: str) -> None:
    with pytest.raises(UpgradeNeeded, match=f"lacks the request {named}: .*renew"):
        serve(HANDLERS, (request_,))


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
