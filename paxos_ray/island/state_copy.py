"""Gets a copy of an island's state from one of its citizens."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from ray.exceptions import RayError, RayTaskError

from paxos_ray.citizen.snapshots.rows import await_pieces
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.storage.copy_totals import PassingParts
from paxos_ray.storage.state_copy import END_OF_PARTS, CopyPart, CopyProgress
from paxos_ray.wire.errors import TimedOut

ANSWER_TIMEOUT_S = 10.0
"""A citizen that has not answered after this time counts as silent."""


def copy_state(
    donor: Member, in_pieces: bool, report_bytes: Callable[[int], object] = lambda _: None
) -> list[Any]:
    """References to the pieces of a snapshot of the state of `donor`, see
    `citizen.snapshots.chunks`; or a `RowsAddress`.

    There is no time limit while the donor answers. `report_bytes` is called with the number of
    bytes that are ready. Raises `TimedOut`."""
    try:
        # The first attempt fails if the donor began a snapshot for a joining citizen and has since
        # trimmed the entries that follow it. The second attempt makes a new snapshot.
        with contextlib.suppress(RayTaskError, CallFailed):
            return _copy_once(donor, in_pieces, report_bytes)
        return _copy_once(donor, in_pieces, report_bytes)
    except (RayError, CallFailed) as error:
        raise TimedOut(f"{donor.id} does not send its state: {type(error).__name__}") from None


def _copy_once(donor: Member, in_pieces: bool, report_bytes: Callable[[int], object]) -> list[Any]:
    number = donor.citizen.freeze.remote(*((True,) if in_pieces else ())).get(ANSWER_TIMEOUT_S)
    return fetch_state(donor, number, report_bytes)


def fetch_state(donor: Member, number: int, report_bytes: Callable[[int], object]) -> list[Any]:
    """Wait for the snapshot with this number that `donor` is making, and return it as `copy_state`
    does. Raises Ray's errors."""
    return await_pieces(donor.citizen, number, report_bytes, ANSWER_TIMEOUT_S)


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
