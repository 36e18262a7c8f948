"""Data types for cron timers. See `turns.cron_timers` for the rules."""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple, Self

PARKED_MS: Final = 1 << 50
"""The nominal period of cron timers.

After a timer fires, this period parks it in the far future until it receives its next time. It also
makes cron timers count as periodic for the limits on dead messages and failed runs.
"""

MAX_SKIPPED: Final = 20
"""How many skipped times a schedule remembers. It is part of `Feature.MISSED_SCHEDULES`."""

_TIME_BYTES: Final = 6

TimerName = tuple[str, int]
"""An actor key and a timer ID. Delayed messages have negative IDs."""

_MARK_IN_ID: Final = re.compile(r"[0-9a-f]*-at([0-9]{1,14})-[0-9]+-[0-9]+")
_REPLACEMENT_IN_ID: Final = re.compile(r"[0-9a-f]*-after([0-9]+)-for([0-9]+)-[0-9]+-[0-9]+")


class StoredCron(NamedTuple):
    """The `packed` expression and zone of a timer."""

    packed: bytes


class TimerHistory(NamedTuple):
    """The history of a repeating wall-clock timer. See `turns.cron_timers`."""

    reading_ms: int = 0
    """The clock reading used to compute the timer's next time."""
    is_planned: bool = False
    """Whether the timer has a next time based on `reading_ms`."""
    fired_ms: int = 0
    """The time of a schedule's last firing, or of a fixed period's first. 0 if there was none."""
    skipped: bytes = b""
    """The latest times that a schedule skipped, from `pack_times`."""
    reached_ms: int = 0
    """How far the timer had fired or skipped before the clock was set back, or 0."""


def pack_times(times_ms: Iterable[int]) -> bytes:
    """Serialize wall-clock times."""
    return b"".join(time_ms.to_bytes(_TIME_BYTES) for time_ms in times_ms)


def unpack_times(packed: bytes) -> list[int]:
    """Deserialize the output of `pack_times`. Accepts arbitrary bytes."""
    starts = range(0, len(packed), _TIME_BYTES)
    return [int.from_bytes(packed[start : start + _TIME_BYTES]) for start in starts]


class Question(NamedTuple):
    """Asks for a packed `cron`'s first occurrence after the wall-clock time `after_ms`."""

    after_ms: int
    cron: bytes

    def pack(self) -> bytes:
        """Serialize the question as a message payload."""
        return b"%d %b" % self

    @classmethod
    def unpack(cls, payload: bytes) -> Self:
        """Deserialize the output of `pack`."""
        after_ms, _, cron = payload.partition(b" ")
        return cls(int(after_ms), cron)


class Replacement(NamedTuple):
    """Marks the last `Question` of a schedule that was replaced by the timer `successor_id`.

    None of its times after `after_ms` has fired. The mark is part of the message ID, because hosts
    on earlier releases must be able to parse the payload.
    """

    after_ms: int
    successor_id: int

    @property
    def mark(self) -> str:
        """The part of a message ID that encodes the replacement."""
        return f"-after{self.after_ms}-for{self.successor_id}"

    @classmethod
    def in_id(cls, group_id: str, id: str) -> Self | None:
        """Return the replacement encoded in a question's ID, if any."""
        found = _REPLACEMENT_IN_ID.fullmatch(id, len(group_id))
        return None if found is None else cls(*map(int, found.groups()))


def mark_for(due_ms: int) -> str:
    """Return the part of a message ID that encodes its scheduled time.

    The ID is preserved when the message is retried or revived, and becomes the ID of the run it
    starts.
    """
    return f"-at{due_ms}"


def scheduled_ms(group_id: str, id: str) -> int | None:
    """Return the scheduled time encoded in a message or run ID, if any."""
    found = _MARK_IN_ID.fullmatch(id, len(group_id)) if id.startswith(group_id) else None
    return None if found is None else int(found[1])
