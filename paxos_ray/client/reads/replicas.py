"""The citizens that a client calls directly, and which of them is next."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.wire.messages import ReplicaRoster

TRIES = 2
"""How many citizens that are behind are tried before the leader."""

AVOIDED_S = 1.0
"""How long a citizen is avoided, in seconds, if it has no state or cannot be reached. The time
doubles each time that it does not answer."""

AVOIDED_MOST_S = 30.0

Ask = Callable[[bytes, Callable[[Any, Exception | None], None]], None]
"""Sends a sealed `QueryRequest` to one citizen. The callback later gets its sealed `QueryAnswer`,
or the error."""


@dataclass(slots=True, eq=False)
class ReadReplica:
    """One citizen. `rank` is its place in the roster; the leader has 0. `ask` is None until it was
    called."""

    id: str
    ask: Ask | None = None
    rank: int = 0
    at: Position = NOTHING  # the position of its state, or an earlier one
    used: int = 0  # the number of the last call
    busy: dict[str, int] = field(default_factory=dict)  # queue -> call in progress
    avoided_until: float = 0.0  # monotonic time, s
    silent: int = 0  # how many calls in a row it has not answered


class Replicas:
    """All citizens."""

    def __init__(self) -> None:
        self.number = 0
        """The number of the government that the list is from."""
        self._known: dict[str, ReadReplica] = {}

    def update(self, roster: ReplicaRoster) -> None:
        """Replace the list by this roster."""
        self._known = {id: self._known.get(id) or ReadReplica(id) for id in roster.citizens}
        for rank, replica in enumerate(self._known.values()):
            replica.rank = rank
        self.number = roster.number

    def choose(
        self, queue: str, tried: Collection[str], since: Position, now: float
    ) -> tuple[ReadReplica | None, bool]:
        """The citizen to send a read to that must reflect `since`; and, if there is none, whether
        one will be free later. Prefers citizens that have that state already, then those that get
        it soonest; among them, the one unused for longest. The leader is last, as it has the most
        work."""
        able = [n for n in self._known.values() if n.id not in tried and n.avoided_until <= now]
        if since > NOTHING and len(tried) >= TRIES:
            able = [n for n in able if n.rank == 0]
        free = [n for n in able if queue not in n.busy]
        if not free:
            return None, bool(able)

        def cost(each: ReadReplica) -> tuple[bool, bool, int, int]:
            behind = each.at < since
            return behind, each.rank == 0, each.rank if behind else 0, each.used

        return min(free, key=cost), True

    def free(self, queue: str, now: float) -> int:
        """How many citizens could be called now for this queue."""
        return sum(n.avoided_until <= now and queue not in n.busy for n in self._known.values())

    def any_able(self, now: float) -> bool:
        """Whether any citizen can be called now."""
        return any(n.avoided_until <= now for n in self._known.values())

    def answers(self, replica: ReadReplica, at: Position | None, now: float) -> None:
        """The citizen has answered from its state at position `at`; None: it has no state."""
        replica.silent, replica.avoided_until = 0, 0.0
        if at is None:
            replica.avoided_until = now + AVOIDED_S
        elif at > replica.at:
            replica.at = at

    def avoid(self, replica: ReadReplica, now: float, silent: bool) -> None:
        """The citizen could not be reached, or was silent: do not call it for a while."""
        replica.silent += silent
        pause_s = min(AVOIDED_S * 2**replica.silent, AVOIDED_MOST_S)
        replica.avoided_until = now + pause_s
