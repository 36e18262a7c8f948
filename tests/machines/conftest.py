"""A log that tests feed to replicas, without the protocol."""

from collections.abc import Sequence
from typing import Any

import pytest

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import Operation, encode_batch, encode_open
from paxos_ray.machines.replica.replica import Applied, Replica
from paxos_ray.machines.replies import Reply


class ScriptedLog:
    """Entries in order. Each is applied to `replica` when it is appended. Tests choose the
    stamps."""

    def __init__(self) -> None:
        self.replica = Replica()
        self.entries: list[Entry] = []
        self.stamp = 0
        self.govern()

    def append(self, body: object, stamp: int | None = None) -> Applied:
        """Append an entry of the application. By default it has the stamp of the last entry."""
        top = self.entries[-1].position
        applied = self._add(Position(top.government, top.entry + 1), body, stamp)
        assert applied is not None
        return applied

    def govern(self, stamp: int | None = None) -> None:
        """Append a government. The state machines ignore its body."""
        number = self.entries[-1].position.government if self.entries else 0
        assert self._add(Position(number + 1, 0), object(), stamp) is None

    def open(self, lifetime_ms: int = 1_000, stamp: int | None = None) -> Position:
        """Open a session and return its name."""
        return self.append(encode_open(lifetime_ms), stamp).position

    def batch(
        self,
        session: Position,
        first: int,
        operations: Sequence[Operation],
        acknowledged: int = 0,
        stamp: int | None = None,
    ) -> list[Reply]:
        """Append a batch and return its replies."""
        return self.append(encode_batch(session, first, acknowledged, operations), stamp).replies

    def replay(self, replica: Replica) -> Replica:
        """Apply all entries to another replica, which may have started from a snapshot. Return
        it."""
        for entry in self.entries:
            replica.apply(entry)
        return replica

    def _add(self, position: Position, body: object, stamp: int | None) -> Applied | None:
        previous = self.entries[-1].position if self.entries else NOTHING
        self.stamp = self.stamp if stamp is None else stamp
        self.entries.append(Entry(position, previous, self.stamp, body))
        return self.replica.apply(self.entries[-1])


@pytest.fixture
def log() -> ScriptedLog:
    return ScriptedLog()


@pytest.fixture
def new_log() -> type[ScriptedLog]:
    return ScriptedLog


def increment(name: str, n: Any = 1) -> Operation:
    return (name, "increment", (n,))


@pytest.fixture(name="increment")
def _increment() -> Any:
    return increment
