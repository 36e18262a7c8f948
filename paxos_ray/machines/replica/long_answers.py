"""Large query results from standard objects.

A result is copied immediately, then encoded in pieces while the object keeps changing. The reader
receives the query's result in a format that `decode_replies` in earlier releases can also read.
"""

import pickle
import sys
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

from paxos_ray.machines.errors import TooLarge, describe
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.replica.long_queries import (
    LIMIT_INDEX,
    PEEK,
    PIECE,
    PREFIX,
    may_be_long,
    with_defaults,
)
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, OK, RESULT, Reply
from paxos_ray.machines.standard.map import Map, prefix_end, read_range
from paxos_ray.machines.standard.queue_items import Item, public_item
from paxos_ray.machines.values.limits import heft_of

_READ_IN_PARTS = (
    "ask for fewer entries with `limit`, and use the cursor that comes with them for the next "
    "ones; or iterate with `scan()`"
)
_FEWER = "ask for fewer items"
_MANY_VALUES = frozenset(("list.items", "set.members"))
"""The queries of lists and sets that return several values."""


class ManyValues(Reply):
    """The reply to one of the queries in `_MANY_VALUES`, with more than `PIECE` values."""

    __slots__ = ()


class LongAnswer:
    """A result that can be encoded while the object keeps changing."""

    __slots__ = ()

    def encode(self, max_bytes: int) -> Generator[None, None, Reply]:
        """Build the reply in steps of about a millisecond.

        Returns a `TooLarge` reply as soon as the encoded size exceeds `max_bytes`.
        """
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class MapExcerpt(LongAnswer):
    """A point-in-time range of map entries. See `Map.range` for the arguments."""

    rows: Pages[str, Any]
    start: str
    end: str | None
    limit: int | None
    reverse: bool

    def encode(self, max_bytes: int) -> Generator[None, None, Reply]:
        """See `LongAnswer.encode`."""
        start, end, result = self.start, self.end, _JoinedList()
        left = sys.maxsize if self.limit is None else self.limit
        while True:
            items, cursor = read_range(self.rows, start, end, min(left, PIECE), self.reverse)
            if result.add(items) > max_bytes:
                return too_large(max_bytes, _READ_IN_PARTS)
            left -= len(items)
            if cursor is None or not left:
                return Reply(OK, (result, cursor))
            start, end = (start, cursor) if self.reverse else (cursor, end)
            yield


@dataclass(frozen=True, slots=True)
class QueueExcerpt(LongAnswer):
    """A point-in-time view of a queue's first `limit` items, in delivery order."""

    ready: Pages[tuple[int, int], None]
    items: Pages[int, Item]
    limit: int

    def encode(self, max_bytes: int) -> Generator[None, None, Reply]:
        """See `LongAnswer.encode`."""
        left, result = self.limit, _JoinedList()
        for keys, _ in self.ready.pages():
            if result.add([public_item(id, self.items[id]) for _, id in keys[:left]]) > max_bytes:
                return too_large(max_bytes, _FEWER)
            left -= len(keys)
            if left <= 0:
                break
            yield
        return Reply(OK, result)


class _JoinedList:
    """A list built from separately pickled parts, which unpickles as one plain list."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._size = 0

    def add(self, items: Sequence[Any]) -> int:
        """Add items and return the total size so far, in bytes."""
        self._pieces.append(pickle.dumps(items, protocol=5))
        self._size += len(self._pieces[-1])
        return self._size

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (
            _CallOnLoad(chain.from_iterable, _CallOnLoad(map, pickle.loads, self._pieces)),
        )


class _CallOnLoad:
    """A function call that runs during unpickling."""

    def __init__(self, function: Any, *arguments: Any) -> None:
        self.reduction = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self.reduction


def answer_query(replica: Replica, query: Operation) -> Reply | LongAnswer:
    """Return a query's reply, or a `LongAnswer` if it has more than `PIECE` items.

    A `LongAnswer` can be encoded later in any thread. Creating one copies only the object's page
    list.
    """
    if not may_be_long(query):
        reply = replica.ask(*query)
        many = query[1] in _MANY_VALUES and reply.status is OK and len(reply.value) > PIECE
        return ManyValues(*reply) if many else reply
    name, method, _ = query
    arguments = with_defaults(query)
    first_piece = arguments.copy()
    first_piece[LIMIT_INDEX[method]] = PIECE
    reply = replica.ask(name, method, tuple(first_piece))
    if reply.status is not OK:
        return replica.ask(*query)  # report the error in terms of the original arguments
    if method == PEEK:
        from paxos_ray.machines.standard.queue import Queue

        queue = replica.standard(name, Queue) if len(reply.value) == PIECE else None
        return reply if queue is None else QueueExcerpt(*queue.ahead(), *arguments)
    store = None if reply.value[1] is None else replica.standard(name, Map)
    if store is None:
        return reply
    if method == PREFIX:
        prefix, limit, cursor = arguments
        arguments = [max(prefix, cursor or ""), prefix_end(prefix), limit, False]
    return MapExcerpt(store.rows(), *arguments)


def limit_size(reply: Reply, max_bytes: int) -> Reply:
    """Return `reply`, or a `TooLarge` reply if it exceeds `max_bytes`.

    Replies with up to `PIECE` values from a standard object are exempt.
    """
    if reply.status is RESULT and len(reply.value[1]) > max_bytes:
        return too_large(max_bytes)
    if type(reply) is ManyValues and heft_of(reply.value, max_bytes) > max_bytes:
        return too_large(
            max_bytes, "read fewer values at a time, by `items(start, end)` or `scan()`"
        )
    return reply


def too_large(max_bytes: int, advice: str = "have the method return less at a time") -> Reply:
    """Build the error reply, including `advice`, for a result that exceeds `max_bytes`."""
    why = f"the answer has more than {max_bytes:,} bytes (Limits.answer_bytes): {advice}"
    return Reply(ERROR, describe(TooLarge(why)))
