"""Host-side handling of cron expressions and time zones. The store's side is `cron_timers`.

Decides which missed times of a schedule still run.

A schedule has at most one firing in progress, so catching up needs no queue. After each firing,
`plan_next` picks the next time, which may be in the past. A firing can also become outdated while
it waits for a host or for its actor, so `is_outdated` checks it again just before it runs.
"""

import re
from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import islice, takewhile
from typing import Final, NamedTuple, Self
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from paxos_ray.machines.actors.schema.cron_rows import MAX_SKIPPED
from paxos_ray.machines.values.checks import integer, text
from paxos_ray.wire.errors import InvalidArgument

MAX_EXPRESSION_LENGTH: Final = 500
"""Enough to list every value of every field."""

MAX_CATCH_UP: Final = 1_000

_DAY_MS: Final = 86_400_000
_SEARCHED_YEARS: Final = 50  # as in CronSim
_LONGEST_STEPS: Final = (60, 24, 31, 12, 7)
_UNTIL_SUNDAY: Final = re.compile(r"(MON|TUE|WED|THU|FRI|SAT|[1-6])-SUN", re.IGNORECASE)
_FIELDS: Final = "minute, hour, day of the month, month and day of the week, as in '30 2 * * *'"

MAX_LATENESS_MS: Final = 60_000
"""With `catch_up=0`, a firing that is this late is skipped."""


