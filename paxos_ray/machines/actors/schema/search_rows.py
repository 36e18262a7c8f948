"""Filters and index rows for run searches. See `rows` for the format."""

from sys import maxsize
from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.attribute_rows import MAX_TAGS, Tags
from paxos_ray.machines.actors.schema.item_rows import are_pairs
from paxos_ray.machines.actors.schema.rows import Plain, plain_row, unchecked
from paxos_ray.machines.actors.schema.run_rows import (
    QUEUED,
    RUNNING,
    STATES,
    RunRecord,
    RunsWithOutput,
)
from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

BITMAP_RUNS: Final = 1_024
SMALL_BLOCK_RUNS: Final = 128
LARGE_BLOCK_RUNS: Final = 128 * SMALL_BLOCK_RUNS
"""A *block* is a range of run numbers. These three lengths are a stored format."""

TENANT: Final = ""
"""The pseudo-tag that indexes tenants. Real tag names are never empty."""


class RunFilter(NamedTuple):
    """The conditions of a run search.

    Matches runs that are in one of `states`, have all `tags`, and were created in the range
    [`since_ms`, `until_ms`). An empty `tenant`, `key`, `method` or `id` matches anything. If
    `ended_since_ms` or `ended_until_ms` is set, only runs that ended in that range match.
    """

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

    def plain(self) -> Plain[RunFilter]:
        """Convert to the wire format, omitting the `Feature.SEARCH_BY_END` fields if unused."""
        return plain_row(self) if self.id or self.has_end else unchecked(self[:_SHORT])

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
    """A page of search results.

    The search continues with run numbers below `before`, which is 0 when it is complete.
    """

    runs: Plain[RunsWithOutput]
    before: int


class Times(NamedTuple):
    """The number of `runs` in a block, all created between `first_ms` and `last_ms`.

    Deleting a run does not narrow these bounds.
    """

    runs: int
    first_ms: int
    last_ms: int


def fold_times(times: Fields | None, created_ms: int, change: int) -> Fields | None:
    """Update a block's plain `Times` for an added or removed run. See `Table.summaries`."""
    runs, first_ms, last_ms = times or (0, created_ms, created_ms)
    if not runs + change:
        return None
    return runs + change, min(first_ms, created_ms), max(last_ms, created_ms)


def fold_bitmap(bits: int | None, number: int, change: int) -> int | None:
    """Update a block's integer bitmap (one bit per run) for an added or removed run."""
    return (bits or 0) + (change << number % BITMAP_RUNS) or None


def stage_of(run: RunRecord) -> Fields:
    """Return a value that changes when a run visibly changes or is started again.

    The value starts with the run's number. Progress while queued or running does not count as a
    change.
    """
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
