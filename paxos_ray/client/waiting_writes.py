"""Sends the writes of a step again that a full island has refused: rule "steps wait for room".

A refused write has changed nothing. But writes to one object or actor must keep their order, so
each of these has a queue. While a write waits there, later ones wait behind it, and then all are
sent one at a time. A later write may have been under way already, and be accepted. The refused one
cannot be applied before it any more, so it fails.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from paxos_ray import real_time
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response
from paxos_ray.machines.errors import IslandFull, TurnCancelled, island_full
from paxos_ray.machines.operations import REGISTRY, Operation, kind_in_name, without_key
from paxos_ray.retry import Backoff

CHECK_INTERVAL_S: Final = 0.05
"""How often a step that waits looks whether there is room, or it is cancelled."""

_BACKOFF_S: Final = (0.1, 2.0)
_ORDERED_KINDS: Final = None, "map", "list", "set", "sequence", "actors"
_OVERTAKEN: Final = "It could not wait for room, since a later call of its step was applied first"


@dataclass(slots=True, eq=False)
class _Write:
    """A write of a step. While it `is_postponed`, it is not under way, but has its weight in the
    `flow_control`."""

    response: Response[Any]
    send: Callable[[], None]
    flow_control: FlowControl
    is_query: bool
    is_postponed: bool = False


@dataclass(slots=True, eq=False)
class _Queue:
    """The unanswered `writes` to one target, and the number of `postponed` ones. The first of
    these is not sent before it is `due`."""

    writes: dict[_Write, None] = field(default_factory=dict)
    postponed: int = 0
    due: float = 0.0
    backoff: Backoff | None = None  # None while new writes are sent at once

    @property
    def first(self) -> _Write:
        return next(iter(self.writes))


class WaitingWrites:
    """The unanswered writes of one attempt, for any thread. `is_full` says whether it knows that
    sending is futile. They wait until `is_over` says so; without that, only while somebody awaits
    one of them."""

    def __init__(
        self, is_full: Callable[[], bool] = bool, is_over: Callable[[], bool] | None = None
    ) -> None:
        self._is_full = is_full
        self._is_over = is_over
        self._lock = threading.RLock()  # the callbacks of a response may write
        self._queues: dict[Hashable, _Queue] = {}

    @property
    def may_be_waiting(self) -> bool:
        """Whether a write waits for room, or is likely to be refused."""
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
        """Call `send` now, or after the earlier writes to this target; and again after each
        refusal. A query of an actor keeps its place among the writes."""
        write = _Write(response, send, flow_control, is_query)
        response.intercept = partial(self._on_answer, target, write)
        with self._lock:
            queue = self._queues.setdefault(target, _Queue())
            if queue.writes and self._is_full():  # room might come between their answers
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
            shared_loop().call_soon_threadsafe(self._check, target, queue, context=Context())
        return queue.backoff

    def _check(self, target: Hashable, queue: _Queue) -> None:
        """In the event loop, until the queue is empty."""
        given_up = []
        with self._lock:
            if not queue.writes:
                return
            if queue.postponed < len(queue.writes):
                pass  # answers are to come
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
    """The target of an operation in the log. Locks and the consumers of a queue wait behind
    nothing: they may be the ones that make room."""
    name, method, arguments = without_key(operation)
    if (name, method) == (REGISTRY, "messages.post"):
        return "messages", arguments[0]
    is_ordered = kind_in_name(method) in _ORDERED_KINDS or method.startswith("queue.offer")
    return name if is_ordered else object()


def _remove(queue: _Queue, write: _Write) -> None:
    del queue.writes[write]
    queue.postponed -= write.is_postponed
    write.response.intercept = None


def _send_first(queue: _Queue) -> None:
    """Send the first write of a queue, unless a write is under way."""
    if queue.postponed == len(queue.writes):
        write = queue.first
        write.is_postponed = False
        queue.postponed -= 1
        write.send()


def _fail(write: _Write, error: Exception) -> None:
    write.flow_control.leave(write.response.weight, 1)
    write.response.set_error(error)
