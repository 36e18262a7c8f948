"""Values whose digests are pinned in `digest_table.json`. Run as a program, this prints them.

It imports nothing from `tests`, so that any Python with the package can run it.
"""

import array
import collections
import enum
import functools
import ipaddress
import json
import pickle
import re
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from http import HTTPMethod, HTTPStatus
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import SimpleNamespace
from typing import Any, NamedTuple
from urllib.parse import urlparse, urlsplit
from uuid import UUID, SafeUUID
from zoneinfo import ZoneInfo

from pydantic import BaseModel

from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.machines.classes.call_digest import step_digests

FILE = Path(__file__).with_suffix(".json")
PARIS, UNCACHED = ZoneInfo("Europe/Paris"), ZoneInfo.no_cache("Europe/Paris")


@dataclass
class Box[T]:
    content: T


class Point(NamedTuple):
    x: Any


class Model(BaseModel):
    at: datetime
    file: Path


class Access(enum.Flag):
    READ = 1
    WRITE = 2


def total(prices, tax=2):
    return sum(price * tax for price in prices[1:])


def inspected(value):
    vars(value)
    return value


def copied(value):
    return pickle.loads(pickle.dumps(value))


EQUAL = {
    "atoms": [(None, True, 1, 2**70, 1.5, 1j, "é", b"a", bytearray(b"a"))],
    "dict": [{"a": 1, "b": [2]}, {"b": [2], "a": 1}],
    "rows": [[{"n": n, "text": "x" * 100 * n} for n in range(16)]],
    "set": [{"a", "b", 3}],
    "frozenset": [frozenset("ab")],
    "date": [date(2026, 1, 2)],
    "time": [time(1, 2, tzinfo=PARIS), time(1, 2, tzinfo=UNCACHED)],
    "timedelta": [timedelta(hours=25), timedelta(days=1, minutes=60)],
    "naive datetime": [datetime(2026, 1, 2)],
    "UTC datetime": [
        datetime(2026, 1, 2, tzinfo=UTC),
        datetime(2026, 1, 2, tzinfo=timezone(timedelta(0), "UTC")),
    ],
    "named offset": [timezone(timedelta(hours=1), "CET")],
    "zoned datetime": [datetime(2026, 10, 25, 2, tzinfo=zone) for zone in (PARIS, UNCACHED)],
    "folded datetime": [datetime(2026, 10, 25, 2, fold=1, tzinfo=PARIS)],
    "ZoneInfo": [PARIS, UNCACHED],
    "Path": [Path("/a/b"), Path("/a") / "b", Path("/", "a", "b/"), Path("/a/b/c").parent],
    "relative Path": [Path("a/b"), Path("./a//b")],
    "empty Path": [Path(), Path("."), Path("")],
    "PurePosixPath": [PurePosixPath("/a/b"), PurePosixPath("/x", "/a", "b")],
    "PureWindowsPath": [PureWindowsPath("C:/a/b"), PureWindowsPath("C:\\a", "b")],
    "Decimal": [Decimal("1.50"), Decimal("0.75") * 2],
    "Fraction": [Fraction(1, 3), Fraction("2/6")],
    "UUID": [UUID(int=5), UUID(int=5, is_safe=SafeUUID.safe)],
    "IPv4Address": [ipaddress.ip_address("0.0.0.1"), ipaddress.ip_address(1)],
    "IPv6Network": [ipaddress.ip_network("::/64")],
    "IPv4Interface": [ipaddress.ip_interface("10.0.0.1/8")],
    "Pattern": [re.compile("a+", re.IGNORECASE)],
    "deque": [collections.deque([1, 2], 2), collections.deque([0, 1, 2], 2)],
    "OrderedDict": [collections.OrderedDict(a=1, b=2)],
    "defaultdict": [collections.defaultdict(list, a=[1])],
    "Counter": [collections.Counter("aab"), collections.Counter("baa")],
    "range": [range(3), range(0, 3, 1)],
    "slice": [slice(1, 2)],
    "array": [array.array("d", [1, 2])],
    "Flag": [Access.READ | Access.WRITE, Access(3)],
    "HTTPStatus": [HTTPStatus(422)],
    "HTTPMethod": [HTTPMethod.GET],
    "named tuple": [Point(Path("a/b")), Point(Path("a", "b"))],
    "dataclass": [Box(Path("a/b")), Box[Path](Path("a", "b"))],
    "model": [
        Model(at=datetime(2026, 1, 2, tzinfo=PARIS), file="a/b"),
        Model(file=Path("a", "b"), at=datetime(2026, 1, 2, tzinfo=UNCACHED)),
    ],
    "SimpleNamespace": [SimpleNamespace(a=1, b=2), SimpleNamespace(b=2, a=1)],
    "partial": [functools.partial(int, base=2), inspected(functools.partial(int, base=2))],
    "OSError": [FileNotFoundError(2, "no file"), OSError(2, "no file")],
    "AttributeError": [AttributeError("a"), AttributeError("a", name="b")],
    "ParseResult": [urlparse("http://a/b?c"), copied(urlparse("http://a/b?c"))],
    "SplitResult": [urlsplit("http://a/b?c"), copied(urlsplit("http://a/b?c"))],
    "class": [Path],
    "installed function": [json.dumps],
    "function": [total],
    "sum": [lambda a, b: a + b],
    "difference": [lambda a, b: a - b],
    "lambda": [lambda a: max({"b": a[-1], "c": a[1:2]}, "", f"{a:{a}}", [-i for i in [1, 2]])],
}
"""Each list has values of one type and content that were built in different ways."""

STEPS = {
    "keys": lambda a, b: {"a": a, 1: b if a else 3, "k": [2 * i for i in a], "n": {"x": 5, "y": a}},
    "mixed keys": lambda a, b: ({"a": a, b: 2}, {"b": a}, {a + 7: 1, "c": 8}, {a or "d": 1, 9: a}),
    "keywords": lambda a, b: max(key=a, default=4, **b),
    "slices": lambda a: (a[1:2], a[::3], a[4:a], a[5:6, 7]),
    "common constants": lambda a: "".join(a[-1]) or None,
}
"""Lambdas that Pythons compile differently."""


def portable_digest(value: Any) -> str:
    own, forms = step_digests("", (value,), {}, by_content=True)
    return (forms.portable if forms else own).hex()


def table() -> dict[str, dict[str, Any]]:
    """Return the digests of calls, and those of steps in journal versions 4 and 5."""
    first = {name: value for name, (value, *_) in EQUAL.items() if name != "lambda"} | STEPS
    return {
        "calls": {name: sorted({*map(portable_digest, each)}) for name, each in EQUAL.items()},
        "steps 4": {name: digest_of(value, Version.FUNCTIONS) for name, value in first.items()},
        "steps 5": {
            name: digest_of(value, Version.PORTABLE_DIGESTS)
            for name, value in (first | {"lambda": EQUAL["lambda"]}).items()
        },
    }


if __name__ == "__main__":
    json.dump(table(), sys.stdout, indent=1)
