"""The events of an island: a bounded list, of which every citizen has a copy.

The list is not in the log, because it is needed most when nothing can be committed. Copies are
merged by the ids of their events. Nothing but status and messages may depend on it."""

from __future__ import annotations

import math
import time
import uuid
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Any, Literal

from paxos_ray.released_names import keep_names
from paxos_ray.wire import legacy_texts
from paxos_ray.wire.fields import from_fields

MAX_EVENTS = 500

DAMAGE = frozenset({"divergence", "values_lost"})
"""The kinds of events after which a surviving citizen may lack acknowledged data."""

NOTHING_LOST = "No acknowledged write was lost."

REDACTED = "The details were removed after an erasure."

_QUOTING_KINDS = frozenset({"runs_failed", "alarm", "degraded", "values_lost"})
"""The kinds of events that can quote an actor's key, run ids or errors."""

Severity = Literal["info", "warning", "error"]

Rows = tuple[tuple[Any, ...], ...]
"""The fields of events. Messages have these, because earlier releases lack the class."""

Mark = tuple[str, int]
"""A point in the history of one copy: its id, and how many events it had taken by then."""

START: Mark = ("", 0)


@dataclass(frozen=True, slots=True)
class IslandEvent:
    """Something that has happened to an island.

    - `time`: when it was noticed, in seconds since the epoch, by the clock of the node that did.
    - `kind`: one of those that are listed below. Later releases may add kinds.
    - `text`: the event in plain sentences. Their wording may change.
    - `citizen`, `node_id`: the citizen and the node concerned, if any.
    - `pause_s`: of a `pause`, the longest time that a write waited at the coordinator or its
      deputy; None if no write was waiting. A write that was sent again counts from its first
      attempt. If the coordinator was lost, too, the text says "at least", because the time until
      clients reached the deputy is not measured.
    - `subject`: the citizen, host, group of durable actors or alarm concerned; else empty.
    - `replaces`: the lost citizen or host whose place a new one has taken.
    - `id`: unique in the island.
    - `title`, `detail`: a headline for a long `text`, and the sentences to show below it. Both may
      be empty.
    - `role`: of a citizen that is `silent` or has `died`: `leader`, `former leader`, `voter` or
      `read replica`.
    - `address`: that of the node of the citizen or host concerned, if it is known.
    - `nothing_lost`: whether the protocol guarantees that this failover, restart or recovery has
      lost no acknowledged write. That needs at least three voters, no `storage_sync=False`, no
      replicas that have disagreed, and no lost large values. It says nothing about earlier events,
      and False does not mean that a write was lost.
    - `lacks_past`: whether a new `coordinator` has found no record of the island's beginning.

    The kinds are:

    - `silent`, `died`, `removed`: a citizen has stopped answering, is known to be dead, or was
      given up.
    - `returned`, `restarted`: a citizen answers again, or has resumed from its file.
    - `joined`, `join_failed`: a new citizen has copied the state, or cannot be started.
    - `promoted`, `left`: a citizen has become a voter, or has left as planned.
    - `elected`, `handover`: there is a new leader, after a failure or as planned.
    - `pause`: writes have waited.
    - `quorum_lost`, `quorum_regained`, `disk`: writes wait for a majority or for disk space, or
      they continue.
    - `coordinator`, `deputy`: the coordinator was restarted, or clients have turned to the deputy.
    - `node_lost`: a citizen's node has left the cluster.
    - `launched`, `scaling`, `renewal`, `upgraded`, `backup`, `shutdown`, `resumed`, `recovered`:
      this operation was done on the island.
    - `restored`, `data_loss`, `values_lost`, `divergence`: acknowledged data may be lost, by a
      restore, a recovery, the loss of large values, or replicas that disagree.
    - `host_died`, `host_started`: a host has died or started.
    - `actors_deployed`, `actors_scaled`, `actors_settled`, `actors_removed`: a group of durable
      actors has changed.
    - `alarm`, `alarm_ended`: an alarm has lasted for 5 s, or has been over for 10 s. The
      coordinator checks every 5 s. The alarm about failed runs makes none of these.
    - `runs_failed`: runs of a group have failed. Further failures are added up for a minute, and
      while they go on, for twice as long each time, up to an hour.
    - `page_action`: a user retried, cancelled or signaled a run, or retried dead messages, from the
      live page.
    - `degraded`, `down`: the island has had this health for 10 s, or for 60 s while it grows.
    - `healthy`: the island is healthy again after a failure or a change.
    """

    time: float
    kind: str
    severity: Severity
    text: str
    citizen: str | None = None
    node_id: str | None = None
    pause_s: float | None = None
    subject: str = ""
    replaces: str | None = None
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    title: str = ""
    detail: str = ""
    role: str | None = None
    address: str | None = None
    nothing_lost: bool = False
    lacks_past: bool = False


