"""Queues and batches for the reads that a client sends directly to citizens."""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, get_args

from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.client.response import Response
from paxos_ray.client.session import BATCH
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replies import ERROR, Reply
from paxos_ray.retry import Backoff
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.messages import ReplicaRoster

Consistency = Literal["linearizable", "session", "eventual"]
"""A read's consistency level, which sets how fresh it must be. See `handles.methods.Method`."""

TRIES = 2
"""How many lagging citizens to try before falling back to the leader."""

AVOIDANCE = Backoff(first_s=1.0, max_s=30.0)
"""How long to avoid a citizen that has no state or is unreachable.

The time doubles with each consecutive call that the citizen does not respond to.
"""


@dataclass(slots=True, eq=False)
class ReadReplica:
    """A citizen that serves reads. `rank` is its index in the roster, where the leader is 0."""

    id: str
    rank: int = 0
    position: Position = NOTHING  # a lower bound on its state's position
    last_call: int = 0  # the number of its last call
    busy: dict[str, int] = field(default_factory=dict)  # queue -> call in progress
    silent: int = 0  # consecutive calls without a response


class ReadReplicas:
    """Chooses which citizen in the latest roster serves the next read.

    `directory` tracks which ones to avoid.
    """

    def __init__(self, directory: CitizenDirectory) -> None:
        self.number = 0
        """The number of the government that the roster is from."""
        self.available: list[ReadReplica] = []
        """The citizens that were not avoided at the last `refresh`."""
        self._directory = directory
        self._known: dict[str, ReadReplica] = {}

    def update(self, roster: ReplicaRoster) -> None:
        """Replace the known citizens with the ones in `roster`."""
        for id in self._known:
            if id not in roster.citizens:
                self._directory.stop_avoiding(id)
                self._directory.forget(id)
        self._known = {id: self._known.get(id) or ReadReplica(id) for id in roster.citizens}
        for rank, replica in enumerate(self._known.values()):
            replica.rank = rank
        self.number = roster.number

    def refresh(self) -> None:
        """Recompute `available`. Call this before a series of calls to `choose`."""
        avoided = self._directory.avoided()
        self.available = [replica for id, replica in self._known.items() if id not in avoided]

    def choose(
        self, queue: str, tried: Collection[str], since: Position, is_distant: bool = False
    ) -> tuple[ReadReplica | None, bool]:
        """Choose a citizen for a read that must reflect `since`.

        Prefers citizens that already have that state, then those that will receive it soonest, and
        breaks ties by choosing the least recently used. The leader comes last because it is the
        busiest. If `is_distant` is true, however, the others learn of a commit several round trips
        later, so the leader ranks ahead of citizens that may be lagging.

        Returns the citizen, or None, along with whether one will be free later.
        """
        candidates = [replica for replica in self.available if replica.id not in tried]
        if since > NOTHING and len(tried) >= TRIES:
            candidates = [replica for replica in candidates if replica.rank == 0]
        free = [replica for replica in candidates if queue not in replica.busy]
        if not free:
            return None, bool(candidates)

        def cost(replica: ReadReplica) -> tuple[bool, bool, int, int]:
            behind = replica.position < since
            is_spared = replica.rank == 0 and not (behind and is_distant)
            return behind, is_spared, replica.rank if behind else 0, replica.last_call

        return min(free, key=cost), True

    def free(self, queue: str) -> int:
        """Return how many citizens could take a call from this queue right now."""
        return sum(queue not in replica.busy for replica in self.available)

    def answered(self, replica: ReadReplica, position: Position | None) -> None:
        """Record a citizen's response and its position, which is None if it has no state."""
        replica.silent = 0
        if position is None:
            self._directory.avoid(replica.id, AVOIDANCE.first_s)
            return
        self._directory.stop_avoiding(replica.id)
        if position > replica.position:
            replica.position = position

    def forget_failures(self) -> None:
        """Stop avoiding any citizen."""
        for replica in self._known.values():
            self.answered(replica, NOTHING)

    def avoid(self, replica: ReadReplica, silent: bool) -> None:
        """Avoid an unreachable or unresponsive citizen for a while."""
        replica.silent += silent
        self._directory.avoid(replica.id, AVOIDANCE.delay_s(replica.silent))
        self.refresh()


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


def is_unknown(reply: Reply) -> bool:
    """Return whether the reply reports that the object does not exist."""
    return reply.status == ERROR and reply.value[0] == UnknownObject.__name__
