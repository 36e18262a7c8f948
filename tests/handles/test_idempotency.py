"""Idempotency keys, as programs use them."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest

import paxos_ray
from paxos_ray import (
    InvalidArgument,
    InvalidArguments,
    OutcomeUnknown,
    OutOfRange,
    testing,
)
from paxos_ray.handles.idempotency import DEFAULT_TTL_MS
from paxos_ray.machines.errors import IdempotencyConflict

LIMIT_S = 60.0


@dataclass
class Receipt:
    number: int
    item: Any


@paxos_ray.replicated
class Till:
    def __init__(self) -> None:
        self.sales = 0

    def sell(self, item: Any, amount: int = 1) -> Receipt:
        self.sales += amount
        if amount < 0:
            raise ValueError("a negative amount")
        paxos_ray.context().publish("sold")
        return Receipt(self.sales, item)

    @paxos_ray.query
    def total(self) -> int:
        return self.sales


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island() as made:
        yield made


def keyed(method: Any, key: str = "k") -> Any:
    return method.options(idempotency_key=key)


@pytest.mark.parametrize(
    ("kind", "method", "args", "other"),
    [
        ("counter", "increment", (2,), (3,)),
        ("counter", "compare_and_set", (0, 5), (0, 6)),
        ("counter", "set", (5,), (6,)),
        ("map", "put", ("a", {"x": 1}), ("a", {"x": 2})),
        ("map", "transaction", ([], [("increment", "a")]), ([], [("increment", "b")])),
        ("list", "append", ("a",), ("b",)),
        ("set", "add", ("a",), ("b",)),
        ("sequence", "reserve", (3,), (4,)),
        ("queue", "offer", ("job",), ("job", 1)),
    ],
)
def test_a_call_is_applied_once_however_it_is_made(
    island: testing.LocalIsland, kind: str, method: str, args: Any, other: Any
) -> None:
    first, second = (
        getattr(getattr(each, kind)("x"), method) for each in (island, island.another_client())
    )

    async def submitted() -> Any:
        return await (await keyed(second).submit(*args))

    result = keyed(first)(*args)
    assert keyed(second)(*args, timeout_s=LIMIT_S) == result
    assert keyed(second).options(timeout_s=LIMIT_S).remote(*args).result(LIMIT_S) == result
    assert asyncio.run(submitted()) == result
    with pytest.raises(IdempotencyConflict):
        keyed(second)(*other)
    assert first(*args) != result


def test_arguments_are_compared_by_their_meaning(island: testing.LocalIsland) -> None:
    stock = island.map("stock")
    version = keyed(stock.put)("a", {"x": 1, "y": 2})
    assert keyed(stock.put)(value={"y": 2, "x": 1}, key="a", ephemeral=False) == version
    with pytest.raises(IdempotencyConflict):
        keyed(stock.put_if_absent)("a", {"x": 1, "y": 2})


def test_a_method_of_a_class_is_applied_once_even_after_an_upgrade(
    island: testing.LocalIsland,
) -> None:
    till = island.deploy("till", Till)
    handle = island.another_client().get("till")
    assert keyed(till.sell)({"a": 1, "b": 2}) == Receipt(1, {"a": 1, "b": 2})
    assert keyed(handle.sell)(amount=1, item={"b": 2, "a": 1}) == Receipt(1, {"a": 1, "b": 2})
    del handle._about["signatures"]  # as in a handle of release 0.4.0
    assert keyed(handle.sell)({"a": 1, "b": 2}, 1).number == 1
    with pytest.raises(IdempotencyConflict):
        keyed(handle.sell)({"a": 1, "b": 2}, 2)

    @paxos_ray.replicated
    class NewTill(Till):
        pass

    assert keyed(island.upgrade("till", NewTill).sell)({"a": 1, "b": 2}).number == 1
    assert till.total() == 1


def test_a_call_that_raises_does_not_use_up_its_key(island: testing.LocalIsland) -> None:
    names, till = island.list("names"), island.deploy("till", Till)
    with pytest.raises(OutOfRange):
        keyed(names.pop)()
    names.extend(["a", "b"])
    assert [keyed(names.pop)(), keyed(names.pop)(), names.size()] == ["b", "b", 1]
    with pytest.raises(ValueError, match="negative"):
        keyed(till.sell)("rope", -1)
    assert keyed(till.sell)("rope", 1).number == 1


def test_a_call_with_an_unknown_outcome_can_be_repeated(island: testing.LocalIsland) -> None:
    sold = island.counter("sold")
    island.lose_answer()
    with pytest.raises(OutcomeUnknown):
        keyed(sold.increment)(5)
    assert (keyed(sold.increment)(5), sold.value()) == (5, 5)


def test_a_key_holds_for_its_time(island: testing.LocalIsland) -> None:
    sold = island.counter("sold")
    short = sold.increment.options(idempotency_key="s", idempotency_ttl_ms=timedelta(seconds=1))
    assert [short(), keyed(sold.increment)()] == [1, 2]
    island.advance(1_001)
    assert short() == 3
    island.advance(DEFAULT_TTL_MS - 1_001)
    assert keyed(sold.increment)() == 2
    island.advance(1)
    assert keyed(sold.increment)() == 4


def test_the_log_has_the_call_once_and_as_it_was_made(island: testing.LocalIsland) -> None:
    till, stock = island.deploy("till", Till), island.map("stock")
    with island.log() as log, till.watch() as watch:
        for _ in range(2):
            keyed(till.sell)("rope")
            keyed(stock.increment)("rope", 2)
        till.sell("last")
        operations: list[Any] = []
        while not operations or operations[-1] != ("till", "sell", ("last",)):
            entry = log.get(LIMIT_S)
            assert entry is not None
            operations += [(each.object, each.method, each.arguments) for each in entry.operations]
        assert operations[-3:-1] == [
            ("till", "sell", ("rope",)),
            ("stock", "increment", ("rope", 2)),
        ]
        assert [each[1] for each in operations].count("sell") == 2
        watch.next(LIMIT_S)
        last = watch.next(LIMIT_S)
        assert last is not None
        assert last.position == entry.position


def test_a_call_whose_effect_ends_with_the_session_is_rejected(island: testing.LocalIsland) -> None:
    stock = island.map("stock")
    for method, *args in (
        (island.lock("lock").ask,),
        (island.lock("lock").share,),
        (island.lock("lock").renew, 1, 1_000),
        (island.semaphore("permits").ask,),
        (island.election("election").stand, "me"),
        (island.barrier("barrier").arrive, 2),
        (island.queue("jobs").ask,),
        (island.queue("jobs").request, "job"),
        (stock.put, "a", 1, None, True),
        (stock.transaction, [], [], [("put_if_absent", "a", 1, None, True)]),
    ):
        with pytest.raises(InvalidArgument, match="belongs to this process's session"):
            keyed(method)(*args)
    assert island.objects() == {}


def test_an_item_can_be_acknowledged_with_a_key(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs")
    jobs.put("job")
    taken = jobs.take(timeout_s=LIMIT_S)
    result = keyed(jobs.acknowledge)(taken)
    assert keyed(island.another_client().queue("jobs").acknowledge)(taken.delivery) == result


@pytest.mark.parametrize(
    "options",
    [
        {"idempotency_key": ""},
        {"idempotency_key": 17},
        {"idempotency_key": "k" * 257},
        {"idempotency_ttl_ms": 5},
        {"idempotency_key": "k", "idempotency_ttl_ms": 0},
        {"idempotency_key": "k", "idempotency_ttl_ms": timedelta(days=8)},
    ],
)
def test_invalid_options_are_rejected(island: testing.LocalIsland, options: Any) -> None:
    with pytest.raises(InvalidArgument, match="idempotency_"):
        island.counter("sold").increment.options(**options)


def test_queries_and_arguments_that_cannot_be_compared_are_rejected(
    island: testing.LocalIsland,
) -> None:
    till = island.deploy("till", Till)
    with pytest.raises(InvalidArgument, match="is a query"):
        keyed(till.total)
    with pytest.raises(InvalidArguments, match="cannot be compared"):
        keyed(till.sell)({}.keys())
    assert till.total() == 0


@pytest.mark.slow
def test_an_object_under_test_honours_keys() -> None:
    with testing.twice(Till) as till:
        assert keyed(till.sell)({"a", "b", "c"}).number == 1
        till.renew()
        assert keyed(till.client().sell)(item={"c", "b", "a"}).number == 1
        with pytest.raises(IdempotencyConflict):
            keyed(till.sell)("sail")
        till.advance(DEFAULT_TTL_MS + 1)
        assert keyed(till.sell)("sail").number == 2
