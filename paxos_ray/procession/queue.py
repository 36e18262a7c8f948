"""The queue: values in order, numbered, for any number of consumers, each at its own pace."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from math import ceil
from typing import Any, TypeVar

from paxos_ray.procession.chain import Alarm, Chain, Cursor, Subscription
from paxos_ray.procession.errors import InvalidSetting
from paxos_ray.procession.listener import Listener
from paxos_ray.procession.native import native
from paxos_ray.procession.node import Node
from paxos_ray.procession.shifter import Shifter
from paxos_ray.procession.walk import Walk

T = TypeVar("T")

BITS = 32


class Procession(Chain[T]):
    """A queue of linked nodes, numbered modulo 2^`bits` (1 to 64; None: the numbers only grow).

    A node is *held* until all tracked consumers (`shifter`) have passed it. Without consumers a
    value is dropped as soon as it is pushed. At most `limit` nodes are held, by default 2^bits - 1,
    which is also the highest limit; `push` raises `Full` beyond it.

    For one thread; `Throttle` is for several. Copies and pickles hold the same values with the same
    numbers, and the same consumers at the same places, but no listeners and no alarms. Raises
    `InvalidSetting`.
    """

    __slots__ = ()

    def __init__(self, *, bits: int | None = BITS, limit: int | None = None) -> None:
        bits, limit = native(bits), native(limit)
        if bits is not None and not (type(bits) is int and 1 <= bits <= 64):
            raise InvalidSetting(f"bits must be from 1 to 64, or None, not {bits!r}")
        most = sys.maxsize if bits is None else (1 << bits) - 1
        if limit is not None and not (type(limit) is int and 1 <= limit <= most):
            raise InvalidSetting(f"limit must be from 1 to {most}, not {limit!r}")
        self.bits = bits
        self.limit = most if limit is None else limit
        self._mask = -1 if bits is None else (1 << bits) - 1
        self._reset(0, ())

    def push(self, value: T) -> None:
        """Append a value. Raises `Ended`, and `Full` when `limit` nodes are held."""
        fresh = self._fresh
        fresh.append(value)
        if len(fresh) > self._unchecked:
            self._pushed(1)

    def extend(self, values: Iterable[T]) -> None:
        """Append all values, or none if there is not room for all. Raises as `push`."""
        batch = values if isinstance(values, (list, tuple)) else list(values)
        fresh = self._fresh
        fresh.extend(batch)
        if len(fresh) > self._unchecked:
            self._pushed(len(batch))

    def end(self) -> None:
        """End the stream: `push` raises `Ended`; the values that are held can still be shifted."""
        self._ended = True
        self._wake()
        self._update_fast_paths()

    @property
    def ended(self) -> bool:
        """Whether `end` was called."""
        return self._ended

    def __len__(self) -> int:
        """How many nodes are held."""
        return ((self._head.sequence - self._tail.sequence) & self._mask) + len(self._fresh)

    @property
    def peak(self) -> int:
        """The most nodes that were ever held."""
        return max(self._peak, len(self))

    def distance(self, start: Node[T], end: Node[T]) -> int:
        """How many nodes `end` comes after `start`, modulo 2^bits."""
        return (end.sequence - start.sequence) & self._mask

    def __iter__(self) -> Iterator[Node[T]]:
        return self.walk()

    def walk(self, node: Node[T] | None = None) -> Walk[T]:
        """An iterator over the nodes from `node` on, by default from the first that is held."""
        self._expose()
        return Walk(self, self._tail if node is None else node)

    def shifter(self) -> Shifter[T]:
        """A new consumer. It gets the values pushed from now on."""
        self._link()
        return self._track(Shifter(self), self._head)

    def listen(self, listener: Listener[T]) -> None:
        """Notify `listener` of each node pushed from now on, and later when that node is
        shifted."""
        self._expose()
        self._link()
        self._subscriptions.append(Subscription(listener, len(self)))
        self._update_fast_paths()

    def silence(self, listener: Listener[T]) -> None:
        """Remove a listener. Does nothing if it does not listen."""
        self._subscriptions = [
            subscription
            for subscription in self._subscriptions
            if subscription.listener is not listener
        ]
        self._update_fast_paths()

    def alarm(self, share: float, ring: Callable[[int, int], None]) -> None:
        """Call `ring(held, limit)` after the push with which this share of `limit` (above 0, below
        1, rounded up to whole nodes) is held, and again each time after fewer nodes were held.
        Raises `InvalidSetting`.
        """
        share = native(share)
        if type(share) not in (int, float) or not 0 < share < 1:
            raise InvalidSetting(f"share must be above 0 and below 1, not {share!r}")
        self._alarms.append(Alarm(ceil(share * self.limit), ring))
        self._update_fast_paths()

    def __copy__(self) -> Procession[T]:
        raise TypeError(
            "a queue cannot be copied without its consumers: use copy.deepcopy, which copies both"
        )

    def __reduce__(self) -> tuple[Any, ...]:
        # A flat list of values: pickling linked nodes would recurse once per node.
        self._count_taken()
        values: list[T] = []
        places: list[tuple[Cursor[T], int]] = []
        node, first = self._tail, self._tail.sequence
        for shifter in self._shifters:
            assert shifter._at is not None
            places.append((shifter, (shifter._at.sequence - first) & self._mask))
        while node._next is not None:
            values.append(node.value)
            node = node._next
        values += self._fresh
        state = (self.bits, self.limit, first, values, places, self._peak, self._ended)
        return _blank, (type(self),), state

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        bits, limit, first, values, places, peak, ended = state
        Procession.__init__(self, bits=bits, limit=limit)
        self._reset(first, values)
        self._peak, self._ended = peak, ended
        self._link()
        node, at = self._tail, 0
        for shifter, place in sorted(places, key=lambda pair: pair[1]):
            while at < place:
                assert node._next is not None
                node, at = node._next, at + 1
            shifter._taken = 0
            self._track(shifter, node)
        self._update_fast_paths()


def _blank(kind: type[Procession[Any]]) -> Procession[Any]:
    return kind.__new__(kind)
