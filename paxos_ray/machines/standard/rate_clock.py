"""The clock for rate limits: log time plus the island's downtime.

Log time does not advance while an island is down. Afterward, the leader moves the log's wall clock
forward by the downtime, and this clock skips ahead to match. The wall clock itself is unsuitable
because it can go backward and differs between leaders.
"""

from typing import Final, NamedTuple

MIN_PERIOD_S: Final = 0.001
MAX_PERIOD_S: Final = 366 * 86_400

_ROWS_PER_PERIOD: Final = 50  # part of `Feature.WALL_CLOCK_RATES`

_SKEW_MS: Final = 60_000
"""The allowed clock skew between leaders. Part of `Feature.WALL_CLOCK_RATES`."""

_DRIFT_MS: Final = 50
"""How far the log's wall clock can lag behind its leader's. Part of `Feature.RECORDED_RESTARTS`."""

_SETBACK_LIFETIME_MS: Final = 86_400_000
"""How long the wall clock must stay set back before it is considered correct.

Without this limit, a clock that was once a year ahead would hide all later downtime. Part of
`Feature.WALL_CLOCK_RATES`.
"""


class ClockJump(NamedTuple):
    """A change of the log's wall clock at `stamp`, backward if `ms` is negative.

    If both readings come from the same machine, skew plays no part. A jump between two of its
    processes is a restart.
    """

    ms: int
    stamp: int
    is_same_machine: bool = False
    is_same_process: bool = False


class RateClock(NamedTuple):
    """A monotonic clock that runs `skipped_ms` ahead of log time.

    `setback_ms` is how far the wall clock has been set back, most recently at `setback_stamp`. A
    forward jump that only makes up for this setback does not count as downtime.
    """

    skipped_ms: int = 0
    setback_ms: int = 0
    setback_stamp: int = 0

    def time_at(self, stamp: int) -> int:
        """Return the clock's time at a log stamp."""
        return stamp + self.skipped_ms

    def stamp_at(self, time_ms: int) -> int:
        """Return the first stamp at which the clock has reached `time_ms`."""
        return max(time_ms - self.skipped_ms, 0)

    def after_jump(self, jump: ClockJump) -> RateClock:
        """Return the clock after a wall-clock jump."""
        jump_ms, stamp, is_same_machine, is_same_process = jump
        if abs(jump_ms) <= (_DRIFT_MS if is_same_machine else _SKEW_MS):
            return self
        allowance_ms = _DRIFT_MS if is_same_machine and not is_same_process else _SKEW_MS
        setback_ms = self.setback_ms if stamp < self.setback_stamp + _SETBACK_LIFETIME_MS else 0
        gain_ms = jump_ms - setback_ms
        return RateClock(
            skipped_ms=self.skipped_ms + max(gain_ms - allowance_ms, 0),
            setback_ms=max(-gain_ms, 0),
            setback_stamp=stamp if jump_ms < 0 else self.setback_stamp,
        )


def row_ms(period_ms: int) -> int:
    """Return the length of the interval whose starts or grants share a row."""
    return (period_ms + _ROWS_PER_PERIOD - 1) // _ROWS_PER_PERIOD
