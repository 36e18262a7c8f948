"""A tracked consumer of a queue: the queue holds all values that it has not shifted."""

from abc import ABC, abstractmethod
from typing import Self

from paxos_ray.procession.chain import NOTHING, Chain, Cursor
from paxos_ray.procession.errors import Destroyed, InvalidSetting, Shifted
from paxos_ray.procession.native import native
from paxos_ray.procession.node import EMPTY, END, Absent, Node


class Consumer[T](ABC):
    """A consumer that shifts each available value when iterated.

    When used as a context manager, the consumer is destroyed on exit.
    """

    __slots__ = ()

    @abstractmethod
    def shift(self) -> T | Absent:
        """Consume and return the next value, or return `EMPTY` or `END` if there is none."""

    @abstractmethod
    def destroy(self) -> None:
        """Stop holding values. Calling it again does nothing."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        value = self.shift()
        if isinstance(value, Absent):
            raise StopIteration
        return value

    def __aiter__(self) -> Self:
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.destroy()


class Shifter[T](Cursor[T], Consumer[T]):
    """A tracked consumer of a queue.

    Create one with `Procession.shifter`, `Shifter.shifter` or `Walk.promote`. The queue holds every
    value that the consumer has not shifted.

    A `for` loop shifts the available values. An `async for` loop also waits for new ones until the
    stream ends.

    Once `destroy` has been called, using `shift`, `peek`, `move`, `skip`, `shifter`, `sequence` or
    `lag` raises `Destroyed`.
    """

    __slots__ = ("__weakref__", "_queue")

    def __init__(self, queue: Chain[T]) -> None:
        super().__init__()
        self._queue = queue

    def shift(self) -> T | Absent:
        """Consume and return the next value.

        Returns:
            The next value. If there is none, `END` if the stream has ended and `EMPTY` otherwise.
        """
        ready = self._ready
        if ready:
            self._taken += 1
            return ready.popleft()
        return self._shift()

    def peek(self) -> T | Absent:
        """Return the next value without consuming it.

        Returns:
            The next value. If there is none, `END` if the stream has ended and `EMPTY` otherwise.
        """
        node = self._node()
        if node._next is not None:
            return node.value
        fresh = self._queue._fresh
        return fresh[0] if fresh else self._absent()

    def move(self, node: Node[T]) -> None:
        """Move forward or backward so that a node's value comes next.

        Args:
            node: The node to move to. It must belong to this queue, which is not checked.

        Raises:
            Shifted: All consumers have already passed the node.
            InvalidSetting: `node` is not a `Node`.
        """
        left = self._node()
        if type(node) is not Node:
            raise InvalidSetting(f"node must be a node of this queue, not {node!r}")
        if node.shifted:
            raise Shifted(f"node {node.sequence} is no longer held: all consumers passed it")
        self._at = node
        node._consumers += 1
        left._consumers -= 1
        if left is self._queue._tail:
            self._queue._advance()

    def skip(self, count: int) -> None:
        """Consume values without returning them.

        Args:
            count: The number of values to skip.

        Raises:
            InvalidSetting: `count` is not a non-negative integer, or fewer values are available.
                Nothing is skipped.
        """
        count = native(count)
        if type(count) is not int:
            raise InvalidSetting(f"count must be a whole number, not {count!r}")
        ready = self._ready
        if not 0 < count <= len(ready):
            if not 0 <= count <= self.lag:
                raise InvalidSetting(f"cannot skip {count} values: {self.lag} are left")
            while count and not self._ready:
                self._shift()
                count -= 1
            ready = self._ready
        self._taken += count
        for _ in range(count):
            ready.popleft()

    def shifter(self) -> Shifter[T]:
        """Create another consumer at the same position."""
        return self._queue._track(Shifter(self._queue), self._node())

    def destroy(self) -> None:
        """Stop holding values. Calling it again does nothing."""
        node, self._at = self._at, None
        if node is not None:
            self._queue._untrack(self, node)

    @property
    def destroyed(self) -> bool:
        """Whether `destroy` was called."""
        return self._at is None

    @property
    def sequence(self) -> int:
        """The number of the node whose value comes next."""
        return (self._node().sequence + self._taken) & self._queue._mask

    @property
    def lag(self) -> int:
        """How many values this consumer has not shifted yet."""
        queue, node = self._queue, self._node()
        return ((queue._head.sequence - node.sequence) & queue._mask) + len(queue._fresh)

    async def __anext__(self) -> T:
        """Wait for the next value.

        Iteration stops when the stream ends or the consumer is destroyed while waiting.
        """
        value = self.shift()
        while isinstance(value, Absent):
            if value is END:
                raise StopAsyncIteration
            future = self._queue._wait()
            try:
                await future
            finally:
                self._queue._stop_waiting(future)
            if self._at is None:
                raise StopAsyncIteration
            value = self.shift()
        return value

    def __copy__(self) -> Shifter[T]:
        return self.shifter()

    def __getstate__(self) -> tuple[Chain[T], bool]:
        # The position is part of the queue's state, so `Procession.__setstate__` restores it.
        return self._queue, self.destroyed

    def __setstate__(self, state: tuple[Chain[T], bool]) -> None:
        self._queue, destroyed = state
        if destroyed:
            self._at, self._ready, self._taken = None, NOTHING, 0

    def _node(self) -> Node[T]:
        if self._at is None:
            raise Destroyed("this consumer was destroyed: make a new one with `shifter`")
        return self._at

    def _absent(self) -> Absent:
        return END if self._queue._ended else EMPTY

    def _shift(self) -> T | Absent:
        """Shift on the slow path."""
        node, queue = self._at, self._queue
        if node is None:
            node = self._node()  # raises
        following = node._next
        if following is None:
            if not queue._fresh:
                return self._absent()
            if len(queue._shifters) == 1 and not queue._exposed:
                return queue._take(self)
            queue._link()
            following = node._next
            assert following is not None
        self._at = following
        following._consumers += 1
        node._consumers -= 1
        if node is queue._tail:
            queue._advance()
        return node.value
