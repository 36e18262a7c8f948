"""Callers' values are converted to plain values. Errors name the part that cannot be converted."""

import dataclasses
import enum
from collections import Counter, OrderedDict
from datetime import datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.standard.map import Map
from paxos_ray.machines.standard.queue import Queue
from paxos_ray.machines.standard.semaphore import Semaphore
from paxos_ray.machines.values.convert import converted, copy_for_event
from paxos_ray.machines.values.limits import MAX_BYTES, MAX_DEPTH, MAX_PARTS, is_plain

try:
    import numpy as np
except ImportError:  # the types below behave like numpy's
    np = None


class Int(int):
    pass


class Size(enum.IntEnum):
    LARGE = 3


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Order:
    article: str = "rope"


class Array:
    def tolist(self) -> list:
        return []


TOKYO = datetime(2026, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))
ordered = OrderedDict(a=1, b=2)
ordered.move_to_end("a")

PLAIN: list[tuple[Any, Any]] = [
    ({"a": [Int(1), (Size.LARGE,)]}, {"a": [1, (3,)]}),
    ({Int(1): {Int(2)}}, {1: {2}}),
    (frozenset((Int(2),)), frozenset((2,))),
    (Counter("aab"), {"a": 2, "b": 1}),
    (ordered, {"b": 2, "a": 1}),
    (Position(1, 2), (1, 2)),
    ([TOKYO], [datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=9)))]),
    ({"a": [None, True, b"b", 1.5]}, {"a": [None, True, b"b", 1.5]}),
]
if np is not None:
    PLAIN += [
        ({"sum": np.array([1, 2]).sum()}, {"sum": 3}),
        ([np.float32(0.5), np.True_, np.str_("a")], [0.5, True, "a"]),
    ]


def types(value: Any) -> Any:
    if isinstance(value, dict):
        return dict, [(types(key), types(each)) for key, each in value.items()]
    if isinstance(value, (list, tuple, set, frozenset)):
        return type(value), [types(each) for each in value]
    return type(value)


@pytest.mark.parametrize(("argument", "plain"), PLAIN, ids=repr)
def test_a_value_becomes_plain_at_every_depth(argument: Any, plain: Any) -> None:
    result, _ = converted(argument, "value")
    assert is_plain(result)
    assert result == plain
    assert types(result) == types(plain)


def test_the_result_is_a_copy_with_the_same_shared_parts() -> None:
    for number in (1, Int(1)):
        inner = [number, bytearray(b"a")]
        result, _ = converted([inner, inner], "value")
        assert result[0] is result[1]
        inner[1].append(1)
        inner.append(2)
        assert result == [[1, bytearray(b"a")]] * 2


@pytest.mark.parametrize(
    ("value", "extended"),
    [
        (1, False),
        ({"a": [Int(1)]}, False),
        (Decimal(1), True),
        ([{"a": {"b": timedelta(1)}}, [1]], True),
        ({TOKYO: 1}, True),
    ],
    ids=repr,
)
def test_dates_and_decimals_are_detected(value: Any, extended: bool) -> None:
    assert converted(value, "value")[1] is extended


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"eta": [1, 2, 3, 1j]}, "value['eta'][3] is of type complex, which cannot be stored; use"),
        (object(), "value is of type object, which cannot be stored; use numbers, texts, bytes"),
        ({"a": (Order(),)}, ".Order, which cannot be stored; use dataclasses.asdict()"),
        ([Colour.RED], ".Colour, which cannot be stored; use its .value"),
        ([Array()], ".Array, which cannot be stored; use its .tolist()"),
        ([range(3)], "value[0] is of type range, which cannot be stored; use list()"),
        ({"a": {(1, 1j): 1}}, "a key of value['a'] is of type complex"),
        ([{1j}], "a member of value[0] is of type complex"),
        ({"a" * 99: 1j}, f"value['{'a' * 39}…] is of type complex"),
        ({10**9_999: 1j}, "value[an integer of 33216 bits] is of type complex"),
        ({Colour.RED: 1, frozenset("ab"): 1}, "a key of value is of type"),
        ({frozenset("ab"): 1j}, "value[frozenset] is of type complex"),
        ([time(1, tzinfo=TOKYO.tzinfo)], "value[0] cannot be stored: its time zone Asia/Tokyo"),
    ],
)
def test_an_error_names_the_part_that_is_not_plain(value: Any, message: str) -> None:
    with pytest.raises(InvalidArguments) as raised:
        converted(value, "value")
    assert message in str(raised.value)


