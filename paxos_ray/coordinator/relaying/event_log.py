"""Records the events that a relay notices, and exchanges them with the citizens' copies."""

import asyncio
import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, override

from ray.exceptions import RayError

from paxos_ray.coordinator.relaying import isolation
from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.scheduling import ChangeCounter
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.events import (
    MAX_EVENTS,
    START,
    IslandEvent,
    Mark,
    Severity,
    from_rows,
    to_rows,
)
from paxos_ray.wire.requests import ExchangeEvents
from paxos_ray.wire.settings import Settings

SHARE_DELAY_S = 0.2
"""The delay before new events are sent to the citizens. A failover is usually over by then."""

PULL_INTERVAL_S = 2.0
"""How often the coordinator polls one citizen for events that the deputy may have sent."""

SHARE_TIMEOUT_S = 1.0
"""How long `EventLog.share` waits for the citizens."""


@dataclass(slots=True)
class _ExchangeState:
    """The state of the event exchange with one citizen."""

    sent: Mark = START  # the position in the relay's copy
    received: Mark = START  # the position in the citizen's copy
    exchange: asyncio.Task[None] | None = None  # one at a time, so that none pile up


class EventLog(EventRecorder):
    """A relay's copy of an island's events, synchronized with the citizens in `members`."""

    def __init__(self, island: str, settings: Settings, members: Mapping[str, Member]) -> None:
        super().__init__(island)
        self.changed = ChangeCounter()
        self.is_deputy = False
        """Whether this is the deputy, which only sends events until `include_past` is called.

        The deputy must not spend time on old events during a failover.
        """
        self._includes_past = False
        self._settings = settings
        self._members = members
        self._contacts: dict[Member, _ExchangeState] = {}
        self._postponed: list[IslandEvent] | None = None
        self._closed = False
        self._observer = isolation.new_observer()

    def include_past(self) -> None:
        """Have a deputy fetch earlier events too, because it now reports them."""
        self._includes_past = True
        self._contacts = {}

    @property
    def _only_sends(self) -> bool:
        return self.is_deputy and not self._includes_past

    def hold(self) -> None:
        """Buffer new events until `release` is called."""
        self._postponed = []

    def release(self) -> None:
        """Record the buffered events."""
        postponed, self._postponed = self._postponed or [], None
        for event in postponed:
            self.publish(event)

    @override
    def record(self, kind: str, severity: Severity, text: str, **fields: Any) -> None:
        super().record(kind, severity, text, **{"id": isolation.event_id(self._observer), **fields})

    @override
    def publish(self, event: IslandEvent) -> None:
        if self._postponed is None:
            super().publish(event)
        elif len(self._postponed) < MAX_EVENTS:
            self._postponed.append(event)

    @override
    def merge(self, events: Iterable[IslandEvent]) -> None:
        new = self.known.merge(events)
        if any(event.kind in isolation.RELEVANT_KINDS for event in new):
            self.known.merge(isolation.corrections(self.known.events))
        if new:
            self.changed.notify()

    @override
    def rules_out_loss(self, voters: int) -> bool:
        introductions = filter(None, (member.introduction for member in self._members.values()))
        has_damage = self.known.has_damage or any(each.has_damage for each in introductions)
        # A voter that restarts from a file written without fsync may have forgotten its votes.
        may_forget = self._settings.storage is not None and not self._settings.storage_sync
        return voters >= 3 and not has_damage and not may_forget

    @override
    def was_isolated_after(self, time: float) -> bool:
        return isolation.isolated_until(self._observer, self.known.events) > time

    async def run(self) -> None:
        """Push new events to all citizens and poll them round-robin, until `close` is called."""
        seen, rounds = -1, 0
        while not self._closed:
            await self.changed.wait(seen, PULL_INTERVAL_S)
            await asyncio.sleep(SHARE_DELAY_S)
            seen, rounds = self.changed.count, rounds + 1
            self._begin_exchanges(None if self._only_sends else rounds)

    async def share(self) -> None:
        """Exchange events with the citizens now and wait briefly for the exchange to finish."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SHARE_TIMEOUT_S):
                while self._begin_exchanges(None):
                    await asyncio.wait([c.exchange for c in self._contacts.values() if c.exchange])

    def close(self) -> None:
        """Stop `run`."""
        self._closed = True

    def _begin_exchanges(self, turn: int | None) -> bool:
        """Call the citizens that are missing events, plus the one that `turn` selects.

        Returns whether any citizen is missing events.
        """
        self._contacts = {
            member: self._contacts.get(member) or _ExchangeState()
            for member in self._members.values()
            if member.able and member.introduction is not None
        }
        lacking = False
        for number, (member, contact) in enumerate(self._contacts.items()):
            lacks = contact.sent != self.known.mark
            lacking = lacking or lacks
            is_due = lacks or (turn is not None and turn % len(self._contacts) == number)
            if is_due and (contact.exchange is None or contact.exchange.done()):
                contact.exchange = spawn(self._exchange(member, contact))
        return lacking

    async def _exchange(self, member: Member, contact: _ExchangeState) -> None:
        """Exchange events with a citizen.

        Bypasses `CitizenCalls` so that a failed exchange cannot cause the citizen to be suspected.
        """
        mark, rows = self.known.mark, to_rows(self.known.since(contact.sent))
        request = ExchangeEvents(events=rows, since=None if self._only_sends else contact.received)
        try:
            news, received = await member.citizen.request(request)
        except RayError, PaxosError:
            await asyncio.sleep(SHARE_DELAY_S)  # before the next attempt
            return
        has_restarted = contact.received != START and contact.received[0] != received[0]
        contact.sent, contact.received = START if has_restarted else mark, received
        self.merge(from_rows(news))
