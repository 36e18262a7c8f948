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
        self._idle: list[threading.Lock] = []  # each is held while its thread waits for it
        self._lead: threading.Lock | None = None
        self._lead_began = 0.0
        self._watching = self._is_computing = self._is_closed = False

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
        since = time.monotonic(), time.process_time()
        delay_s = COMPUTING_S / 4 if self._is_computing else WAITING_S
        asyncio.get_running_loop().call_later(delay_s, self._check, *since)

    def _check(self, since: float, used_before: float) -> None:
        now = time.monotonic()
        with self._lock:
            self._watching = False
            self._is_computing = time.process_time() - used_before > (now - since) / 2
            if now - self._lead_began >= (COMPUTING_S if self._is_computing else WAITING_S):
                more = 1 if self._is_computing else 1 + (self._threads - len(self._idle)) // 4
                for _ in range(min(more, self._turns.startable)):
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
        turns = self._turns
        turn = None
        outcome = None
        time_s = 0.0
        while True:
            with self._lock:
                if has_run := turn is not None:
                    turns.finish(turn, outcome, time_s)
                if self._is_closed:
                    return
                self._lead = self._lead or own
                turns.now = began = time.monotonic()  # a method may have held up the event loop
                turn = turns.next() if self._lead is own or not self._is_computing else None
                if turn is None:
                    self._idle.append(own)
                if self._lead is own:
                    self._lead = None if turn is None else own
                    self._lead_began = began
            if has_run:
                self._changed()
            outcome = None if turn is None else self._run(turn)
            time_s = time.monotonic() - began
            if turn is None and not own.acquire(timeout=IDLE_S):
                with self._lock:
                    if own in self._idle:
                        self._idle.remove(own)
                        self._threads -= 1
                        return
                own.acquire()  # it was woken just now
