"""The parts of a rate limiter: its quotas, its pauses and the receipts of its grants.

A receipt lets a rate limiter settle a grant without storing anything about it. The caller keeps the
receipt, so a program that never settles pays nothing. The limiter only has to remember which grants
*were* settled. Receipts are part of `Feature.SEVERAL_QUOTAS`.
"""

from collections.abc import Callable
from enum import Enum, auto
from itertools import islice
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, natural, session_of
from paxos_ray.machines.standard.rate_arguments import ALL_KEYS
from paxos_ray.machines.standard.rate_clock import row_ms
from paxos_ray.machines.values.argument_kinds import ArgumentKind
from paxos_ray.machines.values.paged_snapshot import Fields, load_rows

_TICKETS_PER_ROW: Final = 1_024
_MAX_SETTLED_ROWS: Final = 1_024


class Usage(NamedTuple):
    """One key's total amounts. `counted` includes everything that is offered, claimed or used."""

    counted: int = 0
    waiting: int = 0


_IDLE: Final = Usage()


class Quota:
    """One quota of a rate limiter: the amounts that count toward its rate, for each key.

    At most `rate` for each key in any window of `period_ms`. All times are a `RateClock`'s.

    Only tickets above `after_ticket` can be refunded. For the others, the quota did not exist, or
    its period was shorter and may be over.
    """

    __slots__ = ("after_ticket", "by_time", "period_ms", "rate", "usage", "uses")

    def __init__(self, rate: int, period_ms: int, after_ticket: int = 0) -> None:
        self.rate = rate
        self.period_ms = period_ms
        self.after_ticket = after_ticket
        self.uses: Pages[tuple[str, int], Fields] = Pages()  # `(amount,)` by key and time
        # The rest are indexes, which snapshots omit.
        self.usage: Pages[str, Usage] = Pages()
        self.by_time: Pages[tuple[int, str], None] = Pages()  # the keys of `uses`, reversed

    @property
    def lifetime_ms(self) -> int:
        """How long a use counts. Stamps are rounded down, hence the extra millisecond."""
        return self.period_ms + 1

    def usage_of(self, key: str) -> Usage:
        """Return a key's totals."""
        usage: Usage = self.usage.get(key, _IDLE)
        return usage

    def free(self, key: str) -> int:
        """Return how much of a key's rate is neither used nor reserved."""
        return max(0, self.rate - self.usage_of(key).counted)

    def count(self, key: str, counted: int = 0, waiting: int = 0) -> None:
        """Add to a key's totals. An idle key takes no space."""
        before = self.usage.get(key, _IDLE)
        usage = Usage(before.counted + counted, before.waiting + waiting)
        if any(usage):
            self.usage[key] = usage
        else:
            self.usage.pop(key, None)

    def use(self, key: str, amount: int, now_ms: int) -> None:
        """Count an amount for one period, merging the uses just before it into the same row."""
        start_ms = now_ms - now_ms % row_ms(self.period_ms)
        for (_, time_ms), _ in list(self.uses.items((key, start_ms), (key, maxsize))):
            amount += self._remove_use(key, time_ms)
        self._add_use(key, now_ms, amount)

    def refund(self, key: str, amount: int, claimed_ms: int, now_ms: int) -> None:
        """Return part of a use that began at `claimed_ms` or later, unless it may have expired.

        Rows do not list their grants, so this takes the amount from the earliest rows that can
        contain the use. If those contain other uses instead, they expire no later than this one,
        whose own row then counts for them.
        """
        if now_ms >= claimed_ms + self.lifetime_ms:
            return
        for (_, time_ms), (used,) in list(self.uses.items((key, claimed_ms), (key, maxsize))):
            self._remove_use(key, time_ms)
            if used > amount:
                self._add_use(key, time_ms, used - amount)
            amount -= used
            if amount <= 0:
                return

    def delay_ms(self, key: str, amount: int, now_ms: int, pause_ms: int) -> int:
        """Return how long a new request must wait at least, if nothing is granted for a while."""
        usage = self.usage_of(key)
        if not usage.waiting + amount:
            return pause_ms
        # Each unit of the rate serves one unit of the wait queue per period.
        periods, unit = divmod(usage.waiting + amount - 1, self.rate)
        excess = usage.counted + unit + 1 - self.rate
        delay_ms = 0
        for (_, time_ms), (used,) in self.uses.items((key, 0), (key, maxsize)):
            if excess <= 0:
                break
            excess -= used
            delay_ms = max(0, time_ms + self.lifetime_ms - now_ms)
        if excess > 0:  # the rest has not been reported yet
            delay_ms = self.lifetime_ms
        return max(delay_ms, pause_ms) + periods * self.lifetime_ms

    def due(self) -> int | None:
        """Return the time at which the oldest use stops counting, or None."""
        return self.by_time.first()[0][0] + self.lifetime_ms if self.by_time else None

    def expire(self, now_ms: int, serve: Callable[[str], None]) -> None:
        """Remove the uses that are older than the period, and call `serve` with each one's key."""
        end = now_ms - self.lifetime_ms + 1, ""
        for (time_ms, key), _ in list(islice(self.by_time.items(None, end), MAX_ENDED_PER_ENTRY)):
            self._remove_use(key, time_ms)
            serve(key)

    def load(self, uses: Any) -> None:
        """Add the `uses` from a snapshot. A malformed snapshot may raise any exception."""
        for (key, time_ms), (amount,) in load_rows(uses, 1).items():
            assert type(key) is str
            self._add_use(key, natural(time_ms), natural(amount))

    def _add_use(self, key: str, time_ms: int, amount: int) -> None:
        self.uses[key, time_ms] = (amount,)
        self.by_time[time_ms, key] = None
        self.count(key, counted=amount)

    def _remove_use(self, key: str, time_ms: int) -> int:
        amount: int = self.uses.pop((key, time_ms))[0]
        del self.by_time[time_ms, key]
        self.count(key, counted=-amount)
        return amount


