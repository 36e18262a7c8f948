"""Numbers of any type, dates, decimals and UUIDs, through an island on Ray."""

import uuid
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from enum import IntEnum, StrEnum
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pytest

from paxos_ray import InvalidArguments, Island, attach, launch

pytestmark = pytest.mark.slow

SOON_S = 60.0
TOKYO = datetime(2026, 1, 1, 12, tzinfo=ZoneInfo("Asia/Tokyo"))
ORDER = {"at": TOKYO, "price": Decimal("1.10"), "id": uuid.UUID(int=1)}


class Size(IntEnum):
    LARGE = 3


class Name(StrEnum):
    ROPE = "rope"


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"values-{uuid.uuid4().hex[:8]}")
    yield island
    island.shutdown()


def types(value: Any) -> Iterator[type]:
    yield type(value)
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, (list, tuple)):
        for each in value:
            yield from types(each)


def test_numbers_and_strings_of_other_types_are_sent_as_pythons_own(island: Island) -> None:
    with island.log(timeout_s=np.float64(SOON_S), ahead_bytes=np.int64(1 << 20)) as log:
        sold = island.counter(Name.ROPE)
        assert sold.increment(np.array([1, 2]).sum(), timeout_s=SOON_S) == 3
        assert sold.compare_and_set(Size.LARGE, np.uint8(5), timeout_s=np.float32(60)) is True
        stock = island.map(np.str_("stock"))
        assert stock.put(Name.ROPE, {"left": [np.int64(3), np.float64(0.5), np.True_]}) == 1
        assert repr(stock.get(np.str_("rope"), np.int64(0))) == "{'left': [3, 0.5, True]}"
        permits = island.semaphore("permits", np.int64(2))
        assert permits.acquire(Size.LARGE - np.int64(1), timeout_s=np.int64(60)) == 1
        jobs = island.queue("jobs", limit=np.int64(9))
        assert jobs.put([np.int64(1)], priority=Size.LARGE) == 1
        calls: list[Any] = []
        while len(calls) < 7:
            entry = log.get()
            assert entry is not None
            calls += entry.operations
    sent = {each for call in calls for each in types((call.object, call.method, call.arguments))}
    assert sent == {tuple, str, int, float, bool, dict, list, type(None)}


def test_dates_decimals_and_uuids(island: Island) -> None:
    orders = island.map("orders")
    assert orders.put("a", ORDER) == 1
    found = orders.get("a")
    assert found == ORDER
    assert found["at"].tzinfo == timezone(timedelta(hours=9))
    assert orders.compare_and_set("a", {**ORDER, "price": Decimal("1.1")}, ORDER) is True
    assert orders.get("b", TOKYO) == TOKYO
    with orders.watch("c", timeout_s=SOON_S) as watch:
        orders.put("c", [ORDER])
        change = watch.next()
        assert change is not None
        assert change.event == ("put", [ORDER], 3)
    queue = island.queue("orders by date")
    queue.put(ORDER)
    assert queue.take(timeout_s=SOON_S).value == ORDER
    island.election("leader").campaign(ORDER, timeout_s=SOON_S)
    assert island.election("leader").leader()[1] == ORDER


def test_what_is_no_value_is_named_by_its_place(island: Island) -> None:
    orders = island.map("orders")
    before = orders.revision()
    for wrong, says in (
        ({"eta": [1, 2, 3, object()]}, r"put: value\['eta'\]\[3\] is of type object"),
        ({"all": np.array([1])}, r"value\['all'\] is of type numpy.ndarray.*use its .tolist\(\)"),
    ):
        with pytest.raises(InvalidArguments, match=says):
            orders.put("x", wrong)
    assert orders.revision() == before


def test_an_island_is_launched_scaled_and_watched_by_numbers_of_other_types(name: str) -> None:
    launched = launch(np.str_(name), np.int64(3), num_cpus=np.float64(0), timeout_s=Size.LARGE * 40)
    assert type(launched.name) is str
    assert type(attach(np.str_(name)).name) is str
    leaving = np.str_(sorted(launched.scale(np.int64(4)).citizens)[-1])
    assert leaving not in launched.scale(np.int64(3), leaving=[leaving]).citizens
    stock = launched.map("stock")
    options: Any = {"timeout_s": np.int64(90)}
    with stock.watch(np.str_("a"), **options) as watch:
        stock.put("a", np.int64(1))
        change = watch.next()
        assert change is not None
        assert repr(change.event) == "('put', 1, 1)"
    launched.map(np.str_("stock")).watch(prefix=np.str_("a")).close()
