"""Queues and batches for the reads that a client sends directly to citizens."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, get_args

from paxos_ray.client.reads.replicas import ReadReplica
from paxos_ray.client.response import Response
from paxos_ray.client.session import BATCH
from paxos_ray.machines import ERROR, Operation, Reply, UnknownObject
from paxos_ray.wire.errors import InvalidArgument

Consistency = Literal["linearizable", "session", "eventual"]
"""A read's consistency level, which sets how fresh it must be. See `handles.methods.Method`."""


def check_consistency(consistency: object) -> Consistency:
    """Return `consistency` if it is a valid level, or raise `InvalidArgument`."""
    for known in get_args(Consistency):
        if consistency == known:
            return known  # type: ignore[no-any-return]
    raise InvalidArgument(
        f"consistency must be 'linearizable', 'session' or 'eventual', not {consistency!r}"
    )


@dataclass(slots=True, eq=False)
class Read:
    """A single read. The first response sets `answered`, and later ones are ignored."""

    query: Operation
    response: Response[Any]
    answered: bool = False


@dataclass(slots=True, eq=False)
class ReadBatch:
    """Reads that are sent together. `tried` lists the citizens that could not serve them."""

    reads: list[Read]
    tried: list[str] = field(default_factory=list)
    rounds: int = 0  # how many times every citizen has been tried
    began: float = 0.0
    not_before: float = 0.0


@dataclass(slots=True, eq=False)
class ReadQueue:
    """The queued reads for one consistency level.

    `batch_size` is the number of reads sent together. It shrinks when a citizen runs out of time
    for a whole batch, so that other citizens share the load.
    """

    name: str
    waiting: deque[Read] = field(default_factory=deque)
    retries: deque[ReadBatch] = field(default_factory=deque)
    batch_size: int = BATCH


class BatchCall(NamedTuple):
    """An in-flight batch sent to a citizen. `deadline` is in monotonic seconds."""

    number: int
    replica: ReadReplica
    queue: ReadQueue
    batch: ReadBatch
    reads: list[Read]  # the batch's reads when it was sent
    deadline: float


def first_answers(replies: Iterable[tuple[Read, Reply]]) -> list[tuple[Read, Reply]]:
    """Mark the reads that were still pending as answered and return them with their replies."""
    first = []
    for read, reply in replies:
        if not read.answered:
            read.answered = True
            first.append((read, reply))
    return first


def is_unknown(reply: Reply) -> bool:
    """Return whether the reply reports that the object does not exist."""
    return reply.status == ERROR and reply.value[0] == UnknownObject.__name__
