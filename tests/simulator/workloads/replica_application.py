"""An application with replicated objects: each citizen has a `machines.Replica`."""

from collections.abc import Iterable
from typing import Any, NamedTuple, override

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.replica.event_buffer import EventRing
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import Reply
from tests.simulator.world.application import Application, Snapshot

EVENT_BYTES = 6_000


class ReplicaSnapshot(NamedTuple):
    """A snapshot of the list and the replica at log position `applied`."""

    applied: Position
    entries: Snapshot
    replica: object


class ReplicaApplication(Application):
    """Adds a replica to the list that every simulated island's checkers use.

    `replies` holds the replies to entries that this citizen applied itself, by position. `ring`
    holds the latest events.
    """

    __slots__ = ("replica", "replies", "ring")

    def __init__(self) -> None:
        super().__init__()
        self.replica = Replica()
        self.replies: dict[Position, list[Reply]] = {}
        self.ring = EventRing(EVENT_BYTES)

    @override
    def apply(self, entries: Iterable[Entry]) -> Entry | None:
        before = self.state.applied
        entries = tuple(entries)
        missing = super().apply(entries)
        for entry in entries:
            if before < entry.position <= self.state.applied:
                applied = self.replica.apply(entry)
                self.ring.append(entry.position, () if applied is None else applied.events)
                if applied is not None:
                    self.replies[applied.position] = applied.replies
        return missing

    @override
    def snapshot(self) -> ReplicaSnapshot:
        return ReplicaSnapshot(self.state.applied, self.state, self.replica.snapshot())

    @override
    def restore(self, snapshot: Any) -> None:
        super().restore(snapshot.entries)
        self.replica.restore(snapshot.replica)
        self.replies = {}
        self.ring.restart(self.state.applied)

    def value(self, name: str) -> int:
        """Return a counter's value, or 0 if it does not exist."""
        try:
            value: int = self.replica.query(name, "value")
        except UnknownObject:
            return 0
        return value
