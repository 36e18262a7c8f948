"""The state copy that a citizen sends, either on Ray or on an embedded island."""

import contextlib
from collections.abc import Callable, Iterable, Iterator

from paxos_ray.storage.copy_totals import StreamedPartsChecker
from paxos_ray.storage.state_copy import END_OF_PARTS, CopyPart, CopyProgress

ANSWER_TIMEOUT_S = 10.0
"""How long to wait for a response before treating a citizen as silent."""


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
