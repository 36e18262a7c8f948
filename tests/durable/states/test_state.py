"""A class keeps its meaning when its actors are loaded again, or its user is warned."""

import gc
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import date
from enum import Enum
from types import MappingProxyType
from typing import Any, ClassVar

import pydantic
import pytest

import paxos_ray
from paxos_ray import query, testing, transient
from paxos_ray.testing import LocalIsland
from tests.durable import outside

Log = pytest.LogCaptureFixture


def world() -> Any:
    return sys.modules["tests.durable.outside"]


@pytest.fixture
def reloading() -> Iterator[LocalIsland]:
    with testing.island(reload=True) as made:
        yield made
    outside.end_test()


class Loads:
    @transient
    def seen(self) -> list[int]:
        return []

    def see(self) -> int:
        self.seen.append(1)
        return len(self.seen)


def test_a_test_island_can_reload_after_each_turn(
    island: LocalIsland, reloading: LocalIsland
) -> None:
    for each, expected in ((island, [1, 2, 3]), (reloading, [1, 1, 1])):
        actor = each.actors("loads", Loads)[1]
        assert [call.result() for call in [actor.see.remote() for _ in range(3)]] == expected


# -- class attributes and default arguments -------------------------------------------------------


class Color(Enum):
    RED = 1


class Line(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="allow")
    tags: list[str] = []

    def total(self) -> int:
        return 1


MISSING = object()
CACHE = dict[int, int]()


@dataclass
class Correct:
    cache: ClassVar[dict[int, int]] = {}
    model = None
    lines: list[Any] = field(default_factory=list)

    def work(self, value: Any = MISSING) -> bool:
        self.cache[1] = CACHE[1] = 1
        Correct.model, self.color = "loaded", Color.RED
        self.lines.append(Line())
        return value is MISSING and self.color is Color.RED


def test_a_correct_class_gets_no_warning(reloading: LocalIsland, caplog: Log) -> None:
    actor = reloading.actors("correct", Correct)[1]
    assert actor.work()
    assert actor.work()
    assert caplog.messages == []


# -- constants and functions ----------------------------------------------------------------------


class State:
    pass


OPEN = State()
STATES = [State()]
NAME = "a name"


class Door:
    def open(self) -> None:
        self.state, self.index = None, 0
        self.state = OPEN
        self.name = NAME

    def pick(self) -> None:
        self.others = [STATES[0]]

    def is_open(self) -> bool:
        return self.state == OPEN and self.name is NAME


def test_storing_a_constant_whose_copy_differs_warns(island: LocalIsland, caplog: Log) -> None:
    door = island.actors("doors", Door, hosts=1)[1]
    equal, identical = caplog.messages
    assert "`OPEN` is stored as a copy" in equal
    assert "Enum" in equal
    assert "`NAME` is stored as a copy, so comparing with it using `is`" in identical
    caplog.clear()
    door.pick()
    (warning,) = caplog.messages
    assert "global `STATES`" in warning


def double(number: int) -> int:
    return 2 * number


class Machine:
    def __init__(self) -> None:
        self.rule = double
        self.step = self.idle
        self.scaled = [lambda n, factor=factor: n * factor for factor in (3, 4)]

    def idle(self) -> str:
        return "old"

    def check(self) -> Any:
        return self.rule is double, self.step == self.idle, self.step(), self.scaled[1](1)


def test_stored_functions_are_the_deployed_ones(
    reloading: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    actor = reloading.actors("machines", Machine)[1]
    # Both stored functions are the deployed ones; then come the results of `step` and a lambda.
    assert actor.check() == actor.check() == (True, True, "old", 4)
    code = Machine.idle.__code__
    monkeypatch.setattr(Machine.idle, "__code__", code.replace(co_consts=(None, "new")))
    assert reloading.actors("machines", Machine)[1].check() == (True, True, Machine().idle(), 4)


# -- hooks ----------------------------------------------------------------------------------------


class Record:
    def __init__(self, *values: Any) -> None:
        self.fields = {"values": list(values)}

    def __getattr__(self, name: str) -> Any:
        return self.fields[name]

    def add(self, value: Any) -> int:
        self.values.append(value)
        return len(self.values)


class Versioned:
    __slots__ = ("values", "version")

    def __init__(self) -> None:
        object.__setattr__(self, "version", 0)
        self.values = 0

    def __setattr__(self, name: str, value: Any) -> None:
        object.__setattr__(self, name, value)
        object.__setattr__(self, "version", self.version + 1)

    def add(self, value: Any) -> int:
        self.values += 1
        return self.version - 1


class Made:
    def __new__(cls, first: int) -> Any:
        return super().__new__(cls)

    def __init__(self, first: int) -> None:
        self.count = first

    def add(self, value: Any) -> int:
        self.count += 1
        return self.count


class Viewed:
    def __init__(self) -> None:
        self.items: dict[int, Any] = {}
        self.names = self.items.keys()
        self.proxy = MappingProxyType(self.items)

    def add(self, value: Any) -> int:
        self.items[len(self.items)] = value
        return min(len(self.names), len(self.proxy))


@pytest.mark.parametrize(
    ("cls", "args"), [(Record, ()), (Versioned, ()), (Made, (0,)), (Viewed, ())]
)
def test_hooks_and_views_survive(reloading: LocalIsland, cls: type, args: Any) -> None:
    actor = reloading.actors("actors", cls, args=args)[1]
    values = 1, 2, date(2030, 1, 1), Record(1), 5
    assert [actor.add(value) for value in values] == [1, 2, 3, 4, 5]


class Scratch:
    def __del__(self) -> None:
        world().notes.append("scratch")


class Report:
    def __init__(self) -> None:
        self.day = date(2030, 1, 1)
        self.scratch = Scratch()
        self.a = "ab"
        self.b = "ab"

    def __del__(self) -> None:
        world().notes.append("report")

    def write(self) -> None:
        self.day = self.day.replace(day=2)

    @query
    def read(self) -> None:
        self.b = "".join(list(self.a))  # the same value in another pickle


def test_del_does_not_run_for_copies(island: LocalIsland, caplog: Log) -> None:
    reports = island.actors("reports", Report, hosts=1)
    reports[1].write()
    reports[1].read()
    gc.collect()
    assert outside.notes == []
    assert "`Report.__del__`" in caplog.text
    assert "`Scratch.__del__`" in caplog.text
    reports.delete(1)
    gc.collect()
    assert sorted(outside.notes) == ["report", "scratch"]


def test_reload_takes_a_flag() -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match="reload"):
        testing.island(reload="no")  # type: ignore[arg-type]


class Cents(int):
    def __new__(cls, dollars: int) -> Any:
        return super().__new__(cls, dollars * 100)


class Price:
    def __init__(self, first: Cents) -> None:
        self.all = [first]

    def add(self, price: Cents) -> None:
        self.all.append(price)


def test_a_value_is_converted_only_once(reloading: LocalIsland) -> None:
    prices = reloading.actors("prices", Price, args=(Cents(1),))
    for dollars in (2, 3):
        prices[1].add(Cents(dollars))
    assert repr(prices.inspect(1).attributes) == "{'all': [Cents(100), Cents(200), Cents(300)]}"