_fields = attrgetter(*IslandEvent.__match_args__)

_FIELDS_IN_0_7 = 10


def event_now(kind: str, severity: Severity, text: str, **fields: Any) -> IslandEvent:
    """An event that happens now. If `nothing_lost`, a last sentence of its text says so."""
    if fields.get("nothing_lost"):
        text += " " + NOTHING_LOST
    return IslandEvent(time.time(), kind, severity, text, **fields)


def redacted(event: IslandEvent) -> IslandEvent:
    """The event without the details that can quote an actor's data. A changed event is an instant
    earlier, so that it replaces the original in every `EventList`, in any release."""
    if event.kind not in _QUOTING_KINDS or event.detail == REDACTED:
        return event
    title = "The island is degraded." if event.kind == "degraded" else event.title
    text = f"{title} {REDACTED}".lstrip()
    earlier = math.nextafter(event.time, 0)
    return replace(event, time=earlier, text=text, title=title, detail=REDACTED)


def to_rows(events: Iterable[IslandEvent]) -> Rows:
    """The events as rows, for a message."""
    return tuple(map(_fields, events))


def from_rows(rows: Rows) -> tuple[IslandEvent, ...]:
    """The events in a message."""
    return tuple(map(_from_row, rows))


def _from_row(row: tuple[Any, ...]) -> IslandEvent:
    event = from_fields(IslandEvent, row)
    return event if len(row) > _FIELDS_IN_0_7 else completed(event)


def completed(event: IslandEvent) -> IslandEvent:
    """An event from release 0.7 or earlier, with the fields that were added since."""
    return replace(event, **legacy_texts.event_fields(event.kind, event.text))


class EventList:
    """One copy of an island's events. It keeps at most `limit`."""

    def __init__(self, limit: int = MAX_EVENTS) -> None:
        self._limit = limit
        self._id = uuid.uuid4().hex
        self._count = 0
        self._events: dict[str, IslandEvent] = {}
        self._numbers: dict[str, int] = {}  # `_count` at the arrival of each event
        self.has_damage = False
        """Whether the list has had an event of a kind in `DAMAGE`."""

    @property
    def events(self) -> list[IslandEvent]:
        """All events, the oldest first."""
        return sorted(self._events.values(), key=_order)

    @property
    def mark(self) -> Mark:
        """The present point, for `since`."""
        return self._id, self._count

    def since(self, mark: Mark) -> list[IslandEvent]:
        """The events that have arrived after `mark`; all if that is the mark of another copy."""
        count = mark[1] if mark[0] == self._id else 0
        return [self._events[id] for id, number in self._numbers.items() if number > count]

    def merge(self, events: Iterable[IslandEvent]) -> list[IslandEvent]:
        """Add these events, and return those that are new and were kept. If two processes have
        noticed the same thing, their events have one id, and the earlier one is kept."""
        before = self.mark
        for event in events:
            known = self._events.get(event.id)
            if known is None or event.time < known.time:
                self._count += 1
                self._events[event.id], self._numbers[event.id] = event, self._count
                self.has_damage = self.has_damage or event.kind in DAMAGE
        while len(self._events) > self._limit:
            id = self._most_repeated().id
            del self._events[id], self._numbers[id]
        return [] if self.mark == before else self.since(before)

    def _most_repeated(self) -> IslandEvent:
        """The event to drop: the oldest about the most frequent subject of the most frequent kind.
        So a cause that flaps displaces only its own events."""
        events = self.events
        for key in (attrgetter("kind"), attrgetter("subject")):
            ((commonest, _),) = Counter(map(key, events)).most_common(1)
            events = [event for event in events if key(event) == commonest]
        return events[0]


_order = attrgetter("time", "id")


def counted(number: int, noun: str) -> str:
    """A number with its noun, such as `1 host` or `2 hosts`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def sentence(clause: str) -> str:
    """The clause with a full stop, and with a capital if it begins with an article."""
    if clause.startswith(("a ", "the ")):  # not an id or a name
        clause = clause[0].upper() + clause[1:]
    return clause.removesuffix(".") + "."


def duration(seconds: float) -> str:
    """A duration as text, such as `41 ms`, `2.5 s` or `12 min`."""
    if seconds < 0.9995:
        return f"{max(1, round(1000 * seconds))} ms"
    return f"{seconds:.1f} s" if seconds < 120 else f"{seconds / 60:,.0f} min"


keep_names(__name__)