def nested(depth: int, value: Any) -> Any:
    for _ in range(depth):
        value = [value]
    return value


def shared(doublings: int, value: Any) -> Any:
    for _ in range(doublings):
        value = (value, value)
    return value


endless: list[Any] = [Int(1)]
endless.append(endless)


@pytest.mark.parametrize("number", [1, Int(1)], ids=["plain", "not plain"])
def test_a_value_that_is_too_large_is_rejected_immediately(number: Any) -> None:
    assert converted(nested(MAX_DEPTH, number), "value")[0] == nested(MAX_DEPTH, 1)
    for value in (
        nested(MAX_DEPTH + 1, number),
        shared(40, number),
        [number] * (MAX_PARTS + 1),
        [number, b"a" * MAX_BYTES, "a"],
        endless,
    ):
        with pytest.raises(InvalidArguments, match="value is too large: it may be nested 50 deep"):
            converted(value, "value")


@pytest.mark.parametrize(
    ("method", "argument", "sent", "extended"),
    [
        (Map.changes["put"], ("a", Int(1), Size.LARGE), ("a", 1, 3), False),
        (Map.changes["put"], ("a", {"at": TOKYO}), ("a", {"at": TOKYO}), True),
        (Queue.changes["put"], ([Int(1)], Int(5)), ([1], 5), False),
        (Semaphore.changes["acquire"], (Int(2), None, True, Int(7)), (2, None, True, 7), False),
        (
            Map.changes["transaction"],
            ([("a", "value", "==", Int(1))], [("put", "a", {"b": Int(1)}, Int(5))]),
            ([("a", "value", "==", 1)], [("put", "a", {"b": 1}, 5)]),
            False,
        ),
    ],
)
def test_the_converted_arguments_of_a_call(
    method: Any, argument: Any, sent: Any, extended: bool
) -> None:
    accepted = method.accept(argument)
    assert accepted == (sent, extended)
    assert types(accepted[0]) == types(sent)
    method.check(accepted[0])


@pytest.mark.parametrize(
    ("method", "argument", "message"),
    [
        ("put", ("a",), "put(key, value, ttl_ms=None, ephemeral=False) takes 2 to 4 arguments, 1 "),
        ("put", (object(), 1), "put: key must be text, not object"),
        ("delete", ("a", Int(0)), "delete: version must be a positive integer or None, not 0"),
        ("put", ("a", 1, None, 1), "put: ephemeral must be True or False, not 1"),
        ("put", ("a", {"eta": [1j]}), "put: value['eta'][0] is of type complex"),
        ("transaction", ({}, []), "transaction: compares must be a list or a tuple, not dict"),
        ("transaction", ([], [("put", "a", 1j)]), "transaction: then[0][2] is of type complex"),
    ],
)
def test_a_call_with_wrong_arguments(method: str, argument: Any, message: str) -> None:
    with pytest.raises(InvalidArguments) as raised:
        Map.changes[method].accept(argument)
    assert message in str(raised.value)


def test_published_events_are_copied() -> None:
    event = [{"at": 1}]
    for extended in (False, True):
        result = copy_for_event(event, "the event", extended)
        assert result == event
        assert result[0] is not event[0]
    large = [0] * (MAX_PARTS + 1)
    assert copy_for_event(large, "the event", True) == large, (
        "the limit of stored values is none here"
    )


def test_dates_are_published_from_feature_level_2_on() -> None:
    event = {"at": TOKYO, "number": Int(1)}
    assert types(copy_for_event(event, "the event", True)) == types(
        {"at": datetime.min, "number": 1}
    )
    with pytest.raises(InvalidArguments, match="is a plain value: datetime is not a plain value"):
        copy_for_event(event, "the event", False)
    with pytest.raises(InvalidArguments, match=r"^the event\['at'\] is of type complex"):
        copy_for_event({"at": 1j}, "the event", True)
