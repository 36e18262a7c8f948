"""The time by which rates count: log time, plus the time for which the island was down.

Log time stands still while an island is down. Afterwards, the leader sets the log's wall clock
forward by that much, and this clock skips the same time. The wall clock itself would not do: it can
go back, and it differs between leaders.
"""

from __future__ import annotations

from typing import Final, NamedTuple

_SKEW_MS: Final = 60_000
"""The clocks of two leaders may differ by this much. It is part of `Feature.WALL_CLOCK_RATES`."""

_SETBACK_LIFETIME_MS: Final = 86_400_000
"""A wall clock that has stayed back for this long is taken to be right. Otherwise one that was once
a year ahead would hide all later downtime. It is part of `Feature.WALL_CLOCK_RATES`."""


class RateClock(NamedTuple):
    """A clock that is `skipped_ms` ahead of log time, and never goes back. The wall clock has gone
    back by `setback_ms`, last at `setback_stamp`. Making up for that is no downtime."""

    skipped_ms: int = 0
    setback_ms: int = 0
    setback_stamp: int = 0

    def time_at(self, stamp: int) -> int:
        """The clock's time at this stamp of the log."""
        return stamp + self.skipped_ms

    def stamp_at(self, time_ms: int) -> int:
        """The first stamp at which the clock has reached this time."""
        return max(time_ms - self.skipped_ms, 0)

    def after_jump(self, jump_ms: int, stamp: int) -> RateClock:
        """This clock after the wall clock was set forward, or back if `jump_ms` is negative."""
        if abs(jump_ms) <= _SKEW_MS:
            return self
        setback_ms = self.setback_ms if stamp < self.setback_stamp + _SETBACK_LIFETIME_MS else 0
        gain_ms = jump_ms - setback_ms
        return RateClock(
            skipped_ms=self.skipped_ms + max(gain_ms - _SKEW_MS, 0),
            setback_ms=max(-gain_ms, 0),
            setback_stamp=stamp if jump_ms < 0 else self.setback_stamp,
        )
