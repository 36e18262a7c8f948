"""The linked nodes of a queue: each is held until all tracked consumers have passed it."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from paxos_ray.procession.errors import Ended, Full
from paxos_ray.procession.listener import Listener
from paxos_ray.procession.node import Node
from paxos_ray.procession.waiting import Future, new_future, wake

NOTHING: Final[deque[Any]] = deque(maxlen=0)


@dataclass(slots=True, eq=False)
class Alarm:
    """Calls `ring(held, limit)` when `at` nodes are held, and rearms once fewer are held."""

    at: int
    ring: Callable[[int, int], None]
    armed: bool = True


@dataclass(slots=True, eq=False)
class Subscription[T]:
    """A listener and the number of held nodes that predate it.

    The listener is not notified when those nodes are shifted.
    """

    listener: Listener[T]
    to_skip: int


class Cursor[T]:
    """A consumer's position in the chain; `Shifter` adds its methods."""

    __slots__ = ("_at", "_ready", "_taken")

    def __init__(self) -> None:
        self._at: Node[T] | None = None  # the node of its next value; None once destroyed
        self._ready: deque[T] = NOTHING  # the chain's `_fresh` while it may take values from there
        self._taken = 0  # values taken from `_fresh` but not yet counted in the open node's number


class Chain[T]:
    """The nodes, consumers, listeners and alarms of a `Procession`.

    A pushed value starts out in `_fresh`. It is turned into a node (`_link`) when a listener, an
    iterator or one of several consumers could reach it. A sole consumer takes values directly from
    `_fresh`, which makes the queue as fast as a `deque`.

    `push` only appends as long as `_fresh` has at most `_unchecked` values, and `shift` only calls
    `popleft` as long as the consumer's `_ready` is `_fresh`. `_update_fast_paths` recomputes both
    whenever the listeners, alarms, limit or waiting consumers change.
    """

    __slots__ = (
        *("__weakref__", "_alarms", "_ended", "_exposed", "_fired", "_fresh", "_head", "_mask"),
        *("_peak", "_shifters", "_subscriptions", "_tail", "_threshold", "_unchecked", "_waiters"),
        *("bits", "limit"),
    )

    bits: int | None
    limit: int
    _mask: int

    def _reset(self, sequence: int, values: Iterable[T]) -> None:
        self._fresh: deque[T] = deque(values)
        self._head: Node[T] = Node(sequence)  # the open node
        self._tail: Node[T] = self._head  # the first node that is not shifted
        self._shifters: list[Cursor[T]] = []
        self._subscriptions: list[Subscription[T]] = []
        self._alarms: list[Alarm] = []
        self._fired = False  # whether any alarm is disarmed
        self._threshold = self.limit + 1  # held count that rings an alarm or rejects a push
        self._peak = 0  # the peak number of held nodes as of the last shift
        self._exposed = False  # whether callers have nodes, from which all later ones are reachable
        self._ended = False
        self._waiters: list[Future] = []
        self._unchecked = -1

    def _pushed(self, count: int) -> None:
        """Run the slow path of a push, after `count` values were appended to `_fresh`.

        The values are removed if the push is rejected.
        """
        if self._ended:
            self._undo_push(count)
            raise Ended("the stream has ended: nothing can be pushed")
        first = self._head
        if not self._shifters:
            if self._exposed:
                self._link()
                self._notify_pushed(first)
            self._shift_all()
            return
        held = ((first.sequence - self._tail.sequence) & self._mask) + len(self._fresh)
        ringing: tuple[Alarm, ...] = ()
        if held >= self._threshold:
            if held > self.limit:
                self._undo_push(count)
                raise Full(
                    f"the queue holds {held - count} nodes, its limit is {self.limit}", self.limit
                )
            ringing = tuple(alarm for alarm in self._alarms if alarm.armed and held >= alarm.at)
            for alarm in ringing:
                alarm.armed = False
        if self._waiters:
            self._wake()
        if self._subscriptions:
            self._link()
        if ringing or not self._subscriptions:
            self._update_fast_paths()
        self._notify_pushed(first)
        for alarm in ringing:
            alarm.ring(held, self.limit)

    def _undo_push(self, count: int) -> None:
        for _ in range(count):
            self._fresh.pop()

    def _wait(self) -> Future:
        """Return a future that completes on a push, end of stream, or consumer destruction."""
        future = new_future()
        self._waiters.append(future)
        self._update_fast_paths()
        return future

    def _stop_waiting(self, future: Future) -> None:
        if future in self._waiters:
            self._waiters.remove(future)
        self._update_fast_paths()

    def _wake(self) -> None:
        """Wake all waiting consumers."""
        waiters, self._waiters = self._waiters, []
        for future in waiters:
            wake(future)

    def _notify_pushed(self, node: Node[T]) -> None:
        """Notify the listeners of every pushed node, starting at `node`."""
        subscriptions, head = self._subscriptions, self._head
        if subscriptions:
            while node is not head:
                for subscription in subscriptions:
                    subscription.listener.pushed(node)
                assert node._next is not None
                node = node._next

    def _link(self) -> None:
        """Turn all fresh values into nodes."""
        fresh, node, mask = self._fresh, self._head, self._mask
        if self._shifters:
            first = self._shifters[0]
            if first._taken:
                self._count_taken()
            if fresh:
                first._ready = NOTHING  # the nodes made here come before later fresh values
        if self._unchecked >= 0:
            self._unchecked -= len(fresh)
        sequence = node.sequence
        while fresh:
            sequence = (sequence + 1) & mask
            following: Node[T] = Node(sequence)
            node.value = fresh.popleft()
            node._next = following
            node = following
        self._head = node

    def _count_taken(self) -> None:
        """Add the values that a lone consumer took from `_fresh` to the open node's number."""
        if self._shifters:
            first = self._shifters[0]
            self._head.sequence = (self._head.sequence + first._taken) & self._mask
            first._taken = 0

    def _expose(self) -> None:
        """Turn every value into a node immediately from now on, as callers can access nodes."""
        if not self._exposed:
            self._exposed = True
            self._link()
            self._update_fast_paths()

    def _update_fast_paths(self) -> None:
        """Recompute the fast paths of `push` and `shift` (see the class docstring)."""
        shifters, fresh = self._shifters, self._fresh
        for shifter in shifters:
            shifter._ready = NOTHING
        if self._alarms:
            armed = [alarm.at for alarm in self._alarms if alarm.armed]
            self._threshold = min([self.limit + 1, *armed])
            self._fired = len(armed) < len(self._alarms)
        if self._ended or self._subscriptions or not shifters or self._waiters:
            self._unchecked = -1
        else:
            held = ((self._head.sequence - self._tail.sequence) & self._mask) + len(fresh)
            self._unchecked = self._threshold - 1 - (held - len(fresh))
        if len(shifters) == 1 and not self._exposed and shifters[0]._at is self._head:
            # The first shift after a new peak takes the slow path, which notes the peak.
            if len(fresh) <= self._peak and not self._fired:
                self._unchecked = min(self._unchecked, self._peak)
                shifters[0]._ready = fresh

    def _track[P: Cursor[Any]](self, shifter: P, node: Node[T]) -> P:
        """Add a consumer positioned at `node`."""
        self._count_taken()
        shifter._at = node
        node._consumers += 1
        self._shifters.append(shifter)
        self._update_fast_paths()
        return shifter

    def _untrack(self, shifter: Cursor[T], node: Node[T]) -> None:
        """Remove a consumer that was positioned at `node`."""
        self._count_taken()
        self._note_peak()
        self._shifters.remove(shifter)
        self._wake()
        node._consumers -= 1
        if not self._shifters:
            self._shift_all()
        elif node is self._tail:
            self._advance()
        self._update_fast_paths()

    def _take(self, shifter: Cursor[T]) -> T:
        """Shift a fresh value for a lone consumer, on the slow path."""
        self._note_peak()
        shifter._taken += 1
        value = self._fresh.popleft()
        if self._fired:
            self._rearm()
        self._update_fast_paths()
        return value

    def _advance(self) -> None:
        """Shift the nodes at the tail that all consumers have passed."""
        if self._shifters:
            self._note_peak()
        tail, subscriptions = self._tail, self._subscriptions
        following = tail._next
        while following is not None and not tail._consumers:
            self._tail = following
            tail.shifted = True
            for subscription in subscriptions:
                if subscription.to_skip:
                    subscription.to_skip -= 1
                else:
                    subscription.listener.shifted(tail)
            tail = self._tail
            following = tail._next
        if self._fired:
            self._rearm()

    def _shift_all(self) -> None:
        """Shift everything, as there are no consumers."""
        if self._exposed:
            self._link()
        self._advance()
        if self._fresh:
            self._head.sequence = (self._head.sequence + len(self._fresh)) & self._mask
            self._fresh.clear()
            if self._fired:
                self._rearm()

    def _note_peak(self) -> None:
        """Update the peak. Must be called before a node is shifted."""
        held = ((self._head.sequence - self._tail.sequence) & self._mask) + len(self._fresh)
        if held > self._peak:
            self._peak = held

    def _rearm(self) -> None:
        """Rearm fired alarms once the number of held nodes drops below their threshold."""
        held = ((self._head.sequence - self._tail.sequence) & self._mask) + len(self._fresh)
        rearmed = [alarm for alarm in self._alarms if not alarm.armed and held < alarm.at]
        for alarm in rearmed:
            alarm.armed = True
        if rearmed:
            self._update_fast_paths()