class Pauses:
    """A rate limiter's pauses. Part of `Feature.SEVERAL_QUOTAS`.

    When each paused key resumes, on a `RateClock`. `ALL_KEYS` stands for the whole limiter.
    """

    __slots__ = ("by_time", "ends")

    def __init__(self) -> None:
        # `(clock time, wall-clock time or None)` by key. The latter is only for display.
        self.ends: Pages[str, Fields] = Pages()
        self.by_time: Pages[tuple[int, str], None] = Pages()

    def end_ms(self, key: str) -> int:
        """Return the time at which a key's requests can be served again, or 0 if they can now."""
        if not self.ends:
            return 0
        end_ms: int = max(self.ends.get(each, (0,))[0] for each in (key, ALL_KEYS))
        return end_ms

    def extend(self, key: str, end_ms: int, wall_ms: int | None) -> None:
        """Pause a key until this time, unless it is already paused for longer."""
        if key not in self.ends or self.ends[key][0] < end_ms:
            self.remove(key)
            self.ends[key] = end_ms, wall_ms
            self.by_time[end_ms, key] = None

    def remove(self, key: str) -> bool:
        """End a key's pause, and return whether it had one."""
        if (end := self.ends.pop(key, None)) is not None:
            del self.by_time[end[0], key]
        return end is not None

    def due(self) -> int | None:
        """Return the time at which the next pause ends, or None."""
        return self.by_time.first()[0][0] if self.by_time else None

    def take_ended(self, now_ms: int) -> list[str]:
        """Remove pauses that have ended, and return their keys."""
        ended = islice(self.by_time.items(None, (now_ms + 1, "")), MAX_ENDED_PER_ENTRY)
        keys = [key for (_, key), _ in ended]
        for key in keys:
            self.remove(key)
        return keys

    def load(self, ends: Any) -> None:
        """Add the `ends` from a snapshot. A malformed snapshot may raise any exception."""
        for key, (end_ms, wall_ms) in load_rows(ends, 2).items():
            assert type(key) is str and (wall_ms is None or type(wall_ms) is int)
            self.extend(key, natural(end_ms), wall_ms)


class Receipt(NamedTuple):
    """A claimed grant. Users store receipts in pickled grants, as plain tuples.

    Attributes:
        amounts: The `(quota, amount)` pairs that were granted.
        position: The log position of the claim.
        claimed_ms: The `RateClock` time of the claim. The grant's period began no earlier.
    """

    ticket: int
    key: str
    amounts: tuple[tuple[str, int], ...]
    position: tuple[int, int]
    claimed_ms: int


def _is_receipt(value: Any) -> bool:
    if not _has_types(value, int, str, tuple, tuple, int):
        return False
    ticket, _, amounts, position, claimed_ms = value
    if not (_has_types(position, int, int) and all(_has_types(pair, str, int) for pair in amounts)):
        return False
    return all(number >= 0 for number in (ticket, claimed_ms, *position, *dict(amounts).values()))


def _has_types(value: Any, *types: type) -> bool:
    return type(value) is tuple and tuple(map(type, value)) == types


RECEIPT: Final = ArgumentKind("a grant's receipt", _is_receipt, depth=3)


class Settlement(Enum):
    """Whether a grant was settled before. That is `UNKNOWN` after over a million later tickets."""

    FIRST = auto()
    REPEATED = auto()
    UNKNOWN = auto()


class Settled:
    """Remembers which grants were settled, with one bit for each ticket in a bounded space."""

    __slots__ = ("_floor", "_rows")

    def __init__(self) -> None:
        self._rows: dict[tuple[int, int], int] = {}  # bits, by the log's epoch and row number
        self._floor: tuple[int, int] | None = None  # the highest row that was dropped

    def __bool__(self) -> bool:
        return bool(self._rows)

    def add(self, epoch: int, ticket: int) -> Settlement:
        """Record a settlement, and return whether there was an earlier one."""
        number, bit = divmod(ticket, _TICKETS_PER_ROW)
        row = epoch, number
        if self._floor is not None and row <= self._floor:
            return Settlement.UNKNOWN
        bits = self._rows.get(row, 0)
        self._rows[row] = bits | 1 << bit
        if len(self._rows) > _MAX_SETTLED_ROWS:
            self._floor = min(self._rows)
            del self._rows[self._floor]
        return Settlement.REPEATED if bits >> bit & 1 else Settlement.FIRST

    def snapshot(self) -> Any:
        """Return the highest row that was dropped, and the others."""
        return self._floor, dict(self._rows)

    def load(self, snapshot: Any) -> None:
        """Populate a new object. A malformed snapshot may raise any exception."""
        floor, rows = snapshot
        self._floor = None if floor is None else session_of(floor)
        self._rows = {session_of(row): natural(bits) for row, bits in rows.items()}
