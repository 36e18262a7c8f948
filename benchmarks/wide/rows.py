"""The rows of the table. To add one, write a function with the `row` decorator.

The function prepares an input of the given size, and returns the call to time and its floor. Both
can be repeated. It may use only the public API, because earlier releases run it too.
"""

import os
import pickle
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from benchmarks.wide.arguments import PASSES, Reader, records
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


def _readers(bench: Bench) -> Any:
    return bench.island.actors("readers", Reader, hosts=1)


def _pass_records(bench: Bench, kind: str, size: int) -> Pair:
    reader, values = _readers(bench)[kind], records(kind, size)
    return (
        partial(reader.pass_records, kind, size),
        lambda: [pickle.dumps(values) for _ in range(PASSES)],
    )


@row(300, "pickling them")
def step_dicts(bench: Bench, size: int) -> Pair:
    """Pass this many dicts to each of a run's steps."""
    return _pass_records(bench, "dict", size)


@row(300, "pickling them")
def step_frozen_dataclasses(bench: Bench, size: int) -> Pair:
    """Pass this many frozen dataclasses to each of a run's steps."""
    return _pass_records(bench, "frozen", size)


@row(300, "pickling them")
def step_mutable_dataclasses(bench: Bench, size: int) -> Pair:
    """Pass this many mutable dataclasses to each of a run's steps."""
    return _pass_records(bench, "mutable", size)


@row(10, "with key=")
def step_chat_history(bench: Bench, size: int) -> Pair:
    """Pass a growing chat history to each of this many steps."""
    chat = _readers(bench)["chat"].chat
    return partial(chat, size, False), partial(chat, size, True)


@row(300, "without a key")
def keyed_call_dicts(bench: Bench, size: int) -> Pair:
    """Pass this many dicts to a call with an idempotency key."""
    read, values = _readers(bench)["calls"].read, records("dict", size)
    return lambda: read.options(idempotency_key=bench.new_name())(values), partial(read, values)
