"""The filters of a search for runs, and the rows of its indexes. See `rows` for their form."""

from __future__ import annotations

from sys import maxsize
from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.attribute_rows import MAX_TAGS, Tags
from paxos_ray.machines.actors.schema.item_rows import are_pairs
from paxos_ray.machines.actors.schema.run_rows import QUEUED, RUNNING, STATES, RunRecord
from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

BITMAP_RUNS: Final = 1_024
SMALL_BLOCK_RUNS: Final = 128
LARGE_BLOCK_RUNS: Final = 128 * SMALL_BLOCK_RUNS
"""A *block* is a range of the numbers of runs. These three lengths are a stored format."""

TENANT: Final = ""
"""In place of the name of a tag, which is never empty."""


class RunFilter(NamedTuple):
    """Matches the runs in one of the `states` that have all the `tags`, and were created from
    `since_ms` on and before `until_ms`. An empty `tenant`, `key`, `method` or `id` matches any.
    With `ended_since_ms` or `ended_until_ms`, only runs that have ended in that time match."""

    states: tuple[str, ...] = STATES
    tenant: str = ""
    tags: Tags = ()
    key: str = ""
    method: str = ""
    since_ms: int = -maxsize
    until_ms: int = maxsize
    id: str = ""
    ended_since_ms: int = -maxsize
    ended_until_ms: int = maxsize

    def plain(self) -> Fields:
        """The filter as it is sent: without the fields of `Feature.SEARCH_BY_END`, if it can be."""
        return tuple(self) if self.id or self.has_end else self[:_SHORT]

    @property
    def has_only_states(self) -> bool:
        """Whether the filter has no condition other than states."""
        return self == RunFilter(self.states)

    @property
    def has_time(self) -> bool:
        """Whether the filter has `since_ms` or `until_ms`."""
        return (self.since_ms, self.until_ms) != (-maxsize, maxsize)

    @property
    def has_end(self) -> bool:
        """Whether the filter has `ended_since_ms` or `ended_until_ms`."""
        return (self.ended_since_ms, self.ended_until_ms) != (-maxsize, maxsize)


_SHORT: Final = RunFilter._fields.index("id")


class Found(NamedTuple):
    """The answer to a search: a plain `RunsWithOutput`. The search goes on with the numbers below
    `before`, and has ended if that is 0."""

    runs: Fields
    before: int


class IndexedRun(NamedTuple):
    """The run that a row of an index leads to."""

    key: str
    id: str


class Times(NamedTuple):
    """A block has so many `runs`, which were all created from `first_ms` to `last_ms`. Deleting a
    run does not narrow these bounds."""

    runs: int
    first_ms: int
    last_ms: int


def fold_times(times: Fields | None, created_ms: int, change: int) -> Fields | None:
    """The plain `Times` of a block that has gained or lost a run: see `Table.summaries`."""
    runs, first_ms, last_ms = times or (0, created_ms, created_ms)
    if not runs + change:
        return None
    return runs + change, min(first_ms, created_ms), max(last_ms, created_ms)


def fold_bitmap(bits: int | None, number: int, change: int) -> int | None:
    """The bitmap of a block that has gained or lost a run: an integer with a bit for each run."""
    return (bits or 0) + (change << number % BITMAP_RUNS) or None


def stage_of(run: RunRecord) -> Fields:
    """A value that differs if a run, as programs see it, has changed or was started anew. It begins
    with the run's number. Progress while it is queued or running is no change."""
    if run.state in (QUEUED, RUNNING):
        return run.number, run.state
    return run.number, run.state, run.changed_ms, run.entries


def _is_filter(fields: Fields) -> bool:
    if type(fields) is tuple and len(fields) == _SHORT:
        fields = tuple(RunFilter(*fields))
    if not _FILTERS.fits([fields]):
        return False
    wanted = RunFilter._make(fields)
    has_states = all(state in STATES for state in wanted.states)
    return has_states and len(wanted.tags) <= MAX_TAGS and are_pairs(wanted.tags)


_FILTERS = rows_of(RunFilter)
FILTER: Final = ArgumentKind("a filter for runs", _is_filter)
