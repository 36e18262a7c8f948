"""Records the events that a relay notices, and exchanges them with the citizens' copies."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from ray.exceptions import RayError
from typing_extensions import override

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
    from_rows,
    to_rows,
)
from paxos_ray.wire.requests import ExchangeEvents
from paxos_ray.wire.settings import Settings

SHARE_DELAY_S = 0.2
"""New events are sent to the citizens after this time, when a failover is usually over."""

PULL_INTERVAL_S = 2.0
"""How often the coordinator asks one of the citizens for events, which the deputy may have sent."""

SHARE_TIMEOUT_S = 1.0
"""How long `EventLog.share` waits for the citizens."""


@dataclass(slots=True)
class _Contact:
    """The exchanges with one citizen."""

    sent: Mark = START  # of the relay's copy
    received: Mark = START  # of the citizen's
    exchange: asyncio.Task[None] | None = None  # one at a time, so that none pile up


class EventLog(EventRecorder):
    """A relay's copy of the events of `island`, whose citizens are `members`."""

    def __init__(self, island: str, settings: Settings, members: Mapping[str, Member]) -> None:
        super().__init__(island)
        self.changed = ChangeCounter()
        self.is_deputy = False
        """The deputy only sends events: it must not spend time on old ones during a failover."""
        self._settings = settings
        self._members = members
        self._contacts: dict[Member, _Contact] = {}
        self._postponed: list[IslandEvent] | None = None
        self._closed = False

    def hold(self) -> None:
        """Keep further events back, until `release`."""
        self._postponed = []

    def release(self) -> None:
        """Record the events that were kept back."""
        postponed, self._postponed = self._postponed or [], None
        for event in postponed:
            self.publish(event)

    @override
    def publish(self, event: IslandEvent) -> None:
        if self._postponed is None:
            super().publish(event)
        elif len(self._postponed) < MAX_EVENTS:
            self._postponed.append(event)

    @override
    def merge(self, events: Iterable[IslandEvent]) -> None:
        if self.known.merge(events):
            self.changed.notify()

    @override
    def rules_out_loss(self, voters: int) -> bool:
        introductions = filter(None, (member.introduction for member in self._members.values()))
        has_damage = self.known.has_damage or any(each.has_damage for each in introductions)
        # A voter that restarts from a file that was not synced may have forgotten its votes.
        may_forget = self._settings.storage is not None and not self._settings.storage_sync
        return voters >= 3 and not has_damage and not may_forget

    async def run(self) -> None:
        """Until `close`: send new events to all citizens, and ask them in turns for theirs."""
        seen, rounds = -1, 0
        while not self._closed:
            await self.changed.wait(seen, PULL_INTERVAL_S)
            await asyncio.sleep(SHARE_DELAY_S)
            seen, rounds = self.changed.count, rounds + 1
            self._begin_exchanges(None if self.is_deputy else rounds)

    async def share(self) -> None:
        """Exchange events with the citizens now, and wait briefly for that."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SHARE_TIMEOUT_S):
                while self._begin_exchanges(None):
                    await asyncio.wait([c.exchange for c in self._contacts.values() if c.exchange])

    def close(self) -> None:
        """End `run`."""
        self._closed = True

    def _begin_exchanges(self, turn: int | None) -> bool:
        """Call the citizens that lack events, and the one whose `turn` it is. Returns whether any
        lacks events."""
        self._contacts = {
            member: self._contacts.get(member) or _Contact()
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

    async def _exchange(self, member: Member, contact: _Contact) -> None:
        """Exchange events with a citizen. This bypasses `CitizenCalls`, so that it cannot make a
        citizen a suspect."""
        mark, rows = self.known.mark, to_rows(self.known.since(contact.sent))
        request = ExchangeEvents(events=rows, since=None if self.is_deputy else contact.received)
        try:
            news, received = await member.citizen.request(request)
        except (RayError, PaxosError):
            await asyncio.sleep(SHARE_DELAY_S)  # before the next attempt
            return
        has_restarted = contact.received != START and contact.received[0] != received[0]
        contact.sent, contact.received = START if has_restarted else mark, received
        self.merge(from_rows(news))
