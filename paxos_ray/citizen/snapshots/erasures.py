"""Lets a backup wait until erased actors' rows are gone from the donor's state file.

Otherwise the backup would copy those rows, followed by their removal. The reader does the waiting
because a citizen serves Ray calls one at a time.
"""

import time
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from paxos_ray.citizen.snapshots.rows import STALL_S
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import StorageError, TimedOut
from paxos_ray.wire.requests import WriteErasure

_POLL_INTERVAL_S: Final = 0.05


class UnwrittenErasure(NamedTuple):
    """The position of an erasure that has not been written to the state file yet.

    `has_room` indicates whether the disk has space for the checkpoint. Sent as a plain tuple.
    """

    government: int
    entry: int
    has_room: bool


def await_erasures(ask: Callable[[WriteErasure], tuple[Any, ...] | None]) -> None:
    """Wait for existing erasures to be written, ignoring later ones. `ask` calls the donor.

    Raises `StorageError` if the donor's disk is full, or `TimedOut`.
    """
    deadline = Deadline(STALL_S)
    answer = ask(WriteErasure(awaited=NOTHING))
    while answer is not None:
        erasure = UnwrittenErasure(*answer)
        if not erasure.has_room:
            raise StorageError(
                "the backup",
                "it would contain the rows of erased actors, because a citizen has no disk space "
                "for the checkpoint that removes them. Free up space on its node and try again",
            )
        if deadline.expired:
            raise TimedOut("the rows of erased actors are still being removed. Try again later")
        time.sleep(_POLL_INTERVAL_S)
        answer = ask(WriteErasure(awaited=Position(erasure.government, erasure.entry)))
