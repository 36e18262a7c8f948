"""Reads an island's events and records events for client-side operations.

An event that cannot be recorded is dropped, so that it does not fail the operation.
"""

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
    """Add the `new` events and return the coordinator's list. Raises like `Control.ask`."""
    return from_rows(control.request(ReadEvents(new=new), deadline))


def tell_coordinator(control: Control, event: IslandEvent, timeout_s: float = TIMEOUT_S) -> bool:
    """Add an event to a running island, and return whether it confirmed that."""
    try:
        read_events(control, Deadline(timeout_s), to_rows([event]))
    except CallFailed, PaxosError:
        return False
    return True


def tell_citizens(members: Iterable[Member], events: Iterable[IslandEvent]) -> list[IslandEvent]:
    """Send events directly to citizens that have no coordinator.

    Returns the events that the citizens already had.
    """
    merged, rows, deadline = EventList(), to_rows(events), Deadline(TIMEOUT_S)
    for member in members:
        with contextlib.suppress(CallFailed, PaxosError):
            call = member.citizen.request(ExchangeEvents(events=rows, since=START))
            known, _ = call.get(deadline.left_s(at_least=0.1))
            merged.merge(from_rows(known))
    return merged.events
