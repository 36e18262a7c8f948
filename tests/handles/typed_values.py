"""The static types of handles with and without `of`. Only type checkers read this file."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, assert_type

from paxos_ray import Island, Queue, Response, Taken
from paxos_ray.handles.list import List
from paxos_ray.handles.map import Map
from paxos_ray.handles.set import Set


@dataclass
class Order:
    id: int


async def with_a_type(island: Island) -> None:
    orders = assert_type(island.map("m", of=Order), Map[Order])
    assert_type(orders.get("a"), Order | None)
    assert_type(orders.get("a", Order(1), timeout_s=timedelta(seconds=1)), Order)
    assert_type(orders.get.remote("a", "absent"), Response[Order | str])
    assert_type(await orders.get.submit("a"), Response[Order | None])
    assert_type(orders.range()[0], list[tuple[str, Order, int]])
    assert_type(orders.local_copy()["a"], Order)
    orders.put("a", value=Order(1), ttl_ms=timedelta(seconds=1))
    orders.put.remote("a", "no order")  # type: ignore[arg-type]

    assert_type(island.list("l", of=Order).pop(), Order)
    assert_type(island.list("l", of=list[int]).items.remote().result(), list[list[int]])
    assert_type(island.set("s", of=Order).members(), list[Order])
    assert_type(island.set("s", of=int | str), Set[Any])

    jobs = assert_type(island.queue("q", 10, attempts=3, of=Order), Queue[Order])
    assert_type(await jobs.take_async(), Taken[Order])
    with jobs.taking() as job:
        assert_type(job.value, Order)
        jobs.retry(job, reason="later")
        jobs.acknowledge(job.value)  # type: ignore[call-overload]
    assert_type(jobs.dead()[0][1], Order)
    assert_type(jobs.request(Order(1), keep_ms=timedelta(hours=1)), int)
    assert_type(jobs.put.options(idempotency_key="a")(Order(1), delay_ms=0.5), int)
    jobs.put("no order")  # type: ignore[arg-type]
    jobs.put_many.remote(["no order"])  # type: ignore[list-item]


def without_a_type(island: Island, annotated: Map, values: List) -> None:
    for plain in (island.map("m"), annotated):
        assert_type(plain.get("a"), Any)
        assert_type(plain.get("a", 1), Any)
        assert_type(plain.get.remote("a").result(), Any)
        assert_type(plain.put("a", object(), 0.5), int)
        assert_type(plain.range()[0], list[tuple[str, Any, int]])
    assert_type(values.pop(), Any)
    assert_type(island.queue("q").take().value, Any)
    assert_type(island.set("s").members(), list[Any])
