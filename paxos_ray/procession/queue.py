"""A queue of numbered values that any number of consumers read at their own pace."""

import sys
from collections.abc import Callable, Iterable, Iterator
from math import ceil
from typing import Any

from paxos_ray.procession.chain import Alarm, Chain, Cursor, Subscription
from paxos_ray.procession.errors import InvalidSetting
from paxos_ray.procession.listener import Listener
from paxos_ray.procession.native import native
from paxos_ray.procession.node import Node
from paxos_ray.procession.shifter import Shifter
from paxos_ray.procession.walk import Walk

BITS = 32


class Procession[T](Chain[T]):
    """A queue of linked, numbered nodes with any number of consumers.

    A node is *held* until all tracked consumers (see `shifter`) have passed it. If there are no
    consumers, a value is dropped as soon as it is pushed.

    This class is not thread-safe. Use `Throttle` for multiple threads.

    Args:
        bits: The width of sequence numbers, from 1 to 64. Numbers wrap around modulo 2^bits, or
            grow without bound if this is None. Defaults to 32.
        limit: The maximum number of held nodes, beyond which `push` raises `Full`. Defaults to the
            highest allowed value: 2^bits - 1, or `sys.maxsize` if `bits` is None.

    Raises:
        InvalidSetting: `bits` or `limit` has the wrong type or is out of range.

    Example:
        ```python
        from paxos_ray.procession import Procession

        queue = Procession()
        consumer = queue.shifter()
        queue.extend([10, 20])
        print(consumer.shift())  # 10
        print(len(queue))  # 1
        ```

    #### Copying and pickling

    Deep copies and pickles preserve the values, their numbers, and the consumers and their
    positions. They do not include listeners or alarms.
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
        """Append a value.

        Args:
            value: The value to append.

        Raises:
            Ended: The stream has ended.
            Full: The queue already holds `limit` nodes.
        """
        fresh = self._fresh
        fresh.append(value)
        if len(fresh) > self._unchecked:
            self._pushed(1)

    def extend(self, values: Iterable[T]) -> None:
        """Push all of the values, or none of them if they do not all fit.

        Args:
            values: The values to append, in order.

        Raises:
            Ended: The stream has ended.
            Full: The queue would hold more than `limit` nodes.
        """
        batch = values if isinstance(values, (list, tuple)) else list(values)
        fresh = self._fresh
        fresh.extend(batch)
        if len(fresh) > self._unchecked:
            self._pushed(len(batch))

    def end(self) -> None:
        """End the stream.

        Afterward, `push` raises `Ended`. Held values can still be shifted.
        """
        self._ended = True
        self._wake()
        self._update_fast_paths()

    @property
    def ended(self) -> bool:
        """Whether `end` was called."""
        return self._ended

    def __len__(self) -> int:
        """Return the number of held nodes."""
        return ((self._head.sequence - self._tail.sequence) & self._mask) + len(self._fresh)

    @property
    def peak(self) -> int:
        """The largest number of nodes ever held at one time."""
        return max(self._peak, len(self))

    def distance(self, start: Node[T], end: Node[T]) -> int:
        """Return how many nodes `end` comes after `start`, modulo 2^bits.

        Args:
            start: The node to count from.
            end: The node to count to.
        """
        return (end.sequence - start.sequence) & self._mask

    def __iter__(self) -> Iterator[Node[T]]:
        return self.walk()

    def walk(self, node: Node[T] | None = None) -> Walk[T]:
        """Return an untracked iterator over the queue's nodes.

        Args:
            node: The node to start at. Defaults to the first held node.
        """
        self._expose()
        return Walk(self, self._tail if node is None else node)

    def shifter(self) -> Shifter[T]:
        """Create a consumer that receives the values pushed from now on."""
        self._link()
        return self._track(Shifter(self), self._head)

    def listen(self, listener: Listener[T]) -> None:
        """Add a listener.

        Args:
            listener: Notified of each node pushed from now on, and again when that node is shifted.
        """
        self._expose()
        self._link()
        self._subscriptions.append(Subscription(listener, len(self)))
        self._update_fast_paths()

    def silence(self, listener: Listener[T]) -> None:
        """Remove a listener, if it is registered.

        Args:
            listener: The listener to remove.
        """
        self._subscriptions = [
            subscription
            for subscription in self._subscriptions
            if subscription.listener is not listener
        ]
        self._update_fast_paths()

    def alarm(self, share: float, ring: Callable[[int, int], None]) -> None:
        """Register a callback for when the queue fills to a fraction of `limit`.

        The callback runs after the push that reaches the threshold. It is rearmed whenever the
        number of held nodes drops below the threshold.

        Args:
            share: The threshold as a fraction of `limit`, strictly between 0 and 1. The threshold
                is rounded up to a whole number of nodes.
            ring: The callback, called as `ring(held, limit)`.

        Raises:
            InvalidSetting: `share` is not a number strictly between 0 and 1.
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
