"""Lets a backup wait until its donor's state file has lost the rows of erased actors.

Otherwise the backup would copy those rows, followed by their removal. It is the reader that waits,
since a citizen answers Ray's calls one at a time. Only citizens that know `Feature.ERASURE` take
the request.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from paxos_ray.citizen.snapshots.rows import STALL_S
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.retry import Deadline
from paxos_ray.wire.requests import WriteErasure

log = logging.getLogger("paxos_ray")

_POLL_INTERVAL_S: Final = 0.05


class UnwrittenErasure(NamedTuple):
    """The position of an erasure that a state file lacks, and whether its disk `has_room` for the
    checkpoint. It is sent as a plain tuple."""

    government: int
    entry: int
    has_room: bool


def await_erasures(ask: Callable[[WriteErasure], tuple[Any, ...] | None]) -> None:
    """Wait for the erasures so far, but not for later ones. `ask` returns the donor's answer."""
    deadline = Deadline(STALL_S)
    answer = ask(WriteErasure(awaited=NOTHING))
    while answer is not None:
        erasure = UnwrittenErasure(*answer)
        if deadline.expired or not erasure.has_room:
            why = "is not done in time" if erasure.has_room else "lacks space on its disk"
            log.warning(
                "the backup gets rows of erased actors, since a citizen's checkpoint %s. A restore "
                "removes them. For a backup without them, make another one later",
                why,
            )
            return
        time.sleep(_POLL_INTERVAL_S)
        answer = ask(WriteErasure(awaited=Position(erasure.government, erasure.entry)))
