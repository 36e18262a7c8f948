"""The table of modes: which cells apply, and which of them run.

A cell is a usage, a place, a style and an event. The chosen cells form a covering array: they
contain every pair of values that any applicable cell does, and every such triple of a place, a
style and an event. Each usage's cells depend only on its name and traits, so a new object replaces
only some of the few cells that complete the triples.

The events that make a caller late form a smaller table, with the usages that have deadlines.
"""

from collections import Counter
from collections.abc import Callable
from functools import cache
from hashlib import sha256
from itertools import combinations, product
from typing import NamedTuple

from tests.modes import events
from tests.modes.events import (
    BACKLOG,
    BLOCKED,
    CANCELLATION,
    DELAYS,
    EVENTS,
    EXIT,
    FORK,
    FROZEN,
    KILL,
    RESTART,
    TIMEOUT,
)
from tests.modes.places import EMBEDDING_PROGRAM, PLACES, STEP, TEST_ISLAND, Place
from tests.modes.styles import BLOCKING, STYLES
from tests.modes.uses import Usage, all_usages, timed_usages


class Cell(NamedTuple):
    usage: Usage
    place: Place
    style: str
    event: str
    own_scenario: Callable | None = None

    def __str__(self):
        suffix = () if self.own_scenario is None else (self.own_scenario.__name__,)
        return "-".join((*self.values, *suffix))

    @property
    def values(self):
        return str(self.usage), self.place.name, self.style, self.event

    @property
    def scenario(self):
        return self.own_scenario or events.scenario_for(self.usage, self.place, self.event)


def _is_stalled_write(cell):
    return cell.event in (TIMEOUT, CANCELLATION) and not cell.usage.traits.can_wait


EXCLUSIONS = {
    "a test island and its callers live and die with the test's process": lambda cell: (
        cell.place is TEST_ISLAND and cell.event in (FORK, EXIT, KILL, RESTART)
    ),
    "an embedded island cannot freeze without its program": lambda cell: (
        cell.place is EMBEDDING_PROGRAM and cell.event == FROZEN
    ),
    "a write to an island in the same process cannot be kept waiting": lambda cell: (
        cell.place in (EMBEDDING_PROGRAM, TEST_ISLAND) and _is_stalled_write(cell)
    ),
    "the caller is not the main thread, and Python cannot interrupt any other": lambda cell: (
        cell.place in (STEP, TEST_ISLAND) and (cell.style, cell.event) == (BLOCKING, CANCELLATION)
    ),
    "a blocking caller has no event loop": lambda cell: (
        (cell.style, cell.event) == (BLOCKING, BLOCKED)
    ),
    "a host's calls never wait for capacity": lambda cell: (
        cell.place is STEP and cell.event == BACKLOG
    ),
}
"""The reasons why a cell does not apply, each with its condition."""


def exclusion_of(cell):
    """Return why a cell does not apply, or None if it does."""
    return next((reason for reason, excludes in EXCLUSIONS.items() if excludes(cell)), None)


def every_cell(usages, events=EVENTS):
    return [Cell(*values) for values in product(usages, PLACES, STYLES, events)]


def applicable_cells(usages, events=EVENTS):
    return [cell for cell in every_cell(usages, events) if exclusion_of(cell) is None]


def cells_of(usage):
    """Return cells that pair one usage with every place, style and event."""
    return _cover(applicable_cells([usage]), _pairs_with_usage, chosen=[])


def covering_cells(usages):
    chosen = [cell for usage in usages for cell in cells_of(usage)]
    return _cover(applicable_cells(usages), lambda cell: {cell.values[1:]}, chosen)


@cache
def table():
    return covering_cells(all_usages())


@cache
def late_table():
    """Return cells that pair each delay with every timed usage, place and style."""

    def pairs_with_event(cell):
        *others, event = cell.values
        return {(other, event) for other in others}

    return _cover(applicable_cells(timed_usages(), DELAYS), pairs_with_event, chosen=[])


def whole_table():
    """Return every cell that applies."""
    return [
        *applicable_cells(all_usages()),
        *applicable_cells(timed_usages(), EVENTS + DELAYS),
    ]


def pairs_in(cell):
    return set(combinations(cell.values, 2))


def _pairs_with_usage(cell):
    usage, *others = cell.values
    return {(usage, other) for other in others}


def _cover(candidates, tuples_in, chosen):
    """Extend `chosen` until it has all of the candidates' tuples, starting with the rarest."""
    tuples = {cell: tuples_in(cell) for cell in sorted(candidates, key=_rank)}
    counts = Counter(each for covered in tuples.values() for each in covered)
    missing = set(counts).difference(*map(tuples_in, chosen))
    chosen = list(chosen)
    while missing:
        rarest = min(missing, key=lambda each: (counts[each], _rank(each)))
        fitting = (cell for cell, covered in tuples.items() if rarest in covered)
        chosen.append(max(fitting, key=lambda cell: len(tuples[cell] & missing)))
        missing -= tuples[chosen[-1]]
    return chosen


def _rank(value):
    """Return a sort key that is arbitrary, but the same in every process."""
    return sha256(str(value).encode()).digest()
