"""Mistakes that an editor must flag. Read only by pyright, which reports unused `ignore`s."""

from typing import Any, assert_type

import ray

import paxos_ray
from paxos_ray import Actors, DurableDict, DurableList, Island, Run, context, step, typed_method
from paxos_ray.testing import twice


def charge(cents: int) -> str:
    return f"paid {cents}"


class Order:
    @paxos_ray.workflow
    async def place(self, cents: int) -> str:
        return await step(charge, cents)

    @paxos_ray.workflow  # pyright: ignore[reportArgumentType]
    def is_not_async(self) -> None: ...


@ray.remote
class Cart: ...


def correct(island: Island) -> None:
    assert_type(island.actors("orders", Order, hosts=1), Actors[Order])
    assert_type(island.actors("orders", max_runs=5), Actors[Any])
    island.actors("carts", Cart, hosts=1)
    paxos_ray.restore("shop", "shop.backup", storage="~/islands", hold=True)
    twice(Order).place.options(timeout_s=5)
    DurableList().append("rope")
    DurableDict()["rope"] = 1
    assert_type(DurableList(["rope"])[0], str)
    assert_type(DurableDict({"rope": 1})["rope"], int)


def deployments(island: Island) -> None:
    paxos_ray.launch("shop", citizen=3)  # pyright: ignore[reportCallIssue]
    paxos_ray.restore("shop", "shop.backup", store="~/islands")  # pyright: ignore[reportCallIssue]
    paxos_ray.restore("shop", "shop.backup", quota_bytes="2GB")  # pyright: ignore
    twice(Order).place.options(key="first")  # pyright: ignore[reportCallIssue]
    island.actors("orders", Order, host=1)  # pyright: ignore[reportCallIssue]
    island.actors("orders", Order, hosts="two")  # pyright: ignore
    island.actors("orders", Order, limits={"api": 10})  # pyright: ignore
    island.actors("orders", Order())  # pyright: ignore
    island.actors("orders", max_run=5)  # pyright: ignore[reportCallIssue]
    island.actors("carts", Cart, host=1)  # pyright: ignore[reportCallIssue]
    island.actors(Order)  # pyright: ignore[reportArgumentType]
    context(paxos_ray.StepContext).island.actors("orders", max_run=5)  # pyright: ignore
    paxos_ray.Limit(per_second=1)  # pyright: ignore[reportCallIssue]
    paxos_ray.workflow(pin=True)  # pyright: ignore[reportCallIssue]


async def steps() -> None:
    step(charge, 250)  # pyright: ignore[reportUnusedCoroutine]
    await step(charge(250))  # pyright: ignore
    await step(charge, "250")  # pyright: ignore
    await step(charge)  # pyright: ignore[reportCallIssue]
    step.options(retries=3)  # pyright: ignore[reportCallIssue]
    context().receive("approval")  # pyright: ignore[reportUnusedCoroutine]
    context().check_point(1)  # pyright: ignore[reportAttributeAccessIssue]
    context(paxos_ray.RunContext).checkpoint(1)  # pyright: ignore[reportAttributeAccessIssue]


def runs(orders: Actors[Order], run: Run[str]) -> None:
    orders[1.5]  # pyright: ignore[reportArgumentType]
    typed_method(orders[1], Order.place).start("250")  # pyright: ignore[reportArgumentType]
    assert_type(typed_method(orders[1], Order.place).options(run_id="a").start(250), Run[str])
    typed_method(orders[1], Order.place).options(id="a")  # pyright: ignore[reportCallIssue]
    orders[1].place.options(timeout_s=5, tenant="acme").start(250)
    orders[1].place.options(priority="high")  # pyright: ignore[reportArgumentType]
    orders[1].place.options(runid="a")  # pyright: ignore[reportCallIssue]
    run.result(timeout=5)  # pyright: ignore[reportCallIssue]
    _ = run.status().status  # pyright: ignore[reportAttributeAccessIssue]


def values(island: Island) -> None:
    DurableList[str]().append(1)  # pyright: ignore[reportArgumentType]
    DurableDict[str, int]()["rope"] = "one"  # pyright: ignore[reportArgumentType]
    island.counter("sold").increment.options(run_id="a")  # pyright: ignore[reportCallIssue]
    island.counter("sold").increment("2")  # pyright: ignore[reportArgumentType]
    island.map("stock", of=int).put("rope", "3")  # pyright: ignore
