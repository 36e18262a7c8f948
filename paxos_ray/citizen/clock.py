"""A citizen's timeout clock and the wall clock in the replicated state."""

import os
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager
from hashlib import sha256

from paxos_ray.core import Legislator
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import SEED_BYTES, encode_clock
from paxos_ray.system import machine_ids, real_time

BEAT_MS = 100
"""How often a thread checks whether the citizen can receive calls."""

BUSY_AFTER_MS = 300
"""The citizen counts as busy if the check was blocked for longer than this."""

MAX_DRIFT_MS = 50
"""The wall clock in the log is corrected when it differs from the leader's by more than this."""

_ID_BYTES = 8


class TimeoutClock:
    """A monotonic millisecond clock that excludes time during which a citizen was busy.

    `lock` is the citizen's lock. The citizen receives no calls while a thread holds it.

    The Legislator considers a citizen lost after a period of silence. However, a citizen that was
    busy with a long operation could not have received anything, and the coordinator may know that
    another citizen is alive but busy. This clock skips such periods. Log time is derived from it,
    so log time then runs slightly slow and leases last slightly longer.
    """

    def __init__(self, lock: AbstractContextManager[None]) -> None:
        self.citizen_lock = lock
        self._lock = threading.Lock()
        self._latest = self._read_at = self._excluded_until = _ms()
        self._excluded_ms = 0
        self._is_started = False
        self.stands_still: Callable[[], bool] | None = None
        """While this returns True, the clock does not advance, and neither does log time."""

    def start(self) -> None:
        """Start the thread that detects long operations."""
        self._is_started = True
        with self._lock:
            self._read_at = _ms()
        threading.Thread(target=_beat, args=(weakref.ref(self),), name="clock", daemon=True).start()

    def stop(self) -> None:
        """Stop the thread that detects long operations."""
        self._is_started = False

    @property
    def is_started(self) -> bool:
        """Whether the clock is detecting long operations."""
        return self._is_started

    def now(self) -> int:
        """Return the time since an arbitrary origin. The caller must hold the citizen's lock."""
        with self._lock:
            self._read_at = ms = self._exclude_own_work()
            if self.stands_still is not None and self.stands_still():
                return self._latest
            if ms - self._excluded_ms > self._latest:
                self._latest = ms - self._excluded_ms
            return self._latest

    @property
    def latest(self) -> int:
        """The last result of `now`, which is called at least every `BEAT_MS`. Needs no lock."""
        return self._latest

    def exclude(self, past_ms: int) -> None:
        """Exclude the last `past_ms` milliseconds.

        Used when another citizen was busy and this one may be waiting for it.
        """
        with self._lock:
            ms = self._exclude_own_work()
            self._exclude(ms - past_ms, ms)

    def busy_ms(self) -> int:
        """Return how long one operation has held the citizen's lock, or 0 if not unusually long."""
        return max(0, _ms() - self._read_at - BEAT_MS) if self._is_started else 0

    def _exclude_own_work(self) -> int:
        """Exclude this citizen's own long operation, if any, and return the current time.

        Call this before any other exclusion, because exclusions must be in chronological order.
        """
        ms = _ms()
        if self._is_started and ms - self._read_at > BUSY_AFTER_MS:
            self._exclude(self._read_at + BEAT_MS, ms)
        return ms

    def _exclude(self, since: int, until: int) -> None:
        """Exclude the time from `since` to `until`, skipping any part already excluded."""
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
    """Keeps the replicated wall clock, `context().now`, close to the leader's.

    While the citizen leads, this writes one `SetClock` entry per government, and another whenever
    log time drifts from the citizen's wall clock.
    """

    def __init__(self, legislator: Legislator, clock: TimeoutClock, republic: str) -> None:
        self._legislator = legislator
        self._clock = clock
        self._republic = republic
        self._government = 0  # the government in which the last entry was queued
        self._offset_ms = 0
        machine = (sha256(os.fsencode(id)).digest()[:_ID_BYTES] for id in machine_ids())
        self._source = os.urandom(_ID_BYTES), *machine
        self._source_is_logged = False

    def correct(self, now: int, level: int) -> bool:
        """Queue a clock correction if needed and return whether one was queued.

        `now` is the time of the current Legislator call. The caller must hold the citizen's lock.
        """
        government = self._legislator.government
        log_time = self._legislator.log_time(self._clock.now())  # read together with the wall clock
        if government is None or log_time is None:
            return False
        offset_ms = time.time_ns() // 1_000_000 - log_time
        drift_ms = abs(offset_ms - self._offset_ms)
        if government.number == self._government and drift_ms <= MAX_DRIFT_MS:
            if self._source_is_logged or level < Feature.RECORDED_RESTARTS:
                return False
        source = self._source if level >= Feature.RECORDED_RESTARTS else ()
        body = encode_clock(offset_ms, os.urandom(SEED_BYTES), source)
        if self._legislator.enqueue(now, self._republic, body).ticket is None:
            return False
        self._government, self._offset_ms = government.number, offset_ms
        self._source_is_logged = bool(source)
        return True
