"""Invented requests and entries, for the tests of their encoding."""

from dataclasses import replace
from typing import Any

from paxos_ray.core import Ballot, Entry, Position
from paxos_ray.core.messages import Request, Synchronize


def request(**change: Any) -> Request:
    head = Synchronize(
        "r", "a", "ca", "b", "cb", Ballot(7, "a"), Position(7, 3), Position(6, 2), (), None, None,
        True,
    )  # fmt: skip
    return replace(head, **change)


def entries(count: int, body: bytes = b"body", start: int = 1) -> tuple[Entry, ...]:
    numbers = range(start, start + count)
    return tuple(Entry(Position(7, n), Position(7, n - 1), 5, body + b"%d" % n) for n in numbers)
