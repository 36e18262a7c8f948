"""The data of timers that follow a cron expression. `turns.cron_timers` has their rules."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple, Self

PARKED_MS: Final = 1 << 50
"""The period of these timers. It puts one that has fired beyond every date until it gets its next
time. And so they count as periodic where dead messages and failed runs are limited."""

MAX_SKIPPED: Final = 20
"""How many skipped times a schedule remembers. It is part of `Feature.MISSED_SCHEDULES`."""

_TIME_BYTES: Final = 6

TimerName = tuple[str, int]
"""The key of an actor, and the id of one of its timers. Delayed messages have negative ids."""

_MARK_IN_ID: Final = re.compile(r"[0-9a-f]*-at([0-9]{1,14})-[0-9]+-[0-9]+")


class StoredCron(NamedTuple):
    """The `packed` expression and zone of a timer."""

    packed: bytes


class TimerHistory(NamedTuple):
    """The past of a timer that repeats by the wall clock: see `turns.timer_history`."""

    reading_ms: int = 0
    """The clock reading from which its next time is computed."""
    is_planned: bool = False
    """Whether it has a next time that is based on this reading."""
    fired_ms: int = 0
    """The time of a schedule's last firing, or of a fixed period's first. 0 if there was none."""
    skipped: bytes = b""
    """The latest times that a schedule skipped, from `pack_times`."""
    reached_ms: int = 0
    """The time up to which it had fired or skipped before the clock was set back, or 0."""


def pack_times(times_ms: Iterable[int]) -> bytes:
    """Serialize times of the wall clock."""
    return b"".join(time_ms.to_bytes(_TIME_BYTES) for time_ms in times_ms)


def unpack_times(packed: bytes) -> list[int]:
    """The inverse of `pack_times`. It accepts any bytes."""
    starts = range(0, len(packed), _TIME_BYTES)
    return [int.from_bytes(packed[start : start + _TIME_BYTES]) for start in starts]


class Question(NamedTuple):
    """Asks for the first time of a packed `cron` after `after_ms` of the wall clock."""

    after_ms: int
    cron: bytes

    def pack(self) -> bytes:
        """The payload of the question's message."""
        return b"%d %b" % self

    @classmethod
    def unpack(cls, payload: bytes) -> Self:
        """The inverse of `pack`."""
        after_ms, _, cron = payload.partition(b" ")
        return cls(int(after_ms), cron)


def mark_for(due_ms: int) -> str:
    """The part of a message's id that says for which time it was scheduled. The id stays when the
    message is tried again or revived, and becomes that of the run which it starts."""
    return f"-at{due_ms}"


def scheduled_ms(group_id: str, id: str) -> int | None:
    """The time for which the message or run with this id was scheduled, if it was."""
    found = _MARK_IN_ID.fullmatch(id, len(group_id)) if id.startswith(group_id) else None
    return None if found is None else int(found[1])
