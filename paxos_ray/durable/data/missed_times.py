"""Decides which missed times of a schedule still run.

A schedule has at most one firing in progress, so catching up needs no queue. After each firing,
`plan` picks the next time, which may be in the past. A firing can also become outdated while it
waits for a host or for its actor, so `is_outdated` checks it again just before it runs.
"""

from itertools import islice, takewhile
from typing import Final, NamedTuple

from paxos_ray.durable.data.cron import Cron
from paxos_ray.machines.actors.schema.cron_rows import MAX_SKIPPED

MAX_LATENESS_MS: Final = 60_000
"""With `catch_up=0`, a firing that is this late is skipped."""


class Plan(NamedTuple):
    """A schedule's next time, and the most recent of the times skipped before it."""

    next_ms: int
    skipped_ms: tuple[int, ...] = ()


def plan(cron: Cron, fired_ms: int | None, now_ms: int) -> Plan:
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
