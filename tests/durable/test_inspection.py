"""`Actors.inspect` shows stored states without their classes."""

import pickle
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID

import pydantic
import pytest

import paxos_ray
from paxos_ray import StoredObject, testing
from paxos_ray.durable.inspection import load_without_code
from paxos_ray.wire.signing import Credentials

NOON = datetime(2100, 1, 1, 12, tzinfo=UTC)


class Color(Enum):
    RED = 1


class Point(NamedTuple):
    x: int
    y: int


@dataclass(frozen=True, slots=True)
class Price:
    cents: int


class Order(pydantic.BaseModel):
    color: Color


class Slotted:
    __slots__ = ("next",)

    def __init__(self) -> None:
        self.next = self


class Stack(list[int]):
    pass


class Zone(tzinfo):
    pass


class Box:
    def put(self, value: Any) -> None:
        self.value = value

    def fill(self) -> None:
        self.value = [Point(1, 2), {Price(3): Order(color=Color.RED)}, Slotted(), Stack([4]), Price]

    def remind(self) -> None:
        paxos_ray.context().at(NOON, self.fill, name="noon")

    def fail(self, value: Any) -> None:
        raise ValueError


@pytest.fixture(scope="module")
def island() -> Iterator[testing.LocalIsland]:
    with testing.island() as island:
        yield island


@pytest.fixture(scope="module")
def boxes(island: testing.LocalIsland) -> Any:
    return island.actors("boxes", Box)


def test_a_missing_actor_is_not_created(boxes: Any) -> None:
    assert boxes.inspect("nobody") is None
    assert "nobody" not in boxes


@pytest.mark.parametrize(
    "value",
    [
        {"a": [1, b"b"]},
        [NOON, Decimal(1), UUID(int=1), defaultdict(list, a=[1]), deque([Counter("a")])],
    ],
)
def test_usual_values_are_themselves(boxes: Any, value: Any) -> None:
    boxes[1].put(value)
    found = boxes.inspect(1)
    assert found.class_name == "Box"
    assert found.attributes == {"value": value}
    assert found.host in [host.id for host in boxes.status().hosts]


def test_instances_are_shown_by_class_name_and_fields(boxes: Any) -> None:
    boxes[2].fill()
    value = boxes.inspect(2).attributes["value"]
    assert repr(value) == (
        "[Point(x=1, y=2), {Price(cents=3): Order(color=Color.RED)}, Slotted(next=...), Stack(4), "
        "Price]"
    )
    assert isinstance(value[0], StoredObject) and value[0].fields == {"x": 1, "y": 2}


def test_handles_functions_and_foreign_time_zones(island: Any, boxes: Any) -> None:
    boxes[3].put([boxes[7], island.counter("sold"), lambda: 1, NOON.replace(tzinfo=Zone())])
    assert repr(boxes.inspect(3).attributes["value"]) == (
        "[ActorHandle('boxes', 7), Counter('sold'), <function>, "
        "datetime('2100-01-01T12:00:00', Zone())]"
    )


def test_nothing_is_imported_or_called_and_no_key_is_shown() -> None:
    assert repr(load_without_code(b"cmissing\nmake\n(I1\ntR.", None)) == "make(1)"
    assert repr(load_without_code(b"cbuiltins\neval\n(V1/0\ntR.", None)) == "eval('1/0')"
    packed = pickle.dumps(Credentials(key=b"k" * 32))
    assert repr(load_without_code(packed, None)) == "Authority()"


def test_timers_and_messages(boxes: Any) -> None:
    boxes[4].remind()
    timer = paxos_ray.ActorTimer(name="noon", method="fill", due=NOON, every=None)
    assert boxes.inspect(4).timers == (timer,)
    boxes[5].put.options(delay_ms=timedelta(days=1)).send(1)
    boxes[5].fail.send(value=Price(1))
    found = boxes.inspect(5)
    assert found.attributes is None
    assert round((found.timers[0].due - datetime.now(UTC)) / timedelta(hours=1)) == 24
    assert [(m.method, repr(m.kwargs)) for m in found.messages] == [
        ("fail", "{'value': Price(cents=1)}")
    ]
