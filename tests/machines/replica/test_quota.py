"""A replica measures its objects, and rejects growth while the log says that it is full."""

import pickle
import tracemalloc
from datetime import date
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from paxos_ray import IslandFull
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import UnknownMethod
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY, encode_full, with_key
from paxos_ray.machines.paging.weighing import weighing
from paxos_ray.machines.quota import Quota
from paxos_ray.machines.replica.meter import KEYS, MAX_LISTED, MESSAGES, StateMeter
from paxos_ray.machines.values.digest import run_steps
from tests.machines.replica.quotas import LIMIT, Notes, call, new_shop
from tests.machines.shop import Shop, deployment
from tests.released.states import pass_time, standard, timers

BLOB = "x" * LIMIT


def measured(meter: StateMeter) -> dict[str, int]:
    run_steps(meter.measuring())
    return meter.largest


@pytest.fixture
def full() -> Shop:
    shop = new_shop()
    call(shop, "map.put", "key", "value")
    for method in ("list.append", "set.add", "queue.put"):
        call(shop, method, "value")
    call(shop, "messages.post", "map", "map.put", ("late", BLOB), 100, LIMIT)
    shop.deploy(Notes)
    call(shop, "set_quota", LIMIT)
    shop.log.append(encode_full(LIMIT, True))
    return shop


@pytest.mark.parametrize(
    "growth",
    [
        ("map.put", "new", 1),
        ("map.put", "key", "longer"),
        ("map.put", "key", 1 << 8_000),  # as in a large map's inline value
        ("map.put", "new", BLOB, None, True),
        ("map.increment", "new"),
        ("map.compare_and_set", "key", "value", "longer"),
        ("map.transaction", [], [("delete", "key"), ("put", "new", 1)]),
        ("list.extend", [1, 2]),
        ("list.appendleft", 1),
        ("list.set", 0, "longer"),
        ("list.set", 0, 1 << 8_000),
        ("set.add_many", ["value", 1]),
        ("queue.put_many", [1]),
        ("queue.request_kept", 1, 0, None, 100),
        ("sequence.reserve", 1),
        ("messages.post", "map", "map.put", ("new", 1), 0, 1),
        ("deploy", *deployment(Notes, name="other")[2]),
    ],
    ids=lambda growth: growth[0],
)
def test_growth_is_rejected_until_there_is_space(full: Shop, growth: Any) -> None:
    before = full.replica.digests()
    with pytest.raises(IslandFull, match="set_quota"):
        call(full, *growth)
    assert {**full.replica.digests(), "": ""} == {**before, "": ""}
    full.log.append(encode_full(LIMIT, False))
    call(full, *growth)


def test_everything_else_continues(full: Shop) -> None:
    assert call(full, "map.put", "key", "other") and call(full, "map.delete", "key")
    assert call(full, "map.put", "member", "address", None, True)
    assert call(full, "list.set", 0, "v") and call(full, "list.pop") == "v"
    assert not call(full, "set.add", "value") and call(full, "set.remove", "value")
    assert call(full, "lock.acquire") and call(full, "queue.take")
    assert full.deploy(Notes) is False
    full.call("clear")
    with pytest.raises(IslandFull, match="shrinks"):
        full.call("add", 1)
    pass_time(full.replica)
    assert full.replica.query("map", "get", ("late",)) == BLOB


def test_an_ordinary_number_can_replace_a_smaller_one(full: Shop) -> None:
    for number in (0, 1 << 128):
        call(full, "map.put", "key", number)
    assert full.replica.query("map", "get", ("key",)) == 1 << 128


def test_a_rejected_call_keeps_its_key_and_an_applied_one_its_result(full: Shop) -> None:
    keyed = with_key(("list", "list.append", (1,)), "key", 10_000, b"")
    with pytest.raises(IslandFull):
        value_of(*full.send(keyed))
    for is_full in (False, True):
        full.log.append(encode_full(LIMIT, is_full))
        assert value_of(*full.send(keyed)) == 2


def test_a_higher_quota_adds_space_immediately_and_invalidates_verdicts(full: Shop) -> None:
    call(full, "set_quota", LIMIT)
    assert full.twin().quota == Quota(LIMIT, True)
    _, reply = full.send((REGISTRY, "set_quota", (2 * LIMIT,)), ("list", "append", (1,)))
    assert value_of(reply) == 2
    full.log.append(encode_full(LIMIT, True))
    assert full.twin().quota == Quota(2 * LIMIT, False)


def test_there_is_no_quota_below_its_level() -> None:
    with pytest.raises(UnknownMethod):
        call(new_shop(Feature.QUOTA - 1), "set_quota", LIMIT)


def test_the_meter_follows_calls_expiries_and_removals() -> None:
    shop = new_shop()
    call(shop, "list.append", BLOB)
    meter = shop.replica.new_meter()
    call(shop, "map.put", "small", 1)
    assert measured(meter)["map"] < LIMIT
    call(shop, "map.put", "key", BLOB, 100)
    call(shop, "set.add", BLOB)
    call(shop, "queue.put", BLOB)
    call(shop, "queue.take")
    call(shop, "messages.post", "list", "list.clear", (), 100, LIMIT)
    shop.send(with_key(("list", "list.set", (0, BLOB)), "key", 100, b""))
    shop.deploy(Notes)
    shop.call("add", LIMIT)
    names = "list", "map", "set", "queue", "x", KEYS, MESSAGES
    assert measured(meter) == pytest.approx(dict.fromkeys(names, 1.1 * LIMIT), rel=0.1)
    call(shop, "retire", "set")
    shop.call("clear")
    measured(meter)
    pass_time(shop.replica)
    assert [name for name, size in measured(meter).items() if size > LIMIT] == ["queue"]
    assert meter.total == sum(meter.largest.values())


def test_all_kinds_of_objects_and_values_are_measured() -> None:
    shop = new_shop()
    standard(shop)
    timers(shop)
    call(shop, "list.extend", [date.min, Decimal(1), UUID(int=1), (), {}, [[]], True])
    assert measured(shop.replica.new_meter()).keys() == shop.replica.objects().keys()


def test_a_round_reads_only_changes_and_lists_only_the_largest() -> None:
    shop = new_shop()
    shop.send(*((f"counter {n}", "increment", (1,)) for n in range(1_000)))
    call(shop, "list.extend", list(range(50_000)))
    meter = shop.replica.new_meter()
    for _ in meter.measuring():
        call(shop, "list.set", 25_000, 0)
    call(shop, "list.set", 25_000, BLOB)
    assert len(list(meter.measuring())) < 10
    assert len(meter.largest) == MAX_LISTED and next(iter(meter.largest)) == "list"
    assert meter.largest["list"] == measured(shop.twin().new_meter())["list"]


@pytest.mark.parametrize(
    "value",
    [10**500, "€" * 100, [1.5] * 50, {"name": "ann", "parts": [(1000, b"xy"), None]}],
    ids=type,
)
def test_the_estimate_is_near_the_memory(value: Any) -> None:
    packed = pickle.dumps(value)
    tracemalloc.start()
    values = [pickle.loads(packed) for _ in range(5_000)]
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert run_steps(weighing(values)) == pytest.approx(used, rel=0.3)
