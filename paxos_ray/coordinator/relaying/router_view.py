"""What the parts of `Engine` use of it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from paxos_ray.coordinator.relaying.citizen_calls import CitizenCalls
from paxos_ray.coordinator.relaying.discovery import Discovery
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.scheduling import ChangeCounter, Schedule
from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.wire.messages import TurnResult


class EngineView(Protocol):
    """The attributes and methods of `Engine` that its parts use."""

    island: str
    owner: str
    known: int
    members: dict[str, Member]
    government: Government | None
    changed: ChangeCounter
    times: Schedule
    discovery: Discovery
    citizens: CitizenCalls

    @property
    def leader(self) -> Member | None:
        """The leader, as far as this process knows."""

    def hear(self, member: Member, answer: TurnResult | bytes) -> TurnResult | None:
        """See `Engine.hear`."""

    def brought(self, ids: Iterable[str], top: Position | None) -> None:
        """See `Engine.brought`."""

    def release(self, member: Member, fruitless: bool = False) -> None:
        """See `Engine.release`."""

    def lost_leader(self) -> None:
        """See `Engine.lost_leader`."""
