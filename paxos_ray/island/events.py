"""Reads the events of an island, and adds those of operations that a client carries out. An
event that cannot be added is dropped: the operation matters more."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import TYPE_CHECKING

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.island.control import Control
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.events import START, EventList, IslandEvent, Rows, from_rows, to_rows
from paxos_ray.wire.requests import ExchangeEvents, ReadEvents

if TYPE_CHECKING:
    from paxos_ray.coordinator.relaying.members import Member

TIMEOUT_S = 2.0
"""How long an operation waits for its event to be added."""


def read_events(control: Control, deadline: Deadline, new: Rows = ()) -> tuple[IslandEvent, ...]:
    """The events that the coordinator has, with the `new` ones added. Raises the errors of
    `Control.ask`."""
    return from_rows(control.request(ReadEvents(new=new), deadline))


def tell_coordinator(control: Control, event: IslandEvent) -> None:
    """Add an event to a running island."""
    with contextlib.suppress(CallFailed, PaxosError):
        read_events(control, Deadline(TIMEOUT_S), to_rows([event]))


def tell_citizens(members: Iterable[Member], events: Iterable[IslandEvent]) -> list[IslandEvent]:
    """Add events to the copies of these citizens, which have no coordinator. Returns the events
    that they had."""
    merged, rows, deadline = EventList(), to_rows(events), Deadline(TIMEOUT_S)
    for member in members:
        with contextlib.suppress(CallFailed, PaxosError):
            call = member.citizen.request(ExchangeEvents(events=rows, since=START))
            known, _ = call.get(deadline.left_s(at_least=0.1))
            merged.merge(from_rows(known))
    return merged.events
