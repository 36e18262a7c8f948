"""The static types of workflows. Only mypy reads this file. It reports each unused `ignore`."""

from typing import Any, assert_type

import ray

from paxos_ray import Actors, Island, Response, Run, query, step, typed, typed_method, workflow
from paxos_ray.durable.typed_methods import TypedMethod


def price(article: str) -> int:
    return len(article)


async def ask(prompt: str) -> str:
    return prompt


@ray.remote
def train(rounds: int) -> float:
    return rounds / 2


class Order:
    @workflow
    async def place(self, article: str) -> int:
        return assert_type(await step(price, article), int)

    @query(live=True)
    def stage(self) -> str:
        return "new"


async def results(island: Island, orders: Actors[Order]) -> None:
    assert_type(await step(ask, prompt="why"), str)
    assert_type(await step(lambda: price("rope")), int)
    assert_type(await step.options(attempts=3)(price, "rope"), int)
    assert_type(await step(train.remote, 3), float)
    assert_type(await step(island.counter("sold").increment, 2), int)
    assert_type(await step(typed(orders["ann"]).place, "rope"), int)
    assert_type(typed(orders["ann"]).stage(), str)
    query(live="yes")  # type: ignore[call-overload]


async def runs(orders: Actors[Order]) -> None:
    assert_type(orders["ann"].place.start("rope"), Run[Any])
    assert_type(orders.run("ann", "first"), Run[Any])
    run = assert_type(orders.run("ann", "first", Order.place), Run[int])
    assert_type(run.result(), int)
    assert_type(await run, int)
    assert_type(await run.result_async(5), int)
    assert_type(await step(run.result), int)


async def typed_methods(orders: Actors[Order]) -> TypedMethod[..., Any]:
    place = typed_method(orders["ann"], Order.place)
    assert_type(place.start("rope").result(), int)
    assert_type(place.options(run_id="first").start(article="rope"), Run[int])
    assert_type(await place.submit("rope"), Response[int])
    assert_type(await step(place, "rope"), int)
    assert_type(await place.start_async(article="rope"), Run[int])
    assert_type(place.options(tenant="acme").start.remote("rope").result(), Run[int])
    assert_type(await place.start.submit("rope"), Response[Run[int]])
    place.start.remote(1)  # type: ignore[arg-type]
    place.options(run_id="first").start(1)  # type: ignore[arg-type]
    place.options(id="first")  # type: ignore[call-arg]
    return orders["ann"].place  # the real method has all that the protocol promises


async def mistakes(island: Island) -> None:
    await step(price, 1)  # type: ignore[call-overload]
    await step(ask)  # type: ignore[call-overload]
    await step(train.remote, "three")  # type: ignore[call-overload]
    await step(island.counter("sold").increment, "two")  # type: ignore[call-overload]
    await step(price("rope"))  # type: ignore[call-overload]
    workflow(price)  # type: ignore[type-var]
