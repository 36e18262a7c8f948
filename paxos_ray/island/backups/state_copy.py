"""The copy of an island's state that one of its citizens sends, on Ray or embedded."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from paxos_ray.core.position import Position
from paxos_ray.storage.copy_totals import PassingParts
from paxos_ray.storage.state_copy import END_OF_PARTS, CopyPart, CopyProgress
from paxos_ray.wire.large_values import Content

ANSWER_TIMEOUT_S = 10.0
"""A citizen that has not answered after this time counts as silent."""


class Snapshot(NamedTuple):
    """A snapshot that a donor has begun: a function that waits for its pieces, and the large values
    that it refers to, each with its keys."""

    pieces: Callable[[], Iterator[memoryview]]
    values: dict[Content, list[str]]


class Donor(Protocol):
    """The citizen that gives its state to a backup. It has applied the log up to `applied`."""

    id: str
    republic: str
    applied: Position

    def parts(self) -> Iterator[CopyPart]:
        """The parts of its state file; none if it has no such file."""

    def snapshot(self, report_bytes: Callable[[int], None]) -> Snapshot:
        """The snapshot that completes the `parts`."""

    def rows_until(self) -> Position:
        """The position of that snapshot, if there were parts."""


def with_rows(
    parts: Iterable[CopyPart],
    snapshot: Callable[[], Iterable[memoryview]],
    report: Callable[[str], None],
    is_checked: bool = True,
) -> Iterator[bytes | memoryview]:
    """The content of a backup of format 2: these parts, and then the pieces of the snapshot. If it
    `is_checked`, it can end with `WrongTotals`."""
    progress = CopyProgress()
    with contextlib.closing(PassingParts()) as passing:
        for part in map(passing.add, parts) if is_checked else parts:
            yield part.framed()
            report(progress.add(part))
        yield END_OF_PARTS
        yield from snapshot()  # first, since it would expire
        passing.check(lambda: report("adding up the rows"))
