"""Finds the runs that match a filter, newest first. Part of `ActorRuns`.

Most conditions have an index ordered by run number. Probing an index with a number returns the
highest number at or below it that can match. The search moves down to each result until all
conditions agree on a run, so the most selective condition skips rows that the others would have to
read.

The ID and the end time are not indexed, because every run would pay for those indexes. They are
checked against each run that the other conditions find. Two common conditions can also have few
runs in common. A query therefore stops after `MAX_PROBES` probes and reports where the next query
should resume.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

from paxos_ray.machines.actors.schema.attribute_rows import RunAttributes
from paxos_ray.machines.actors.schema.run_rows import (
    BLOCKED,
    ENDED,
    QUEUED,
    STATES,
    RunKey,
    RunRecord,
)
from paxos_ray.machines.actors.schema.search_rows import (
    BITMAP_RUNS,
    LARGE_BLOCK_RUNS,
    SMALL_BLOCK_RUNS,
    TENANT,
    RunFilter,
    Times,
)
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import Index, Table

MAX_PROBES: Final = 1_000

_ROWS_BEFORE_SEEK: Final = 3  # a file seek reads ahead by this many rows
_END: Final = -1, None

_Condition = Callable[[int], int]
"""Returns the highest run number, up to the given one, that can match; below 1 if none."""


class _Cursor:
    """A descending cursor over `rows` keyed by `prefix` plus an integer position."""

    __slots__ = ("_following", "_position", "_prefix", "_rows", "value")

    def __init__(self, rows: Index[Any, Any] | Table[Any, Any], *prefix: str) -> None:
        self._rows = rows
        self._prefix = prefix
        self._following: Iterator[tuple[Any, Any]] = iter(())
        self._position: int | None = None
        self.value: Any = None

    def at_most(self, position: int) -> int:
        """Move to the first row at or below `position` and return its position or -1."""
        if self._position is not None and self._position <= position:
            return self._position
        for key, value in islice(self._following, _ROWS_BEFORE_SEEK):
            if key[-1] <= position:
                return self._stop_at(key[-1], value)
        start = (*self._prefix, 0)
        self._following = self._rows.items(start, (*self._prefix, position + 1), reverse=True)
        for key, value in self._following:
            return self._stop_at(key[-1], value)
        return self._stop_at(*_END)

    def _stop_at(self, position: int, value: Any) -> int:
        self._position = position
        self.value = value
        return position


class _AnyOf:
    """Matches the runs in any of several indexes whose values are run names."""

    __slots__ = ("_cursors", "name")

    name: RunKey
    """The name of the most recently found run."""

    def __init__(self, *cursors: _Cursor) -> None:
        self._cursors = cursors

    def __call__(self, number: int) -> int:
        highest = 0
        for cursor in self._cursors:
            if (position := cursor.at_most(number)) > highest:
                highest = position
                self.name = tuple(cursor.value)
        return highest


class RunSearch:
    """Searches the runs of one group."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables

    def add(self, run: RunRecord, attributes: RunAttributes) -> None:
        """Index a run's tenant and tags. The other indexes are derived from its record."""
        for name, value in _terms(attributes.tenant, attributes.tags):
            self._tables.runs_by_attribute.put((name, value, run.number), (run.key, run.id))

    def remove(self, run: RunRecord, attributes: RunAttributes) -> None:
        """Undo `add`."""
        for name, value in _terms(attributes.tenant, attributes.tags):
            self._tables.runs_by_attribute.pop((name, value, run.number))

    def find(self, wanted: RunFilter, before: int, most: int) -> tuple[list[RunRecord], int]:
        """Return up to `most` matching runs numbered below `before`, and `Found.before`."""
        exact = self._exact_conditions(wanted)
        conditions: list[_Condition] = [*self._block_conditions(wanted), *exact]
        found: list[RunRecord] = []
        number = before - 1
        probes = 0
        while number > 0 and len(found) < most and probes < MAX_PROBES:
            for condition in conditions:
                probes += 1
                if (lower := condition(number)) < number:
                    number = lower
                    break
            else:
                if (run := self._matching(wanted, *exact[0].name)) is not None:
                    found.append(run)
                number -= 1
        return found, (number + 1 if number > 0 else 0)

    def _matching(self, wanted: RunFilter, key: str, id: str) -> RunRecord | None:
        """Return the record of a run found by the indexes if its ID and times also match."""
        if wanted.id not in ("", id):
            return None
        run = self._tables.runs[key, id]
        fits_creation = wanted.since_ms <= run.created_ms < wanted.until_ms
        # Once a run has ended, only a retry changes this time.
        fits_end = wanted.ended_since_ms <= run.changed_ms < wanted.ended_until_ms
        return run if fits_creation and fits_end else None

    def _block_conditions(self, wanted: RunFilter) -> Iterator[_Condition]:
        tables = self._tables
        if wanted.has_time:
            levels = {
                LARGE_BLOCK_RUNS: _Cursor(tables.times_by_large_block),
                SMALL_BLOCK_RUNS: _Cursor(tables.times_by_small_block),
            }
            yield partial(_in_time_range, levels, wanted)
        if wanted.method:
            yield partial(_in_bitmap, _Cursor(tables.runs_by_method, wanted.method))

    def _exact_conditions(self, wanted: RunFilter) -> list[_AnyOf]:
        """Return the filter conditions that have exact indexes. There is at least one."""
        tables = self._tables
        terms = _terms(wanted.tenant, wanted.tags)
        conditions = [_AnyOf(_Cursor(tables.runs_by_attribute, *term)) for term in terms]
        if wanted.key:
            conditions.append(_AnyOf(_Cursor(tables.runs_by_actor, wanted.key)))
        states: list[str] = [state for state in STATES if state in wanted.states]
        if wanted.has_end:
            states = [state for state in states if state in ENDED]
        if len(states) < len(STATES) or not conditions:
            if QUEUED in states:
                states.append(BLOCKED)
            used = (state for state in states if state in tables.runs_per_state)
            conditions.append(_AnyOf(*(_Cursor(tables.runs_by_state, state) for state in used)))
        return conditions


def _terms(tenant: str, tags: Sequence[tuple[str, str]]) -> Sequence[tuple[str, str]]:
    return (*tags, (TENANT, tenant)) if tenant else tags


def _in_time_range(levels: Mapping[int, _Cursor], wanted: RunFilter, number: int) -> int:
    """Return the highest run number up to `number` whose creation time can match.

    `levels` maps each block length to its blocks, longest first. The wall clock can go backward, so
    run numbers are not necessarily in time order.
    """
    for length, blocks in levels.items():
        block = blocks.at_most(number // length)
        if block < number // length:
            return (block + 1) * length - 1
        times = Times._make(blocks.value)
        if times.last_ms < wanted.since_ms or times.first_ms >= wanted.until_ms:
            return block * length - 1
        if wanted.since_ms <= times.first_ms and times.last_ms < wanted.until_ms:
            break
    return number


def _in_bitmap(blocks: _Cursor, number: int) -> int:
    block = blocks.at_most(number // BITMAP_RUNS)
    if block < 0:
        return 0
    start = block * BITMAP_RUNS
    bits: int = blocks.value & ((1 << min(number - start + 1, BITMAP_RUNS)) - 1)
    return start + bits.bit_length() - 1
