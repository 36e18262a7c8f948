"""The clocks of a citizen: one for its timeouts, and the wall clock in the replicated state."""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager

from paxos_ray import real_time
from paxos_ray.core import Legislator
from paxos_ray.machines.operations import SEED_BYTES, encode_clock

BEAT_MS = 100
"""How often a thread checks whether the citizen can receive calls."""

BUSY_AFTER_MS = 300
"""If the check was impossible for longer than this, the citizen was busy."""

MAX_DRIFT_MS = 50
"""The wall clock in the log is corrected when it differs from the leader's by more than this."""


class TimeoutClock:
    """A clock in milliseconds that never goes back, and leaves out time in which a citizen was
    busy. `lock` is the citizen's: while a thread holds it, the citizen receives no calls.

    The Legislator considers a citizen lost that has been silent for some time. But a citizen that
    was busy with a long piece of work could not receive anything itself. And the coordinator may
    know that another citizen is alive, but busy. Such times do not count here. Log time is derived
    from this clock, so it is a little slow then, and leases last a little longer."""

    def __init__(self, lock: AbstractContextManager[None]) -> None:
        self.citizen_lock = lock
        self._lock = threading.Lock()
        self._latest = self._read_at = self._excluded_until = _ms()
        self._excluded_ms = 0
        self._is_started = False
        self.stands_still: Callable[[], bool] | None = None
        """If this returns True, no time passes, and so no log time."""

    def start(self) -> None:
        """Start the thread that detects long pieces of work."""
        self._is_started = True
        with self._lock:
            self._read_at = _ms()
        threading.Thread(target=_beat, args=(weakref.ref(self),), name="clock", daemon=True).start()

    def stop(self) -> None:
        """End that thread."""
        self._is_started = False

    @property
    def is_started(self) -> bool:
        """Whether the clock detects long pieces of work."""
        return self._is_started

    def now(self) -> int:
        """The time since an arbitrary moment. The caller must hold the citizen's lock."""
        with self._lock:
            self._read_at = ms = self._exclude_own_work()
            if self.stands_still is not None and self.stands_still():
                return self._latest
            if ms - self._excluded_ms > self._latest:
                self._latest = ms - self._excluded_ms
            return self._latest

    def exclude(self, past_ms: int) -> None:
        """Do not count the last `past_ms` milliseconds: another citizen was busy, and this one may
        be waiting for it."""
        with self._lock:
            ms = self._exclude_own_work()
            self._exclude(ms - past_ms, ms)

    def busy_ms(self) -> int:
        """How long one piece of work has held the citizen's lock; 0 if that is normal."""
        return max(0, _ms() - self._read_at - BEAT_MS) if self._is_started else 0

    def _exclude_own_work(self) -> int:
        """Exclude a long piece of work of this citizen. This comes before any other exclusion,
        since they must be in order. Returns the present time."""
        ms = _ms()
        if self._is_started and ms - self._read_at > BUSY_AFTER_MS:
            self._exclude(self._read_at + BEAT_MS, ms)
        return ms

    def _exclude(self, since: int, until: int) -> None:
        """Do not count the time from `since` to `until`, without the part that is excluded
        already."""
        self._excluded_ms += max(0, until - max(since, self._excluded_until))
        self._excluded_until = max(self._excluded_until, until)


def _beat(reference: weakref.ref[TimeoutClock]) -> None:
    while (clock := reference()) is not None and clock.is_started:
        with clock.citizen_lock:
            clock.now()
        del clock
        time.sleep(BEAT_MS / 1000)


def _ms() -> int:
    return int(real_time.monotonic() * 1000)


class WallClock:
    """Keeps the wall clock of the replicated state, `context().now`, close to the leader's. Writes
    the `SetClock` entries of a citizen while it leads: one in each government, and another whenever
    log time has drifted from its wall clock."""

    def __init__(self, legislator: Legislator, clock: TimeoutClock, republic: str) -> None:
        self._legislator = legislator
        self._clock = clock
        self._republic = republic
        self._government = 0  # in which the last entry was queued
        self._offset_ms = 0

    def correct(self, now: int) -> bool:
        """Queue an entry if one is needed, and return whether it was. `now` is the time of the
        present call to the Legislator. The caller must hold the citizen's lock."""
        government = self._legislator.government
        log_time = self._legislator.log_time(self._clock.now())  # read together with the wall clock
        if government is None or log_time is None:
            return False
        offset_ms = time.time_ns() // 1_000_000 - log_time
        drift_ms = abs(offset_ms - self._offset_ms)
        if government.number == self._government and drift_ms <= MAX_DRIFT_MS:
            return False
        body = encode_clock(offset_ms, os.urandom(SEED_BYTES))
        if self._legislator.enqueue(now, self._republic, body).ticket is None:
            return False
        self._government, self._offset_ms = government.number, offset_ms
        return True
