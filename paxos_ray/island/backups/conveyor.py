"""Streams state to the first citizen of a restored or recovered island as it starts.

Used for state that includes state file rows. Only a few pieces are in Ray's object store at a time.
"""

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any

from ray.exceptions import RayError
from ray.util.queue import Full, Queue

from paxos_ray.citizen.snapshots.chunks import PIECE_BYTES, SnapshotWriter
from paxos_ray.citizen.snapshots.rows import STALL_S
from paxos_ray.client.interfaces import NoAnswer
from paxos_ray.retry import Deadline
from paxos_ray.storage.state_copy import PART_BYTES
from paxos_ray.transport.peer import PendingCall
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.wire.errors import IslandError
from paxos_ray.wire.signing import Credentials

_QUEUED_PIECES = 2

UNDERWAY_BYTES = (_QUEUED_PIECES + 2) * PIECE_BYTES + PART_BYTES
"""The maximum number of bytes that have been sent but not yet stored.

Covers the queue, one piece at each end, and the part that the citizen is writing.
"""

_WAIT_S = 1.0
_CHECK_S = 0.01


@contextmanager
def conveyor() -> Iterator[Queue]:
    """Create the queue of pieces. It is the only reference in `InitialState.snapshot`."""
    queue: Queue = call_ray(Queue, _QUEUED_PIECES, {"num_cpus": 0})
    try:
        yield queue
    finally:
        with suppress(RayError, IslandError):
            call_ray(queue.shutdown, force=True)


def send(
    queue: Queue,
    content: Iterable[Any],
    credentials: Credentials,
    start: PendingCall,
    deadline: Deadline,
) -> None:
    """Sign the content and put it on the queue.

    `start` is a call that completes once the citizen has started. Each piece that the citizen
    consumes extends `deadline`.

    Raises `CallFailed` if the citizen fails or stalls. Exceptions from `content` propagate.
    """
    limit_s = deadline.left_s(at_least=STALL_S)
    began = time.monotonic()
    writer = SnapshotWriter(credentials, pause_share=0.0)

    def put(item: list[Any]) -> None:
        # The citizen may now sort all rows or load them into memory. Either takes less time than
        # receiving them did.
        deadline.at = Deadline(limit_s + time.monotonic() - began).at
        while True:
            with suppress(Full):
                queue.put(item, timeout=_WAIT_S)
                return
            with nullcontext() if deadline.expired else suppress(NoAnswer):
                start.get(_CHECK_S)

    def put_last_piece() -> None:
        put([writer.references[-1]])
        writer.references[-1] = None

    writer.on_piece = put_last_piece
    for part in content:
        writer.write(part)
    writer.finish()
    put_last_piece()
    put([])
