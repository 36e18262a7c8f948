"""Polling for answers that are about to arrive.

An event loop with nothing to do sleeps, and so does its core. On a virtual machine, waking that
core takes longer than the work for a message, and the work then runs with cold caches. So a process
that waits for an answer keeps its loop running for a moment, as long as that has been worth it.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from math import inf

VARIABLE = "PAXOS_RAY_POLLING"
"""A process never polls if this variable is 0 in its environment."""

LIMIT_S = 0.0015
"""How long to poll for one answer, in seconds."""

LEAST_LOOKS = 12
"""If the answer comes after fewer rounds of the loop, the core had other work, and would not have
slept."""

MOST_PAUSE_S = 0.15
"""The longest pause between two attempts, if polling keeps being useless, in seconds."""

_LEAST_PAUSE_S = 0.001
_GROWTH = 4  # of the pause after a useless attempt; a useful one halves it


class Polling:
    """Keeps an event loop awake while `waits` returns true, for at most `LIMIT_S`.

    That is useless on a slow network, on a busy machine, and when calls overlap without an end. It
    only takes time from other work then, so it pauses for longer and longer. `clock` returns
    seconds; the loop's own clock may count whole milliseconds."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        waits: Callable[[], object],
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._loop = loop
        self._waits = waits
        self._clock = clock
        self._pause_s = 0.0
        # When the next attempt may begin: never while there is one, or if it is switched off.
        self._next = inf if os.environ.get(VARIABLE) == "0" else -inf

    def begin(self) -> None:
        """A call was sent. Only for the thread of the event loop."""
        now = self._clock()
        if now >= self._next:
            self._next = inf
            self._loop.call_soon(self._look, now + LIMIT_S, 0)

    def _look(self, until: float, looks: int) -> None:
        now = self._clock()
        late = now > until  # also with an answer: this process may have lost its core
        if not late and self._waits():
            os.sched_yield()  # the process that answers may need this core
            self._loop.call_soon(self._look, until, looks + 1)
        elif late or looks < LEAST_LOOKS:
            self._pause_s = min(MOST_PAUSE_S, max(_LEAST_PAUSE_S, _GROWTH * self._pause_s))
            self._next = now + self._pause_s
        else:
            self._pause_s /= 2
            self._next = now
