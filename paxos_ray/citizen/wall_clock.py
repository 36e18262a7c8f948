"""Keeps the wall clock of the replicated state, `context().now`, close to the leader's."""

from __future__ import annotations

import os
import time

from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.core import Legislator
from paxos_ray.machines.operations import SEED_BYTES, encode_clock

TOLERANCE_MS = 50
"""The clock in the log is corrected when it differs from the leader's by more than this."""


class WallClock:
    """Writes the `SetClock` entries of a citizen while it leads: one in each government, and
    another whenever log time has drifted from its wall clock."""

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
        if government.number == self._government and drift_ms <= TOLERANCE_MS:
            return False
        body = encode_clock(offset_ms, os.urandom(SEED_BYTES))
        if self._legislator.enqueue(now, self._republic, body).ticket is None:
            return False
        self._government, self._offset_ms = government.number, offset_ms
        return True
