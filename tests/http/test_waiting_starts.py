"""One tenant's queued runs leave others some of the group's space for messages."""

from collections import Counter
from typing import Any

import pytest

from tests.http.answers import ROPE, problem
from tests.http.shop import Order
from tests.support.soon import until

ROOM = 40
WAITING = {**ROPE, "signal": "approval"}


@pytest.fixture
def orders(paxos_island: Any) -> Any:
    return paxos_island.actors("orders", Order, hosts=1, max_waiting=ROOM)


def post(web: Any, tenant: str, path: str, body: Any = WAITING, key: str = "") -> Any:
    headers = {"Idempotency-Key": key} if key else {}
    return web.post(path, json=body, params={"company": tenant}, headers=headers)


def occupy(web: Any, orders: Any, tenant: str) -> None:
    assert post(web, tenant, "/a/place", key="open").status_code == 202
    until(lambda: orders.run(f"{tenant}/a", "open").status().waits_for == "the signal 'approval'")


def test_only_that_tenants_starts_and_large_signals_are_rejected(serve: Any, orders: Any) -> None:
    web, replica = (serve(tenant=lambda company: company) for _ in range(2))
    for tenant in ("bolt", "acme"):
        occupy(web, orders, tenant)
    until(lambda: not orders.waiting())
    statuses = Counter(post(web, "acme", "/a/place", key=f"r{n}").status_code for n in range(ROOM))
    assert statuses == {202: 30, 429: 10}
    assert problem(post(replica, "acme", "/b/place"), 429)["code"] == "TooManyMessages"
    assert post(web, "acme", "/a/place", key="r0").status_code == 202, "a repetition"
    large = {"article": "x" * 2_000}
    problem(post(web, "acme", "/a/runs/r0/signals/line 1", large), 429)
    assert post(web, "acme", "/a/runs/open/signals/line 1", large).status_code == 204

    assert post(web, "bolt", "/a/place", key="next").status_code == 202
    for run in ("next", "open"):
        assert post(web, "bolt", f"/a/runs/{run}/signals/approval", True).status_code == 204
    assert orders.run("bolt/a", "next").result() is True

    orders.delete("acme/a", force=True)
    until(lambda: not orders.waiting())
    assert post(web, "acme", "/b/place").status_code == 202


def test_starts_that_are_on_their_way_count(orders: Any) -> None:
    import asyncio
    from contextlib import AsyncExitStack

    from paxos_ray import TooManyMessages
    from paxos_ray.island.group_room import GroupRoom

    async def start_at_once(count: int) -> None:
        room = GroupRoom()
        async with AsyncExitStack() as stack:
            for _ in range(count):
                await stack.enter_async_context(room.starting(orders, "acme", 16 << 20, "a", None))

    asyncio.run(start_at_once(12))
    with pytest.raises(TooManyMessages):
        asyncio.run(start_at_once(13))
