"""The queues and batches of the reads that a client sends to citizens directly."""

from __future__ import annotations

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
"""What a read must reflect: see `handles.methods.Method`."""


def check_consistency(consistency: object) -> Consistency:
    """Raises `InvalidArgument` unless `consistency` is one of the three."""
    for known in get_args(Consistency):
        if consistency == known:
            return known  # type: ignore[no-any-return]
    raise InvalidArgument(
        f"consistency must be 'linearizable', 'session' or 'eventual', not {consistency!r}"
    )


@dataclass(slots=True, eq=False)
class Read:
    """One read. `answered` is set by the first answer; later ones are ignored."""

    query: Operation
    response: Response[Any]
    answered: bool = False


@dataclass(slots=True, eq=False)
class ReadBatch:
    """Reads that are sent together. `tried` are the citizens that could not answer them."""

    reads: list[Read]
    tried: list[str] = field(default_factory=list)
    rounds: int = 0  # how often all citizens were tried
    began: float = 0.0
    not_before: float = 0.0


@dataclass(slots=True, eq=False)
class ReadQueue:
    """The reads of one consistency.

    `batch_size` is the number of reads sent together. It shrinks when a citizen has no time for
    all, so that others share the work.
    """

    name: str
    waiting: deque[Read] = field(default_factory=deque)
    retries: deque[ReadBatch] = field(default_factory=deque)
    batch_size: int = BATCH


class BatchCall(NamedTuple):
    """A call in progress: a batch that was sent to a citizen, and the deadline (monotonic time, s)
    of its answer."""

    number: int
    replica: ReadReplica
    queue: ReadQueue
    batch: ReadBatch
    reads: list[Read]  # the batch's, as they were sent
    deadline: float


def first_answers(replies: Iterable[tuple[Read, Reply]]) -> list[tuple[Read, Reply]]:
    """The reads that had no answer yet, with their replies. Marks them as answered."""
    first = []
    for read, reply in replies:
        if not read.answered:
            read.answered = True
            first.append((read, reply))
    return first


def is_unknown(reply: Reply) -> bool:
    """Whether the reply says that there is no object with this name."""
    return reply.status == ERROR and reply.value[0] == UnknownObject.__name__
