"""Chooses the citizen that gets the next read."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.retry import Backoff
from paxos_ray.wire.messages import ReplicaRoster

TRIES = 2
"""How many citizens that are behind are tried before the leader."""

AVOIDANCE = Backoff(first_s=1.0, max_s=30.0)
"""How long a citizen is avoided if it has no state or cannot be reached. The time doubles with each
call in a row that it does not answer."""


@dataclass(slots=True, eq=False)
class ReadReplica:
    """One citizen. `rank` is its place in the roster; the leader has 0."""

    id: str
    rank: int = 0
    position: Position = NOTHING  # of its state, or an earlier one
    last_call: int = 0  # the number of its last call
    busy: dict[str, int] = field(default_factory=dict)  # queue -> call in progress
    silent: int = 0  # how many calls in a row it has not answered


class ReadReplicas:
    """The citizens of the latest roster. `directory` remembers which of them to avoid."""

    def __init__(self, directory: CitizenDirectory) -> None:
        self.number = 0
        """The number of the government that the roster is from."""
        self.available: list[ReadReplica] = []
        """The citizens that were not avoided at the last `refresh`."""
        self._directory = directory
        self._known: dict[str, ReadReplica] = {}

    def update(self, roster: ReplicaRoster) -> None:
        """Replace the citizens by those of this roster."""
        for id in self._known:
            if id not in roster.citizens:
                self._directory.stop_avoiding(id)
                self._directory.forget(id)
        self._known = {id: self._known.get(id) or ReadReplica(id) for id in roster.citizens}
        for rank, replica in enumerate(self._known.values()):
            replica.rank = rank
        self.number = roster.number

    def refresh(self) -> None:
        """Renew `available`. Call it before a series of choices."""
        avoided = self._directory.avoided()
        self.available = [replica for id, replica in self._known.items() if id not in avoided]

    def choose(
        self, queue: str, tried: Collection[str], since: Position, is_distant: bool = False
    ) -> tuple[ReadReplica | None, bool]:
        """The citizen for a read that must reflect `since`; and, if there is none, whether one will
        be free later. Prefers citizens that have that state already, then those that get it
        soonest; among them, the one unused for longest. The leader is last, as it has the most
        work. But if the island `is_distant`, the others learn of a commit several round trips
        later, so the leader comes before those that may be behind."""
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
        """How many citizens could be called now for this queue."""
        return sum(queue not in replica.busy for replica in self.available)

    def answered(self, replica: ReadReplica, position: Position | None) -> None:
        """The citizen has answered from its state at `position`; None: it has no state."""
        replica.silent = 0
        if position is None:
            self._directory.avoid(replica.id, AVOIDANCE.first_s)
            return
        self._directory.stop_avoiding(replica.id)
        if position > replica.position:
            replica.position = position

    def avoid(self, replica: ReadReplica, silent: bool) -> None:
        """The citizen could not be reached, or was silent: do not call it for a while."""
        replica.silent += silent
        self._directory.avoid(replica.id, AVOIDANCE.delay_s(replica.silent))
        self.refresh()
