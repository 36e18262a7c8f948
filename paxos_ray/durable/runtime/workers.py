"""The threads that run a host's turns, and the steps of its workflows.

One thread, the *lead*, runs turn after turn, since handing each to another thread would take longer
than most methods. If it is stuck in a turn while others are ready, another thread becomes the lead.
So a slow method delays only its own actor. Former leads go on while the process has time to spare:
that is the case when methods wait, but not when they compute.

Steps have a lead of their own. When it runs out of steps, it goes on with the turns that record
their outcomes, unless turns have a lead already.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from typing import Any, Final, Generic, Protocol, TypeVar

T = TypeVar("T")
R = TypeVar("R")
R_contra = TypeVar("R_contra", contravariant=True)

WAITING_S: Final = 0.001
COMPUTING_S: Final = 0.02
"""How long a method may hold up others if it waits, and if it computes."""

IDLE_S: Final = 30.0
"""An unused thread ends after this time."""


class _Work(Protocol[T, R_contra]):
    """See `Turns` and `StepQueue`."""

    now: float

    @property
    def startable(self) -> int: ...
    def next(self) -> T | None: ...
    def finish(self, turn: T, outcome: R_contra, time_s: float, /) -> None: ...


@dataclass(slots=True, eq=False)
class Lane(Generic[T, R]):
    """One kind of `work`, and the function to `run` it. This many `threads` run it now."""

    work: _Work[T, R]
    run: Callable[[T], R]
    lead: _Worker | None = None
    lead_began: float = 0.0
    threads: int = 0


class _Worker:
    """A thread, and the `lane` for which it works. It waits for `woken` while it is idle."""

    __slots__ = ("lane", "woken")

    def __init__(self, lane: Lane[Any, Any]) -> None:
        self.lane = lane
        self.woken = threading.Lock()
        self.woken.acquire()


class Workers:
    """Runs `turns` and `steps`, and calls `changed` soon after one has finished or may have begun,
    which must lead to a call of `wake`. `lock` guards the lanes and this object. The methods are
    called in one event loop, with the lock held."""

    def __init__(
        self,
        turns: Lane[Any, Any],
        steps: Lane[Any, Any],
        lock: AbstractContextManager[Any],
        changed: Callable[[], None],
    ) -> None:
        self._turns = turns
        self._lanes = turns, steps
        self._lock = lock
        self._changed = changed
        self._idle: list[_Worker] = []
        self._watching = False  # whether a `_check` is scheduled
        self._is_computing = False  # whether the process was busy for most of the last watch
        self._is_closed = False

    def wake(self) -> None:
        """Have the turns and steps that are ready run."""
        for lane in self._lanes:
            waiting = lane.work.startable
            if waiting and lane.lead is None:
                self._start_lead(lane)
                waiting -= 1
            if waiting and not self._watching:
                self._watch()

    def close(self) -> None:
        """End all threads, each after its present turn."""
        self._is_closed = True
        while self._idle:
            self._idle.pop().woken.release()

    def _watch(self) -> None:
        self._watching = True
        since = time.monotonic()
        cpu_before_s = time.process_time()
        delay_s = COMPUTING_S / 4 if self._is_computing else WAITING_S
        asyncio.get_running_loop().call_later(delay_s, self._check, since, cpu_before_s)

    def _check(self, since: float, cpu_before_s: float) -> None:
        """Let other threads run the waiting turns if a lead is stuck in its turn."""
        now = time.monotonic()
        with self._lock:
            self._watching = False
            cpu_s = time.process_time() - cpu_before_s
            self._is_computing = cpu_s > (now - since) / 2
            limit_s = COMPUTING_S if self._is_computing else WAITING_S
            for lane in self._lanes:
                if now - lane.lead_began >= limit_s:
                    more_threads = 1 if self._is_computing else 1 + lane.threads // 4
                    for _ in range(min(more_threads, lane.work.startable)):
                        self._start_lead(lane)
        self._changed()

    def _start_lead(self, lane: Lane[Any, Any]) -> None:
        lane.lead_began = time.monotonic()
        # Steps leave turns a thread, since they may wait for turns while the system has no more.
        reserved = 0 if lane is self._turns or self._turns.threads else 1
        if len(self._idle) > reserved:
            lane.lead = self._idle.pop()
            lane.lead.lane = lane
            lane.lead.woken.release()
        elif not self._is_closed:
            worker = _Worker(lane)
            with suppress(RuntimeError):  # the system has no more threads now
                threading.Thread(
                    target=self._work, args=(worker,), name="paxos_ray turn", daemon=True
                ).start()
                lane.lead = worker

    def _work(self, worker: _Worker) -> None:
        """The body of a thread. It takes the lock once to finish a turn and to begin the next."""
        turn = None
        outcome = None
        began = 0.0
        while True:
            now = time.monotonic()
            must_report = turn is not None
            with self._lock:
                lane = worker.lane
                if turn is not None:
                    lane.threads -= 1
                    lane.work.finish(turn, outcome, now - began)
                if self._is_closed:
                    return
                began = time.monotonic()
                turn = self._next(worker, began)
                if turn is not None:
                    must_report &= not self._watching  # else `_check` does, once for many turns
                elif lane is not self._turns and self._turns.lead is None:
                    lane = worker.lane = self._turns
                    turn = self._next(worker, began)
                    must_report &= turn is None  # else the end of that turn does
                if turn is None:
                    self._idle.append(worker)
            if must_report:
                self._changed()
            if turn is not None:
                outcome = lane.run(turn)
                continue
            outcome = None  # an idle thread must not keep it in memory
            is_woken = worker.woken.acquire(timeout=IDLE_S)
            if not is_woken:
                with self._lock:
                    if worker in self._idle:
                        self._idle.remove(worker)
                        return
                worker.woken.acquire()  # it was woken between the timeout and the lock

    def _next(self, worker: _Worker, now: float) -> Any:
        """The next turn or step in the lane of this thread, or None."""
        lane = worker.lane
        lane.work.now = now  # a method may have held up the event loop
        is_lead = lane.lead is None or lane.lead is worker
        # A former lead goes on only while the process has time to spare.
        turn = lane.work.next() if is_lead or not self._is_computing else None
        if is_lead:
            lane.lead = None if turn is None else worker
            lane.lead_began = now
        if turn is not None:
            lane.threads += 1
        return turn
