"""The static types of durable actors. Only mypy reads this file."""

from typing import Any, assert_type

from paxos_ray import (
    ActorHandle,
    Actors,
    DurableDict,
    DurableList,
    Island,
    Response,
    context,
    transient,
    typed,
    typed_method,
)


class Cart:
    @transient
    def prices(self) -> dict[str, int]:
        return {}

    @transient(constant=True)
    def codes(self) -> list[str]:
        return []

    def add(self, article: str) -> int:
        assert_type(self.codes, list[str])
        assert_type(context().call_id, str)
        return assert_type(self.prices[article], int)

    async def check_out(self) -> float:
        return 0.0


async def with_a_class(island: Island) -> None:
    carts = assert_type(island.actors("carts", Cart, hosts=2), Actors[Cart])
    cart = assert_type(carts["ann"], ActorHandle[Cart])
    assert_type(typed(cart).add("rope"), int)
    assert_type(cart.call(Cart.add, "rope"), Response[int])
    assert_type(await cart.call(Cart.check_out), float)
    assert_type(cart.add.send.remote("rope"), Response[None])
    assert_type(island.actors("carts"), Actors[Any])
    assert_type(carts.create("bob", get_if_exists=True), ActorHandle[Cart])
    assert_type(await carts.create_async("bob"), ActorHandle[Cart])
    assert_type(carts.create.options(idempotency_key="k").remote(1), Response[ActorHandle[Cart]])
    typed(cart).add(1)  # type: ignore[arg-type]
    carts[1.5]  # type: ignore[index]


def with_a_typed_method(cart: ActorHandle[Cart]) -> None:
    add = typed_method(cart, Cart.add)
    assert_type(add.remote("rope"), Response[int])
    assert_type(add.send.remote("rope"), Response[None])
    add.options(delay_ms=5).send(1)  # type: ignore[arg-type]


def with_collections(lines: DurableList[str]) -> None:
    assert_type((lines[0], lines[1:], lines.pop()), tuple[str, list[str], str])
    prices = assert_type(DurableDict({"rope": 1.5}), DurableDict[str, float])
    assert_type(list(prices.items()), list[tuple[str, float]])
    assert_type(prices.pop("rope", None), float | None)
    lines.append(1)  # type: ignore[arg-type]
    DurableDict[float, str]()  # type: ignore[type-var]
