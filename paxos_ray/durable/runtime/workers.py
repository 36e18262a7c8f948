"""The threads that run a host's turns. The steps of workflows have others of the same kind.

One thread, the *lead*, runs turn after turn, since handing each to another thread would take longer
than most methods. If it is stuck in a turn while others are ready, another thread becomes the lead.
So a slow method delays only its own actor. Former leads go on while the process has time to spare:
that is the case when methods wait, but not when they compute.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any, Final, Protocol, TypeVar

T = TypeVar("T")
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


class Workers:
    """Runs the `turns` with `run`, and calls `changed` when one has finished or may have begun,
    which must lead to a call of `wake`. `lock` guards `turns` and this object. The methods are
    called in one event loop, with the lock held."""

    def __init__(
        self,
        turns: _Work[T, R_contra],
        lock: AbstractContextManager[Any],
        run: Callable[[T], R_contra],
        changed: Callable[[], None],
    ) -> None:
        self._turns: _Work[Any, Any] = turns
        self._run: Callable[[Any], Any] = run
        self._lock = lock
        self._changed = changed
        self._threads = 0
        # A thread is known by a lock of its own. It waits for that while it is idle.
        self._idle: list[threading.Lock] = []
        self._lead: threading.Lock | None = None
        self._lead_began = 0.0
        self._watching = False  # whether a `_check` is scheduled
        self._is_computing = False  # whether the process was busy for most of the last watch
        self._is_closed = False

    def wake(self) -> None:
        """Have the turns that are ready run."""
        waiting = self._turns.startable
        if waiting and self._lead is None:
            self._start_lead()
            waiting -= 1
        if waiting and not self._watching:
            self._watch()

    def close(self) -> None:
        """End all threads, each after its present turn."""
        self._is_closed = True
        while self._idle:
            self._idle.pop().release()

    def _watch(self) -> None:
        self._watching = True
        since = time.monotonic()
        cpu_before_s = time.process_time()
        delay_s = COMPUTING_S / 4 if self._is_computing else WAITING_S
        asyncio.get_running_loop().call_later(delay_s, self._check, since, cpu_before_s)

    def _check(self, since: float, cpu_before_s: float) -> None:
        """Let other threads run the waiting turns if the lead is stuck in its turn."""
        now = time.monotonic()
        with self._lock:
            self._watching = False
            cpu_s = time.process_time() - cpu_before_s
            self._is_computing = cpu_s > (now - since) / 2
            if self._is_computing:
                limit_s = COMPUTING_S
                more_threads = 1
            else:
                limit_s = WAITING_S
                busy_threads = self._threads - len(self._idle)
                more_threads = 1 + busy_threads // 4
            if now - self._lead_began >= limit_s:
                for _ in range(min(more_threads, self._turns.startable)):
                    self._start_lead()
        self._changed()

    def _start_lead(self) -> None:
        self._lead_began = time.monotonic()
        if self._idle:
            self._lead = self._idle.pop()
            self._lead.release()
        elif not self._is_closed:
            own = threading.Lock()
            own.acquire()
            with suppress(RuntimeError):  # the system has no more threads now
                threading.Thread(
                    target=self._work, args=(own,), name="paxos_ray turn", daemon=True
                ).start()
                self._lead = own
                self._threads += 1

    def _work(self, own: threading.Lock) -> None:
        """The body of a thread. It takes the lock once to finish a turn and to begin the next."""
        turns = self._turns
        turn = None
        outcome = None
        time_s = 0.0
        while True:
            has_run = turn is not None
            with self._lock:
                if has_run:
                    turns.finish(turn, outcome, time_s)
                if self._is_closed:
                    return
                if self._lead is None:
                    self._lead = own
                began = time.monotonic()
                turns.now = began  # a method may have held up the event loop
                # A former lead goes on only while the process has time to spare.
                may_go_on = self._lead is own or not self._is_computing
                turn = turns.next() if may_go_on else None
                if turn is None:
                    self._idle.append(own)
                if self._lead is own:
                    self._lead_began = began
                    if turn is None:
                        self._lead = None
            if has_run:
                self._changed()
            if turn is not None:
                outcome = self._run(turn)
                time_s = time.monotonic() - began
                continue
            outcome = None  # an idle thread must not keep it in memory
            is_woken = own.acquire(timeout=IDLE_S)
            if not is_woken:
                with self._lock:
                    if own in self._idle:
                        self._idle.remove(own)
                        self._threads -= 1
                        return
                own.acquire()  # it was woken between the timeout and the lock
