"""The state copy that a citizen sends, either on Ray or on an embedded island."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from paxos_ray.core.position import Position
from paxos_ray.storage.copy_totals import StreamedPartsChecker
from paxos_ray.storage.state_copy import END_OF_PARTS, CopyPart, CopyProgress
from paxos_ray.wire.large_values import Content

ANSWER_TIMEOUT_S = 10.0
"""How long to wait for a response before treating a citizen as silent."""


class Snapshot(NamedTuple):
    """A snapshot that a donor has started.

    Attributes:
        pieces: A function that waits for the snapshot's pieces.
        values: The large values that the snapshot references, mapped to their keys.
    """

    pieces: Callable[[], Iterator[memoryview]]
    values: dict[Content, list[str]]


class Donor(Protocol):
    """The citizen that supplies a backup's state. `applied` is its log position."""

    id: str
    republic: str
    applied: Position

    def parts(self) -> Iterator[CopyPart]:
        """Yield the parts of the donor's state file, if it has one."""

    def snapshot(self, report_bytes: Callable[[int], None]) -> Snapshot:
        """Return the snapshot that completes `parts`."""

    def rows_until(self) -> Position:
        """Return the snapshot's position. Valid only if there were parts."""


def with_rows(
    parts: Iterable[CopyPart],
    snapshot: Callable[[], Iterable[memoryview]],
    report: Callable[[str], None],
    is_checked: bool = True,
) -> Iterator[bytes | memoryview]:
    """Yield the content of a format 2 backup: the parts, then the snapshot's pieces.

    If `is_checked` is true, may raise `WrongTotals` at the end.
    """
    progress = CopyProgress()
    with contextlib.closing(StreamedPartsChecker()) as passing:
        for part in map(passing.add, parts) if is_checked else parts:
            yield part.framed()
            report(progress.add(part))
        yield END_OF_PARTS
        yield from snapshot()  # before the check, or the snapshot would expire
        passing.check(lambda: report("adding up the rows"))
