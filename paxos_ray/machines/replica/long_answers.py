"""Long answers of standard objects: copied at once, then encoded in pieces while the object
changes.

The reader gets what the query returns, in a form that `decode_replies` of earlier releases reads,
too.
"""

from __future__ import annotations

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
    LIMITS,
    PEEK,
    PIECE,
    PREFIX,
    completed,
    may_be_long,
)
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, OK, RESULT, Reply
from paxos_ray.machines.standard.map import Map, prefix_end, read_range
from paxos_ray.machines.standard.queue import Queue
from paxos_ray.machines.standard.queue_items import Item, public_item
from paxos_ray.machines.values.sizes import heft_of

_BY_PARTS = (
    "ask for fewer entries with `limit`, and use the cursor that comes with them for the next "
    "ones; or iterate with `scan()`"
)
_FEWER = "ask for fewer items"
_SEVERAL = frozenset(("list.items", "set.members"))
"""The queries of lists and sets that return several values."""


class Several(Reply):
    """The reply to one of the queries in `_SEVERAL`, with more than `PIECE` values."""

    __slots__ = ()


class LongAnswer:
    """An answer that is encoded while the object changes."""

    __slots__ = ()

    def encode(self, most: int) -> Generator[None, None, Reply]:
        """The reply, made in steps of about a millisecond. It is `TooLarge` as soon as more than
        `most` bytes have been encoded."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class Excerpt(LongAnswer):
    """Entries of a map as it was; see `Map.range` for the arguments."""

    rows: Pages[str, Any]
    start: str
    end: str | None
    limit: int | None
    reverse: bool

    def encode(self, most: int) -> Generator[None, None, Reply]:
        """See `LongAnswer.encode`."""
        start, end, made = self.start, self.end, _Joined()
        left = sys.maxsize if self.limit is None else self.limit
        while True:
            items, cursor = read_range(self.rows, start, end, min(left, PIECE), self.reverse)
            if made.add(items) > most:
                return too_large(most, _BY_PARTS)
            left -= len(items)
            if cursor is None or not left:
                return Reply(OK, (made, cursor))
            start, end = (start, cursor) if self.reverse else (cursor, end)
            yield


@dataclass(frozen=True, slots=True)
class Ahead(LongAnswer):
    """The first `limit` items of a queue, in the order of taking, as it was."""

    ready: Pages[tuple[int, int], None]
    items: Pages[int, Item]
    limit: int

    def encode(self, most: int) -> Generator[None, None, Reply]:
        """See `LongAnswer.encode`."""
        left, made = self.limit, _Joined()
        for keys, _ in self.ready.pages():
            if made.add([public_item(id, self.items[id]) for _, id in keys[:left]]) > most:
                return too_large(most, _FEWER)
            left -= len(keys)
            if left <= 0:
                break
            yield
        return Reply(OK, made)


class _Joined:
    """A list, made from the pickles of its parts. Unpickling gives one plain list."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._weight = 0

    def add(self, items: Sequence[Any]) -> int:
        """Add items. Returns the number of bytes so far."""
        self._pieces.append(pickle.dumps(items, protocol=5))
        self._weight += len(self._pieces[-1])
        return self._weight

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (_Call(chain.from_iterable, _Call(map, pickle.loads, self._pieces)),)


class _Call:
    """A call that unpickling makes."""

    def __init__(self, function: Any, *arguments: Any) -> None:
        self.made = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self.made


def answer_query(replica: Replica, query: Operation) -> Reply | LongAnswer:
    """The reply to a query. If it has more than `PIECE` entries or items, a `LongAnswer`, which can
    be encoded later and in any thread; making it only copies the object's list of pages."""
    if not may_be_long(query):
        reply = replica.ask(*query)
        many = query[1] in _SEVERAL and reply.status is OK and len(reply.value) > PIECE
        return Several(*reply) if many else reply
    name, method, _ = query
    given = completed(query)
    begun = given.copy()
    begun[LIMITS[method]] = PIECE
    reply = replica.ask(name, method, tuple(begun))
    if reply.status is not OK:
        return replica.ask(*query)  # the same error, about the arguments as they were given
    if method == PEEK:
        queue = replica.standard(name, Queue) if len(reply.value) == PIECE else None
        return reply if queue is None else Ahead(*queue.ahead(), *given)
    store = None if reply.value[1] is None else replica.standard(name, Map)
    if store is None:
        return reply
    if method == PREFIX:
        prefix, limit, cursor = given
        given = [max(prefix, cursor or ""), prefix_end(prefix), limit, False]
    return Excerpt(store.rows(), *given)


def limit_size(reply: Reply, most: int) -> Reply:
    """The same reply; or the reply `TooLarge`, if it has more than `most` bytes. Up to `PIECE`
    values of a standard object are exempt."""
    if reply.status is RESULT and len(reply.value[1]) > most:
        return too_large(most)
    if type(reply) is Several and heft_of(reply.value, most) > most:
        return too_large(most, "read fewer values at a time, by `items(start, end)` or `scan()`")
    return reply


def too_large(most: int, advice: str = "have the method return less at a time") -> Reply:
    """The reply that an answer has more than `most` bytes, with `advice`."""
    why = f"the answer has more than {most:,} bytes (Limits.answer_bytes): {advice}"
    return Reply(ERROR, describe(TooLarge(why)))
