"""The clock for a citizen's timeouts. It does not count time in which a citizen was busy.

The Legislator considers a citizen lost that has not been heard of for some time. But a citizen that
was busy with a long piece of work could not receive anything itself. And the coordinator may know
that another citizen is alive, but busy. Such times do not count here. Log time is derived from this
clock, so it is a little slow then, and leases last a little longer.
"""

from __future__ import annotations

import threading
import time
import weakref
from contextlib import AbstractContextManager

BEAT_MS = 100
"""How often a thread checks whether the citizen can receive calls."""

LATE_MS = 300
"""If the check was impossible for longer than this, the citizen was busy."""


class TimeoutClock:
    """A clock in milliseconds that never goes back. `lock` is the citizen's: while a thread holds
    it, the citizen receives no calls."""

    def __init__(self, lock: AbstractContextManager[None]) -> None:
        self._own = threading.Lock()
        self._last = self._heard = self._counted = _ms()
        self._excused = 0
        self._began = False
        self.lock = lock

    def begin(self) -> None:
        """Start the thread that detects long pieces of work."""
        self._began = True
        with self._own:
            self._heard = _ms()
        threading.Thread(target=_beat, args=(weakref.ref(self),), name="clock", daemon=True).start()

    def now(self) -> int:
        """The time since an arbitrary moment. The caller must hold the lock."""
        with self._own:
            self._heard = ms = self._heed()
            if ms - self._excused > self._last:
                self._last = ms - self._excused
            return self._last

    def excuse(self, past_ms: int) -> None:
        """Do not count the last `past_ms` milliseconds: another citizen was busy, and this one may
        be waiting for it."""
        with self._own:
            ms = self._heed()
            self._excuse(ms - past_ms, ms)

    def busy_ms(self) -> int:
        """How long the citizen has been busy with one piece of work."""
        return max(0, _ms() - self._heard - BEAT_MS) if self._began else 0

    def _heed(self) -> int:
        """Exclude a long piece of work of this citizen. This comes before any other exclusion,
        since they must be in order. Returns the present time."""
        ms = _ms()
        if self._began and ms - self._heard > LATE_MS:
            self._excuse(self._heard + BEAT_MS, ms)
        return ms

    def _excuse(self, since: int, until: int) -> None:
        """Do not count the time from `since` to `until`, without the part that is excluded
        already."""
        self._excused += max(0, until - max(since, self._counted))
        self._counted = max(self._counted, until)


def _beat(known: weakref.ref[TimeoutClock]) -> None:
    while (clock := known()) is not None:
        with clock.lock:
            clock.now()
        del clock
        time.sleep(BEAT_MS / 1000)


def _ms() -> int:
    return time.monotonic_ns() // 1_000_000
