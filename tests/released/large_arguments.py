"""Generates families of large values that are equal or nearly so. Release 0.18 runs it too."""

import random
from collections import OrderedDict, defaultdict
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, NamedTuple


class Text(str):
    __slots__ = ()


class Rows(list):
    pass


class Color(Enum):
    RED = 1


class Rank(IntEnum):
    ONE = 1


class Point(NamedTuple):
    x: Any
    y: Any = 0


@dataclass(frozen=True)
class Blank:
    note: Any = None


@dataclass(frozen=True)
class Frozen:
    x: Any
    y: Any = 0
    tags: Any = field(default_factory=list)
    blank: Any = field(default_factory=Blank)
    raw: Any = b""
    ignored: Any = field(default=0, compare=False)


@dataclass
class Mutable:
    x: Any
    y: Any = 0


@dataclass
class MaybeNumber:
    """Like a tensor, only some instances are numbers."""

    x: Any

    def __index__(self):
        return self.x


NAN = float("nan")
SIMILAR = [
    [1, True, 1.0, "1", b"1", Rank.ONE, Decimal(1), (1,), {1}, frozenset({1}), 1 + 0j],
    [0, False, 0.0, -0.0, None, "", b"", bytearray(), (), [], {}, set(), Blank()],
    [NAN, -NAN, float("inf"), "nan", "NaN", "null", "None"],
    [0.3, 0.1 + 0.2, 5e-324, -float("inf"), float("inf"), 1e308, "0.3"],
    [{2.0, 10.0}, [2.0, 10.0], [10.0, 2.0], {1, 2.0}, [1, 2.0], [2.0, 1]],
    ["\U0001f600", "\ud83d\ude00", "\ud83d", "\\ud83d", "é", "é".encode(), "e\u0301"],
    [2**64, -(2**64), float(2**64), 16**255, 16**256, 10**5000, 10**5000 + 1],
    ["RED", Text("RED"), ("RED",), Color.RED, date(2020, 1, 2), ["2020-01-02"], "%b", "(s1:a)"],
    [{1: 2}, {"1": 2}, {True: 2}, {1.0: 2}, {Text("1"): 2}, {(1,): 2}, [(1, 2)], {None: 2}],
    [MaybeNumber(None), MaybeNumber(1), MaybeNumber(2), Mutable(1), Mutable(2), len, int],
    [*("x" * size for size in (240, 249, 250, 256, 257, 1003, 1009, 1010, 1025)), bytes(257)],
]
_KEYS = "a", "b", "%b", "%", "", "é\udc80", "k" * 300, 7, -1


def _shape(draw, depth):
    """Return a function that builds a value. `pick` selects among similar values or types."""
    kind = draw.choice(("atom", "list", "dict", "record")) if depth else "atom"
    if kind == "atom":
        similar = draw.choice(SIMILAR)
        usual = draw.sample(similar[:5] if draw.random() < 0.7 else similar, draw.choice((1, 2)))
        return lambda pick, number: pick(usual[number % len(usual)], *similar)
    parts = [_shape(draw, depth - 1) for _ in range(draw.randrange(1, 4))]
    keys, is_ragged = draw.sample(_KEYS, len(parts)), draw.random() < 0.3
    record = draw.choice((Point, Frozen, Mutable))

    def build(pick, number):
        items = [part(pick, number) for part in parts]
        if kind == "record":
            if record is not Frozen:
                return record(*items[:2])
            extra = pick(
                {}, {"tags": ()}, {"raw": bytearray()}, {"ignored": 1}, {"blank": Blank(1)}
            )
            return Frozen(*items[:2], **extra)
        items = items[: number % 4] if is_ragged else items
        if kind == "list":
            return pick(list, tuple, Rows, lambda items: items[::-1])(items)
        pairs = pick(list, reversed)(list(zip(keys, items, strict=False)))
        return pick(dict, OrderedDict, lambda pairs: defaultdict(None, pairs))(pairs)

    return build


def family(seed):
    """Return a value, followed by values that are built differently in a few places."""
    draw = random.Random(seed)
    build, size = _shape(draw, draw.randrange(4)), draw.choice((16, 17, 64))
    is_dict = draw.random() < 0.2
    members = []
    for chance in (0, 0.003, 0.003, 0.01, 0.01, 0.03, 0.03, 0.3):

        def pick(usual, *others, chance=chance):
            return draw.choice(others) if draw.random() < chance else usual

        rows = [build(pick, number) for number in range(size)]
        members.append({f"k{n}": row for n, row in enumerate(rows)} if is_dict else rows)
    first = members[0]
    if is_dict:
        return [*members, dict(reversed(first.items())), OrderedDict(first)]
    shared = [first[number % 4] for number in range(size)]
    return [*members, tuple(first), Rows(first), shared]


def look_alikes():
    """Return each of the `SIMILAR` values, alone and as a column."""
    return [each for similar in SIMILAR for value in similar for each in (value, [value] * 16)]


def ragged_tables():
    """Return tables whose rows have a few shapes, and whose text is near each length limit."""
    tables = []
    for length in (0, *range(244, 250), *range(1001, 1013)):
        shapes = {"a": "x" * length}, {"a": 1, "b": 2}, {"b": 2, "a": 1}, {}
        orders = (0, 1, 2, 3), (0, 2, 1, 3), (1, 0, 2, 3)
        tables += ([dict(shapes[number]) for number in order * 16] for order in orders)
    return tables


def nested_records():
    """Return lists of records that contain other values, with and without an odd row."""
    shared = {"a": ["b"]}
    fields = [
        lambda n: ["a"] * (n % 3),
        lambda n: {"b": n, "a": (n, [n])},
        lambda n: {f"k{n // 4}": n},
        lambda n: {f"{n // 16}.{key}": n for key in range(30)},
        lambda n: Mutable({"a": n}, Mutable(n)),
        lambda n: {"a": Mutable({"a": n}), "b": Mutable({"a": -n})},
        lambda n: (Color.RED, Decimal(n), date(2020, 1, 1 + n % 9), Text("x" * 2000)),
        lambda n: ["x" * 1000] * (495 + n % 9) if n < 16 else [],
        lambda n: shared,
        lambda n: (None, {}, {"a": n}, [n])[n % 4],
        lambda n: [Mutable(n), n, {"a": [Mutable(-n)]}][: n % 4],
    ]
    lists = []
    for make in fields:
        rows = [Mutable(make(n), n) for n in range(50)]
        odd = None, Mutable(shared), Mutable(rows[0], rows[-1])
        lists += rows, rows * 6, *([*rows[:20], row, *rows[20:]] for row in odd)
    return lists


def all_families(seeds):
    """Return the fixed families, and one for each seed."""
    return [tangles(), look_alikes(), ragged_tables(), nested_records(), *map(family, range(seeds))]


def tangles():
    """Return values that are cyclic, deep, or exponentially large without sharing."""
    loop, through_record = [{} for _ in range(16)], [{} for _ in range(16)]
    for row in loop:
        row.update(a=loop, b=row)
    for row in through_record:
        row["a"] = Frozen(row, Mutable(through_record))
    values = [loop, through_record]
    for depth in (22, 23, 24, 60):
        doubled = deep = 1
        for _ in range(depth):
            doubled, deep = {"a": doubled, "b": doubled}, [deep]
        values += [doubled] * 16, [deep] * 16
    return values
