"""Retries a step's writes that a full island rejected. See the rule "steps wait for room".

A rejected write has no effect. However, writes to the same object or actor must stay in order, so
each target has a queue. While one write is waiting, later writes queue up behind it, and they are
then sent one at a time. A later write that was already in flight may be accepted. The rejected
write can then no longer be applied before it, so the rejected write fails.
"""

import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from paxos_ray.client.event_loop import call_soon, shared_loop
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response
from paxos_ray.machines.errors import IslandFull, TurnCancelled, island_full
from paxos_ray.machines.operations import REGISTRY, Operation, kind_in_name, without_key
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.roles import Action
from paxos_ray.retry import Backoff
from paxos_ray.system import real_time

CHECK_INTERVAL_S: Final = 0.05
"""How often a waiting step checks for free space or cancellation."""

_BACKOFF_S: Final = (0.1, 2.0)
_OVERTAKEN: Final = "It could not wait for room, since a later call of its step was applied first"


@dataclass(slots=True, eq=False)
class _Write:
    """A write made by a step.

    While `is_postponed` is true, the write is not in flight but still counts against
    `flow_control`.
    """

    response: Response[Any]
    send: Callable[[], None]
    flow_control: FlowControl
    is_query: bool
    is_postponed: bool = False


@dataclass(slots=True, eq=False)
class _Queue:
    """The pending writes to one target.

    `postponed` counts the postponed writes, the first of which is not sent before the time `due`.
    """

    writes: dict[_Write, None] = field(default_factory=dict)
    postponed: int = 0
    due: float = 0.0
    backoff: Backoff | None = None  # None while new writes are sent immediately

    @property
    def first(self) -> _Write:
        return next(iter(self.writes))


class WaitingWrites:
    """The pending writes of one step attempt. Thread-safe.

    Args:
        is_full: Returns whether sending is known to be futile.
        is_over: Returns whether the writes should stop waiting. If omitted, they wait only while a
            caller is awaiting one of them.
    """

    def __init__(
        self, is_full: Callable[[], bool] = bool, is_over: Callable[[], bool] | None = None
    ) -> None:
        self._is_full = is_full
        self._is_over = is_over
        self._lock = threading.RLock()  # reentrant: a response's callbacks may write
        self._queues: dict[Hashable, _Queue] = {}

    @property
    def may_be_waiting(self) -> bool:
        """Whether a write is waiting for space or is likely to be rejected."""
        queues = self._queues.copy().values()
        return any(queue.backoff or self._is_full() for queue in queues)

    def add(
        self,
        target: Hashable,
        response: Response[Any],
        send: Callable[[], None],
        flow_control: FlowControl,
        is_query: bool = False,
    ) -> None:
        """Call `send` now or after earlier writes to `target`, and again after each rejection.

        An actor query keeps its place among the writes.
        """
        write = _Write(response, send, flow_control, is_query)
        response.intercept = partial(self._on_answer, target, write)
        with self._lock:
            queue = self._queues.setdefault(target, _Queue())
            if queue.writes and self._is_full():  # space could free up between their responses
                self._begin_waiting(target, queue)
            queue.writes[write] = None
            if queue.backoff is None:
                send()
            else:
                write.is_postponed = True
                queue.postponed += 1

    def _on_answer(self, target: Hashable, write: _Write, error: Exception | None) -> bool:
        """See `Response.intercept`."""
        with self._lock:
            queue = self._queues[target]
            is_early = write.is_query and queue.first.is_postponed
            if is_early or isinstance(error, IslandFull):
                self._postpone(target, queue, write)
                return True
            overtaken = []
            while error is None and not write.is_query and queue.first is not write:
                overtaken.append(queue.first)
                _remove(queue, queue.first)
            _remove(queue, write)
            if not queue.writes:
                del self._queues[target]
            elif queue.backoff is not None:
                queue.backoff.reset()
                _send_first(queue)
        for each in overtaken:
            if each.is_postponed and each.is_query:
                each.send()
            elif each.is_postponed:
                _fail(each, island_full(_OVERTAKEN))
        return False

    def _postpone(self, target: Hashable, queue: _Queue, write: _Write) -> None:
        write.is_postponed = True
        write.flow_control.force(write.response.weight)
        queue.postponed += 1
        backoff = self._begin_waiting(target, queue)
        if write is queue.first:
            queue.due = real_time.monotonic() + backoff.next_s()

    def _begin_waiting(self, target: Hashable, queue: _Queue) -> Backoff:
        if queue.backoff is None:
            queue.backoff = Backoff(*_BACKOFF_S)
            call_soon(self._check, target, queue)
        return queue.backoff

    def _check(self, target: Hashable, queue: _Queue) -> None:
        """Retry or fail postponed writes. Repeats on the event loop until the queue is empty."""
        given_up = []
        with self._lock:
            if not queue.writes:
                return
            if queue.postponed < len(queue.writes):
                pass  # some writes are still in flight
            elif self._must_give_up(queue):
                given_up = list(queue.writes)
                for write in given_up:
                    _remove(queue, write)
                del self._queues[target]
            elif real_time.monotonic() >= queue.due and not self._is_full():
                _send_first(queue)
        for write in given_up:
            why = "the call was not applied: its step has ended or was cancelled on a full island"
            _fail(write, island_full() if self._is_over is None else TurnCancelled(why))
        shared_loop().call_later(CHECK_INTERVAL_S, self._check, target, queue)

    def _must_give_up(self, queue: _Queue) -> bool:
        if self._is_over is None:
            return not any(write.response.is_awaited for write in queue.writes)
        return self._is_over()


def target_of(operation: Operation) -> Hashable:
    """Return the key of the queue that a log operation belongs to.

    Lock operations and queue consumers never wait behind other writes, because they may be what
    frees up space.
    """
    name, method, arguments = without_key(operation)
    if (name, method) == (REGISTRY, "messages.post"):
        return "messages", arguments[0]
    is_ordered = (
        kind_in_name(method) == "actors" or declaration_of(method).role.action is Action.WRITE
    )
    return name if is_ordered else object()


def _remove(queue: _Queue, write: _Write) -> None:
    del queue.writes[write]
    queue.postponed -= write.is_postponed
    write.response.intercept = None


def _send_first(queue: _Queue) -> None:
    """Send a queue's first write, unless a write is already in flight."""
    if queue.postponed == len(queue.writes):
        write = queue.first
        write.is_postponed = False
        queue.postponed -= 1
        write.send()


def _fail(write: _Write, error: Exception) -> None:
    write.flow_control.leave(write.response.weight, 1)
    write.response.set_error(error)
