"""Searches a group's runs for `Actors.runs`, the CLI and the live page."""

from collections.abc import Iterable
from datetime import timedelta, tzinfo
from reprlib import repr as short_repr
from sys import maxsize
from typing import NamedTuple

from paxos_ray.client.times import read_time
from paxos_ray.durable.calling.method_options import checked_id
from paxos_ray.durable.inspection import time_of
from paxos_ray.durable.workflows.reports import RunStatus, statuses_in
from paxos_ray.machines.actors.calls import AsyncStoreReader, Store
from paxos_ray.machines.actors.schema.attribute_rows import checked_tags, checked_tenant
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import STATES, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.standard.base import PAGE_ENTRIES
from paxos_ray.machines.values.checks import native, text
from paxos_ray.wire.errors import InvalidArgument


class RunsPage(NamedTuple):
    """A page of matching runs. Unless `before` is 0, more may have numbers below it."""

    runs: list[RunStatus]
    before: int


def checked_filter(
    state: object = None,
    tenant: object = None,
    tags: object = None,
    key: object = None,
    method: object = None,
    since: object = None,
    until: object = None,
    id: object = None,
    ended_since: object = None,
    ended_until: object = None,
    *,
    zone: tzinfo | None = None,
) -> RunFilter:
    """Build a filter from the arguments of `Actors.runs`, which are in the same order.

    For `zone`, see `read_time`. Raises `InvalidArgument`.
    """
    return RunFilter(
        states=_checked_states(state),
        tenant="" if tenant is None else checked_tenant(tenant),
        tags=() if tags is None else checked_tags(tags),
        key="" if key is None else encode_key(key),
        method="" if method is None else text("method", method),
        since_ms=_checked_ms("since", since, zone, default=-maxsize),
        until_ms=_checked_ms("until", until, zone, default=maxsize),
        id="" if id is None else checked_id(id),
        ended_since_ms=_checked_ms("ended_since", ended_since, zone, default=-maxsize),
        ended_until_ms=_checked_ms("ended_until", ended_until, zone, default=maxsize),
    )


def parse_tags(words: Iterable[str]) -> dict[str, str]:
    """Parse tags from NAME=VALUE strings. Raises `InvalidArgument`."""
    tags: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not equals:
            raise InvalidArgument(f"write a tag as NAME=VALUE, not as {short_repr(word)}")
        if tags.setdefault(name, value) != value:
            raise InvalidArgument(f"a run has only one value for the tag {short_repr(name)}")
    return tags


async def read_page(
    ask: AsyncStoreReader, wanted: RunFilter, before: int, most: int, max_queries: int = maxsize
) -> RunsPage:
    """Return the first `most` matching runs with numbers below `before`.

    Returns fewer if `max_queries` queries are not enough to find them all.
    """
    most = min(most, PAGE_ENTRIES)
    if wanted.has_only_states:
        listed = await ask(Store.runs_with_versions, list(wanted.states), before, most)
        runs = statuses_in(RunsWithOutput(*fields_of(listed)))
        return RunsPage(runs, runs[-1].number if len(runs) == most else 0)
    runs = []
    for _ in range(max_queries):
        found = parser_of(Found)(
            await ask(Store.find_runs, wanted.plain(), before, most - len(runs), True)
        )
        runs += statuses_in(RunsWithOutput(*fields_of(found.runs)))
        before = found.before
        if not before or len(runs) == most:
            break
    return RunsPage(runs, before)


def _checked_states(state: object) -> tuple[str, ...]:
    if state is None:
        return STATES
    if isinstance(state, str) or not isinstance(state, Iterable):
        states = [native(state)]
    else:
        states = list(map(native, state))
    if not all(each in STATES for each in states):
        raise InvalidArgument(f"a run's state is one of {', '.join(STATES)}, not {state!r}")
    return tuple(each for each in STATES if each in states)


def _checked_ms(name: str, value: object, zone: tzinfo | None, default: int) -> int:
    """Convert a time to milliseconds.

    Rounds down, like run timestamps, so that a run created exactly at `since` matches.
    """
    if value is None:
        return default
    time = read_time(value, zone)
    if time is None:
        raise InvalidArgument(
            f"{name} must be a date or a time, such as '2026-01-31' or '2026-01-31 15:00', not "
            f"{short_repr(value)}"
        )
    return (time - time_of(0)) // timedelta(milliseconds=1)
