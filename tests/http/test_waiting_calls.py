"""Calls that wait for long take only their share of a server, here with a small limit."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.durable.calling.caller import ActorCaller
from tests.support.soon import until

LIMIT = 400_000
SMALL = {"line": {"article": "rope"}}
LARGE = {**SMALL, "note": "x" * 90_000}


class Server:
    """A router whose requests give up, as after a timeout, as soon as their call was sent."""

    def __init__(self, island: Any, web: Any) -> None:
        self.web = web
        self.flow_control = island._client.flow_control
        self.caller = ActorCaller.of(island._client, "orders")

    def post(self, tenant: str, path: str, body: Any = None, **headers: str) -> Any:
        return self.web.post(path, json=body, params={"company": tenant}, headers=headers)

    def block(self, tenant: str, key: object) -> None:
        body = {**SMALL, "signal": "go"}
        self.post(tenant, f"/{key}/place", body, **{"Idempotency-Key": "r"}).raise_for_status()

    def abandon(self, tenant: str, key: object, body: Any = LARGE, method: str = "add") -> int:
        """The status of a call that waits, and leaves the client its capacity."""
        status: int = self.post(tenant, f"/{key}/{method}", body, Abandon="yes").status_code
        assert self.flow_control.weight < LIMIT
        return status

    def flood(self, tenant: str, most: int) -> int:
        """How many large calls, each to a blocked actor of its own, are accepted before a
        rejection."""
        for number in range(most):
            self.block(tenant, f"{tenant}{number}")
            if (status := self.abandon(tenant, f"{tenant}{number}")) != 504:
                assert status == 429
                return number
        return most


@pytest.fixture
def server(serve: Any, paxos_island: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    from contextvars import ContextVar

    from fastapi import Depends, Request

    from paxos_ray import Response, TimedOut
    from paxos_ray.durable.calling import shares
    from paxos_ray.durable.handles import ActorMethod
    from paxos_ray.retry import Deadline

    is_abandoned = ContextVar("is_abandoned", default=False)
    submit: Callable[..., Coroutine[Any, Any, Response[Any]]] = ActorMethod._send_async

    async def note(request: Request) -> None:
        is_abandoned.set("abandon" in request.headers)

    async def send(method: ActorMethod, operation: Any) -> Response[Any]:
        response = await submit(method, operation)
        if is_abandoned.get():
            raise TimedOut("the request has given up")
        return response

    monkeypatch.setattr(ActorMethod, "_send_async", send)
    monkeypatch.setattr(shares, "Deadline", lambda _: Deadline(0))
    monkeypatch.setattr("paxos_ray.http.endpoints.CAPACITY_WAIT_S", 60)
    paxos_island._client.flow_control.set_limit(LIMIT)

    def server(has_tenants: bool = True) -> Server:
        tenant = (lambda company: company) if has_tenants else None
        web = serve(tenant=tenant, dependencies=[Depends(note)], timeout_s=120)
        return Server(paxos_island, web)

    return server


def test_only_the_waiting_calls_of_that_tenant_are_rejected(server: Any) -> None:
    site = server()
    site.block("bolt", "b")
    assert site.abandon("bolt", "b", SMALL) == 504
    assert site.flood("acme", 25) == 4
    assert site.post("acme", "/free/add", LARGE).status_code == 200
    assert site.post("acme", "/acme0/count").json() == 0
    assert site.web.get("/acme0/runs/r?company=acme").status_code == 200
    assert site.abandon("bolt", "b") == 504
    assert site.post("bolt", "/free/add", LARGE).status_code == 200
    for number in range(5):
        assert site.post("acme", f"/acme{number}/runs/r/signals/go").status_code == 204
    site.post("bolt", "/b/runs/r/signals/go")
    until(lambda: site.caller.shares.bytes == 0)
    assert site.post("acme", "/acme0/count").json() == 2
    assert site.post("acme", "/acme4/add", SMALL).status_code == 200
    assert site.post("acme", "/acme4/count").json() == 2, "the refused call had no effect"
    assert site.flood("cord", 3) == 3


@pytest.mark.parametrize("has_tenants", [True, False])
def test_many_owners_together_stay_within_a_bound(server: Any, has_tenants: bool) -> None:
    site = server(has_tenants)
    taken = [site.flood(f"t{number}-", 5) for number in range(8)]
    assert taken[0] >= 4 and taken[-1] == 0
    assert site.caller.shares.bytes <= 3 * LIMIT
    site.block("new", "n")
    assert site.abandon("new", "n", SMALL) == 504
    assert site.post("new", "/free/add", LARGE).status_code == 200
    assert site.post("t0-", "/t0-0/runs/r/signals/go").status_code == 204
    until(lambda: site.post("t0-", "/t0-0/count").json() == 2)


def test_calls_that_lose_the_race_with_a_start_are_bounded_too(
    server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = server()
    monkeypatch.setattr(site.caller.shares, "_has_open_run", lambda _: asyncio.sleep(0, False))
    assert site.flood("acme", 25) == 9
    assert site.flood("bolt", 1) == 1
    assert site.post("acme", "/acme0/runs/r/signals/go").status_code == 204


@pytest.mark.parametrize(("method", "body"), [("add", LARGE), ("find", {"article": "x" * 90_000})])
def test_calls_behind_a_slow_method_starve_no_other_tenant(
    server: Any, orders: Any, tmp_path: Path, method: str, body: Any
) -> None:
    site = server()
    site.block("bolt", "b")
    slow = orders["acme/a"].linger.remote(str(tmp_path / "gate"))
    try:
        until((tmp_path / "gate.reached").exists)
        assert [site.abandon("acme", "a", body, method) for _ in range(10)] == [504] * 9 + [429]
        assert site.post("bolt", "/free/add", LARGE).status_code == 200
        assert site.post("bolt", "/free/count").json() == 1
        assert site.post("bolt", "/b/runs/r/signals/go").status_code == 204
    finally:
        (tmp_path / "gate").touch()
    slow.result()
    until(lambda: site.caller.shares.bytes == 0)
