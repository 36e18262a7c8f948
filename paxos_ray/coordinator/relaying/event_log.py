"""Records the events that a relay notices, and exchanges them with the citizens' copies.

It also corrects the events of a relay that mistook its own isolation for an outage.

A relay that reaches no majority cannot tell whether the voters have failed or it has been cut off
from them. It records an outage, because an operator needs to know immediately. The truth emerges
when the partition heals and the other relays' events arrive. Each event's ID names the relay that
recorded it, and some events prove that this relay had a majority at the time.

A correction has the original's ID and a slightly earlier time, so it replaces the original in every
copy of the events. Any relay can make it, since Ray may stop the one that was isolated.
"""

import asyncio
import contextlib
import math
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, override

from ray.exceptions import RayError

from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.scheduling import ChangeCounter
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.events import (
    MAX_EVENTS,
    START,
    UNREACHABLE_HEAD,
    IslandEvent,
    Mark,
    Severity,
    duration,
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

COORDINATOR_VIEW = "coordinator"
"""The subject of a coordinator's `quorum_lost`, `quorum_regained` and `pause` events."""

_OBSERVER_LENGTH = 12  # of the 32 hex digits in an event's ID
_MARGIN_S = 2.0  # relays notice the same change at different times, and by different clocks
_TAKEOVER_S = 20.0  # another relay takes over within this time if it has a majority
_EARLIER_S = 0.001

_PROOFS = frozenset({"deputy", "deputy_lost"})
"""The kinds of events that show a majority, unless their relay has recorded an outage too."""

RELEVANT_KINDS = frozenset(
    {*_PROOFS, "quorum_lost", "quorum_regained", "down", "pause", "silent", "died", "left", "alarm"}
)
"""The kinds of events whose arrival can lead to a correction."""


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
        self._observer = new_observer()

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
        super().record(kind, severity, text, **{"id": event_id(self._observer), **fields})

    @override
    def publish(self, event: IslandEvent) -> None:
        if self._postponed is None:
            super().publish(event)
        elif len(self._postponed) < MAX_EVENTS:
            self._postponed.append(event)

    @override
    def merge(self, events: Iterable[IslandEvent]) -> None:
        new = self.known.merge(events)
        if any(event.kind in RELEVANT_KINDS for event in new):
            self.known.merge(corrections(self.known.events))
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
        return isolated_until(self._observer, self.known.events) > time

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


class _Outage(NamedTuple):
    """A period in which one relay reached no majority."""

    observer: str
    lost: IslandEvent
    until: float  # infinite if the relay never recorded the end

    def overlaps(self, since: float, until: float) -> bool:
        return self.lost.time - _MARGIN_S <= until and since <= self.until


def new_observer() -> str:
    """Return an ID for a relay, to pass to `event_id`."""
    return uuid.uuid4().hex[:_OBSERVER_LENGTH]


def event_id(observer: str) -> str:
    """Return a new event ID that names the relay that records the event."""
    return observer + uuid.uuid4().hex[_OBSERVER_LENGTH:]


def _observer_of(event: IslandEvent) -> str:
    return event.id[:_OBSERVER_LENGTH]


def corrections(events: Sequence[IslandEvent]) -> Iterator[IslandEvent]:
    """Yield replacements for the refuted events in `events`, which are in chronological order."""
    unrefuted = sorted(_outages(events), key=lambda outage: outage.lost.time)
    for outage in unrefuted[::-1]:  # the relay that took over may have been cut off later
        if outage.lost.severity != "error" or _is_refuted(outage, events, unrefuted):
            unrefuted.remove(outage)
            for event in events:
                if _observer_of(event) == outage.observer:
                    yield from _changed(event, _true_fields(event, outage))
    left: set[str | None] = set()
    for event in events:
        if event.kind == "left":
            left.add(event.citizen)
        elif event.kind in ("silent", "died") and event.citizen in left:
            # Another relay had yet to learn that the citizen was removed on purpose.
            effect = "stopped responding" if event.kind == "silent" else "exited"
            text = f"Replica {event.citizen} {effect} after leaving the island."
            yield from _changed(event, {"severity": "info", "text": text})


def isolated_until(observer: str, events: Sequence[IslandEvent]) -> float:
    """Return when a relay's latest outage ended if it was corrected, and otherwise `-inf`."""
    own = [outage for outage in _outages(events) if outage.observer == observer]
    return own[-1].until if own and own[-1].lost.severity != "error" else -math.inf


def _outages(events: Sequence[IslandEvent]) -> list[_Outage]:
    """Return the outages whose relay is known. Before 0.18, no two IDs shared an observer."""
    by_observer: dict[str, list[_Outage]] = defaultdict(list)
    counts = Counter(map(_observer_of, events))
    for event in events:
        observer = _observer_of(event)
        if event.kind == "quorum_lost" and counts[observer] > 1:
            by_observer[observer].append(_Outage(observer, event, math.inf))
        elif event.kind == "quorum_regained" and (own := by_observer[observer]):
            own[-1] = own[-1]._replace(until=min(own[-1].until, event.time))
    return [outage for own in by_observer.values() for outage in own]


def _is_refuted(outage: _Outage, events: Sequence[IslandEvent], outages: Sequence[_Outage]) -> bool:
    """Return whether another relay took over during an outage, and was not in `outages` then."""
    began = outage.lost.time
    latest = min(outage.until - _MARGIN_S, began + _TAKEOVER_S)
    for event in events:
        if event.kind in _PROOFS and began - _MARGIN_S <= event.time < latest:
            own = (each for each in outages if each.observer == _observer_of(event))
            if not any(each.overlaps(began, outage.until) for each in own):
                return True
    return False


def _true_fields(event: IslandEvent, outage: _Outage) -> dict[str, Any]:
    """Return the fields to change in an event from the relay that saw this refuted outage."""
    is_coordinator = outage.lost.subject == COORDINATOR_VIEW
    relay, other = ("coordinator", "the deputy") if is_coordinator else ("deputy", "another relay")
    cut_off = f"The {relay} was cut off from a majority of the voters."
    if event.kind == "pause" and event.pause_s:
        if event.time < outage.lost.time or event.time - event.pause_s >= outage.until - _MARGIN_S:
            return {}
        title = f"Writes continued through {other}."
        text = (
            f"{title} Only those that could reach nothing but the isolated {relay} waited, for "
            f"{duration(event.pause_s)}."
        )
        return {"text": text, "title": title, "pause_s": None}
    if not outage.overlaps(event.time, event.time):
        return {}
    if event.id == outage.lost.id:
        served = f"{other.capitalize()} could still reach them and kept serving their clients."
        text = f"{cut_off} {served}"
        return {"severity": "warning", "text": text, "title": cut_off, "detail": served}
    if event.kind == "down":
        text = f"The island is degraded. {cut_off}"
        return {"kind": "degraded", "severity": "warning", "text": text}
    if event.kind == "silent":
        text = f"The isolated {relay} could not reach replica {event.citizen}."
        return {"severity": "info", "text": text}
    if event.kind == "alarm":
        text = f"The isolated {relay} raised an alarm about {event.subject}."
        if event.subject == UNREACHABLE_HEAD:
            text = f"The isolated {relay} could not reach the Ray head either."
        return {"text": text, "detail": text}
    return {}


def _changed(event: IslandEvent, fields: dict[str, Any]) -> Iterator[IslandEvent]:
    """Yield a replacement for an event, unless it already has these fields."""
    if replace(event, **fields) != event:
        yield replace(event, time=event.time - _EARLIER_S, **fields)