class Cron(NamedTuple):
    """A five-field cron `expression`, evaluated in the time zone named `zone`.

    See `ActorContext.cron` for `catch_up`.
    """

    expression: str
    zone: str
    catch_up: int | None = None

    @classmethod
    def of(cls, expression: object, zone: object, catch_up: object = None) -> Self:
        """Build a schedule from user arguments.

        Raises `InvalidArgument`. Some mistakes are only detected later, by `next_ms`.
        """
        fields = text("a cron expression", expression).split()
        joined = " ".join(fields)
        if len(joined) > MAX_EXPRESSION_LENGTH:
            raise InvalidArgument(
                f"a cron expression can have at most {MAX_EXPRESSION_LENGTH} characters"
            )
        # Libraries disagree on whether a sixth field means seconds or years, and where it goes.
        if len(fields) != 5:
            raise InvalidArgument(f"the cron expression {joined!r} needs five fields: {_FIELDS}")
        for field, longest in zip(fields, _LONGEST_STEPS, strict=True):
            for step in re.findall(r"/([0-9]+)", field):
                if int(step) > longest:
                    raise InvalidArgument(
                        f"the cron expression {joined!r} cannot keep a step of {step}, because "
                        f"that field wraps around after {longest}. Use context().every or "
                        "context().at for such an interval"
                    )
        name = zone.key if isinstance(zone, ZoneInfo) else "UTC" if zone is UTC else zone
        if name == "localtime":
            raise InvalidArgument(
                "the time zone 'localtime' can differ between nodes. Pass a name such as "
                "'Europe/Berlin'"
            )
        bound = None if catch_up is None else integer("catch_up", catch_up, 0)
        if bound is not None and bound > MAX_CATCH_UP:
            raise InvalidArgument(f"catch_up must be at most {MAX_CATCH_UP:,}, not {bound:,}")
        zone_name = text("zone, the name of a time zone such as 'Europe/Berlin',", name)
        return cls(joined, zone_name, bound)

    def pack(self) -> bytes:
        """Serialize the schedule for the store."""
        suffix = "" if self.catch_up is None else f"\n{self.catch_up}"
        return f"{self.expression}\n{self.zone}{suffix}".encode()

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """Deserialize the output of `pack`."""
        expression, zone, *catch_up = packed.decode().split("\n", 2)
        return cls(expression, zone, *map(int, catch_up))

    def next_ms(self, after_ms: int) -> int:
        """Return the first scheduled time after `after_ms`, in Unix milliseconds.

        Raises `InvalidArgument`.
        """
        for time_ms in self.times_ms(after_ms):
            return time_ms
        raise InvalidArgument(f"the cron expression {self.expression!r} never matches")

    def times_ms(self, after_ms: int) -> Iterator[int]:
        """Yield the scheduled times after `after_ms`, in order. Raises `InvalidArgument`."""
        zone = _load_zone(self.zone)
        after = datetime.fromtimestamp(after_ms // 1000, zone)
        minute, hour, *_ = self.expression.split()
        times: Iterator[datetime]
        if zone is not UTC and (minute.startswith("*") or hour.startswith("*")):
            # CronSim steps through such a zone's hours itself, and errs if the clocks change around
            # midnight or by half an hour. It therefore only lists the readings of the clock.
            readings = self._matches(_earliest_reading(after))
            times = _instants_showing(readings, zone, after.year)
        else:
            times = self._matches(after)
        for time in times:
            # In a repeated hour, the first times can be from its first occurrence.
            time_ms = 1000 * int(time.timestamp())
            if time_ms > after_ms:
                yield time_ms
                after_ms = time_ms

    def _matches(self, after: datetime) -> Iterator[datetime]:
        try:
            # CronSim parses SUN as 0, which cannot end a range that starts on another day.
            return CronSim(_UNTIL_SUNDAY.sub(r"\1-7", self.expression), after)
        # Some combinations of `#`, `L` and `/` slip past CronSim's validation.
        except (CronSimError, AssertionError, TypeError) as error:
            why = str(error).lower() if isinstance(error, CronSimError) else "bad day-of-week"
            raise InvalidArgument(
                f"the cron expression {self.expression!r} is invalid or never matches: {why}. Its "
                f"fields are {_FIELDS}"
            ) from None


def _earliest_reading(after: datetime) -> datetime:
    """Return a naive time below all that the clock shows after `after`, even if it is set back."""
    repeated_s = after.replace(fold=1).timestamp() - after.timestamp()
    return after.replace(tzinfo=None, fold=0) - timedelta(seconds=repeated_s)


def _instants_showing(readings: Iterator[datetime], zone: tzinfo, year: int) -> Iterator[datetime]:
    """Yield, in order, the times at which the zone's clock shows one of the ascending `readings`.

    Gives up after `_SEARCHED_YEARS` without one. The first search counts from `year`.
    """
    repetitions: deque[datetime] = deque()
    for reading in readings:
        first = reading.replace(tzinfo=zone)
        second = first.replace(fold=1)
        if first.timestamp() > second.timestamp():  # the clock skips this reading
            if reading.year > year + _SEARCHED_YEARS:
                break
            continue
        while repetitions and repetitions[0].timestamp() < first.timestamp():
            yield repetitions.popleft()
        yield first
        year = reading.year
        if second.timestamp() > first.timestamp():
            repetitions.append(second)
    yield from repetitions


def drifts(first: datetime, every_ms: int) -> bool:
    """Return whether the period is whole days in a zone whose clocks change within a year."""
    if not every_ms or every_ms % _DAY_MS or first.year >= datetime.max.year - 1:
        return False
    offsets = set()
    for week in range(53):
        time = datetime.fromtimestamp(first.timestamp() + week * 7 * _DAY_MS / 1000, UTC)
        offsets.add(time.astimezone(first.tzinfo).utcoffset())
    return len(offsets) > 1


def _load_zone(name: str) -> tzinfo:
    if name == "UTC":  # works without a time zone database
        return UTC
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise InvalidArgument(
            f"the time zone {name!r} is unknown on this host's node. Pass a name such as "
            "'Europe/Berlin'. If the name is correct, install the tzdata package on every node"
        ) from None


class Plan(NamedTuple):
    """A schedule's next time, and the most recent of the times skipped before it."""

    next_ms: int
    skipped_ms: tuple[int, ...] = ()


def plan_next(cron: Cron, fired_ms: int | None, now_ms: int) -> Plan:
    """Choose the next time after the firing for `fired_ms` (None if unknown)."""
    if fired_ms is None:
        return Plan(cron.next_ms(now_ms))
    if fired_ms > now_ms:  # the clock was set back
        next_ms = cron.next_ms(now_ms)
        return Plan(cron.next_ms(fired_ms) if next_ms == fired_ms else next_ms)
    if (next_ms := cron.next_ms(fired_ms)) > now_ms:
        return Plan(next_ms)
    if cron.catch_up is None:
        next_ms = cron.next_ms(now_ms)
    elif cron.catch_up == 0:
        next_ms = cron.next_ms(max(fired_ms, now_ms - MAX_LATENESS_MS))
    else:
        next_ms = latest_times(cron, fired_ms, now_ms, cron.catch_up)[0]
    return Plan(next_ms, latest_times(cron, fired_ms, next_ms - 1, MAX_SKIPPED))


def is_outdated(cron: Cron, scheduled_ms: int, now_ms: int) -> bool:
    """Return whether the firing for `scheduled_ms` is too late to run."""
    if cron.catch_up is None:
        return False
    if cron.catch_up == 0:
        return now_ms - scheduled_ms >= MAX_LATENESS_MS
    return len(_first_times(cron, scheduled_ms, now_ms, cron.catch_up)) == cron.catch_up


def latest_times(cron: Cron, after_ms: int, until_ms: int, count: int) -> tuple[int, ...]:
    """Return the last `count` times after `after_ms` and up to `until_ms`, oldest first.

    A year of downtime can span half a million times, so this bisects for a starting point that
    leaves at least `count` of them, but fewer than twice as many.
    """
    limit = 2 * count
    times = _first_times(cron, after_ms, until_ms, limit)
    if len(times) < limit:
        return times[-count:]
    too_early_ms = after_ms
    too_late_ms = until_ms
    start_ms = until_ms - (times[count] - times[0])  # exact if the times are evenly spaced
    while True:
        times = _first_times(cron, start_ms, until_ms, limit)
        if count <= len(times) < limit or too_late_ms - too_early_ms <= 1:
            return times[-count:]
        if len(times) < count:
            too_late_ms = start_ms
        else:
            too_early_ms = start_ms
        start_ms = (too_early_ms + too_late_ms) // 2


def _first_times(cron: Cron, after_ms: int, until_ms: int, count: int) -> tuple[int, ...]:
    times = takewhile(lambda time_ms: time_ms <= until_ms, cron.times_ms(after_ms))
    return tuple(islice(times, count))
