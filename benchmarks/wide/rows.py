"""The rows of the table. To add one, write a function with the `row` decorator.

The function prepares an input of the given size, and returns the call to time and its floor. Both
can be repeated. It may use only the public API, because earlier releases run it too.
"""

import os
import pickle
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from benchmarks.wide.bench import Bench
from benchmarks.wide.subjects import items

GROWTH = 100

type Pair = tuple[Callable[[], object], Callable[[], object]]
type Prepare = Callable[[Bench, int], Pair]


class Row(NamedTuple):
    """A feature, the description of its floor, and the sizes of its input."""

    prepare: Prepare
    floor: str
    sizes: tuple[int, int]


ROWS: dict[str, Row] = {}


def row(small: int, floor: str) -> Callable[[Prepare], Prepare]:
    """Add a row that is named after the function, with the sizes `small` and `GROWTH` times it."""

    def add(prepare: Prepare) -> Prepare:
        ROWS[prepare.__name__] = Row(prepare, floor, (small, GROWTH * small))
        return prepare

    return add


@row(300, "pickling them")
def query_dataclasses(bench: Bench, size: int) -> Pair:
    """Query an actor whose state has this many dataclasses."""
    shelf = bench.new_shelf()
    shelf.fill(size)
    return shelf.count, partial(pickle.dumps, items(size))


@row(30_000, "from a query")
def return_bytes(bench: Bench, size: int) -> Pair:
    """Return this many bytes from a method."""
    shelf = bench.new_shelf()
    return partial(shelf.produce, size), partial(shelf.peek, size)


@row(100, "map.put")
def large_map_put(bench: Bench, size: int) -> Pair:
    """Put a new value of this many bytes."""
    large, small = bench.island.large_map("large"), bench.island.map("small")
    return lambda: large.put("key", os.urandom(size)), lambda: small.put("key", os.urandom(size))


@row(80, "from a program")  # a turn cannot send many more than 8,000
def messages_in_turn(bench: Bench, size: int) -> Pair:
    """Send this many empty messages in one turn, and wait until they have been handled."""
    shelf, sink = bench.new_shelf(), bench.shelves["sink"]

    def in_turn() -> None:
        shelf.scatter(size)
        bench.await_messages()

    def from_program() -> None:
        for response in [sink.ignore.send.remote() for _ in range(size)]:
            response.result()
        bench.await_messages()

    return in_turn, from_program
