"""What an island tells its operators: its event history and its current alarms.

The history is a bounded list that every citizen has a copy of. It is kept outside the log, because
it is needed most when nothing can be committed. Copies are merged by event ID. Only status reports
and messages may depend on it.
"""

import math
import re
import time
import uuid
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple

from paxos_ray.released_names import keep_names
from paxos_ray.wire.fields import from_fields

MAX_EVENTS = 500

DAMAGE = frozenset({"divergence", "values_lost"})
"""The event kinds after which a surviving citizen may be missing acknowledged data."""

NOTHING_LOST = "No acknowledged write was lost."

REDACTED = "The details were removed after an erasure."

_QUOTING_KINDS = frozenset({"runs_failed", "alarm", "degraded", "values_lost"})
"""The event kinds that can quote an actor's key, run IDs or errors."""

Severity = Literal["info", "warning", "error"]

Rows = tuple[tuple[Any, ...], ...]
"""Events as tuples of fields. Messages use these because earlier releases do not have the class."""

Mark = tuple[str, int]
"""A point in one copy's history: the copy's ID and the number of events it had received."""

START: Mark = ("", 0)


@dataclass(frozen=True, slots=True)
class IslandEvent:
    """A notable event in an island's history.

    Attributes:
        time: When the event was observed, in seconds since the epoch, according to the observing
            node's clock.
        kind: One of the kinds listed below. Later releases may add more.
        severity: `info`, `warning` or `error`.
        text: A human-readable description. The wording may change.
        citizen: The affected citizen, if any.
        node_id: The affected node, if any.
        pause_s: For a `pause`, the longest time that a write waited at the coordinator or its
            deputy, or None if no write was waiting. A retried write is timed from its first
            attempt. If the coordinator was also lost, the text says "at least", because the time
            that clients took to reach the deputy is not measured. If no relay reached a majority,
            this is how long that lasted.
        subject: The affected citizen, host, durable actor group or alarm, or `coordinator` for its
            view of the majority. Empty if there is none.
        replaces: The lost citizen or host that a new one replaced.
        id: An ID that is unique within the island.
        title: A headline for a long `text`. May be empty.
        detail: The sentences to display below the title. May be empty.
        role: For `silent` and `died`, the citizen's role: `leader`, `former leader`, `voter` or
            `read replica`.
        address: The address of the affected citizen's or host's node, if known.
        nothing_lost: Whether the protocol guarantees that this failover, restart or recovery lost
            no acknowledged writes. The guarantee requires at least three voters, no
            `storage_sync=False`, no replica divergence and no lost large values. It says nothing
            about earlier events, and False does not mean that a write was lost.
        lacks_past: For `coordinator`, whether the new coordinator found no record of the island's
            start.

    #### Event kinds

    - `silent`, `died`, `removed`: A citizen stopped responding, is known to be dead, or was given
      up on.
    - `returned`, `restarted`: A citizen is responding again, or resumed from its file.
    - `joined`, `join_failed`: A new citizen copied the state, or could not be started.
    - `promoted`, `left`: A citizen became a voter, or left as planned.
    - `elected`, `handover`: A new leader took over, after a failure or as planned.
    - `pause`: Writes were delayed.
    - `quorum_lost`, `quorum_regained`, `disk`: Writes are waiting for a majority or for disk space,
      or have resumed. If it turns out that only a relay was cut off and another kept serving, its
      `quorum_lost` is corrected to a warning, `down` to `degraded`, `silent` to `info`, and `pause`
      to one without `pause_s`.
    - `coordinator`, `deputy`: The coordinator restarted, or clients failed over to the deputy.
    - `deputy_lost`: A deputy stopped responding and is being replaced.
    - `node_lost`: A citizen's node left the cluster.
    - `link`: A relay cannot reach a node that other voters can.
    - `launched`, `scaling`, `renewal`, `upgraded`, `backup`, `shutdown`, `resumed`, `recovered`:
      The named operation was performed on the island.
    - `restored`, `data_loss`, `values_lost`, `divergence`: Acknowledged data may have been lost
      because of a restore, a recovery, lost large values or diverging replicas.
    - `host_died`, `host_started`: A host died or started.
    - `actors_deployed`, `actors_scaled`, `actors_settled`, `actors_removed`: A durable actor group
      changed.
    - `alarm`, `alarm_ended`: An alarm has been active for 5 s, or clear for 10 s. The coordinator
      checks every 5 s. The alarm about failed runs does not generate these events.
    - `runs_failed`: Some of a group's runs failed. Subsequent failures are aggregated for one
      minute. While they continue, this interval doubles each time, up to one hour.
    - `page_action`: A user retried, cancelled or signaled a run, or retried dead messages, from the
      live page.
    - `degraded`, `down`: The island has been in this health state for 10 s, or for 60 s after a
      planned change. While it only waits for new citizens, it reports its progress as `scaling`
      events for ten minutes instead.
    - `healthy`: The island is healthy again after a failure or a change.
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
    """Create an event at the current time. With `nothing_lost`, its text ends by saying so."""
    if fields.get("nothing_lost"):
        text += " " + NOTHING_LOST
    return IslandEvent(time.time(), kind, severity, text, **fields)


def redacted(event: IslandEvent) -> IslandEvent:
    """Remove the details that might quote an actor's data from an event.

    The redacted event is dated an instant earlier so that it replaces the original in every
    `EventList`, in any release.
    """
    if event.kind not in _QUOTING_KINDS or event.detail == REDACTED:
        return event
    title = "The island is degraded." if event.kind == "degraded" else event.title
    text = f"{title} {REDACTED}".lstrip()
    earlier = math.nextafter(event.time, 0)
    return replace(event, time=earlier, text=text, title=title, detail=REDACTED)


def to_rows(events: Iterable[IslandEvent]) -> Rows:
    """Convert events to rows for a message."""
    return tuple(map(_fields, events))


def from_rows(rows: Rows) -> tuple[IslandEvent, ...]:
    """Convert a message's rows back to events."""
    return tuple(map(_from_row, rows))


def _from_row(row: tuple[Any, ...]) -> IslandEvent:
    event = from_fields(IslandEvent, row)
    return event if len(row) > _FIELDS_IN_0_7 else completed(event)


def completed(event: IslandEvent) -> IslandEvent:
    """Fill in the fields that an event from release 0.7 or earlier is missing."""
    return replace(event, **event_fields(event.kind, event.text))


class EventList:
    """One copy of an island's event history, holding at most `limit` events."""

    def __init__(self, limit: int = MAX_EVENTS) -> None:
        self._limit = limit
        self._id = uuid.uuid4().hex
        self._count = 0
        self._events: dict[str, IslandEvent] = {}
        self._numbers: dict[str, int] = {}  # the value of `_count` when each event arrived
        self.has_damage = False
        """Whether the list has ever contained an event whose kind is in `DAMAGE`."""

    @property
    def events(self) -> list[IslandEvent]:
        """All events, oldest first."""
        return sorted(self._events.values(), key=_order)

    @property
    def mark(self) -> Mark:
        """The current point in this copy's history, to pass to `since`."""
        return self._id, self._count

    def since(self, mark: Mark) -> list[IslandEvent]:
        """Return the events that arrived after `mark`, or all if it came from another copy."""
        count = mark[1] if mark[0] == self._id else 0
        return [self._events[id] for id, number in self._numbers.items() if number > count]

    def merge(self, events: Iterable[IslandEvent]) -> list[IslandEvent]:
        """Add events and return the new ones that were retained.

        If two processes observe the same thing, their events share an ID and the earlier one wins.
        """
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
        """Choose the event to evict: the oldest one for the most common kind and subject.

        The kind is chosen first, then the subject within it. A flapping condition therefore evicts
        only its own events.
        """
        events = self.events
        for key in (attrgetter("kind"), attrgetter("subject")):
            ((commonest, _),) = Counter(map(key, events)).most_common(1)
            events = [event for event in events if key(event) == commonest]
        return events[0]


_order = attrgetter("time", "id")


AlarmKind = Literal[
    "run_failed",
    "run_paused",
    "children_blocked",
    "step_without_node",
    "step_blocked",
    "step_dying",
    "work_stalled",
    "long_turn",
    "dead_messages",
    "message_backlog",
    "migration_failed",
    "class_problem",
    "host_start_failed",
    "host_unresponsive",
    "slots_without_host",
    "environment_lost",
    "group_not_started",
    "head_unreachable",
    "coordinator_lost",
    "link_broken",
    "government_unstable",
    "coordinator_distant",
    "replica_distant",
    "replica_slow",
    "replica_damaged",
    "replicas_diverged",
    "method_stuck",
    "install_failed",
    "file_unusable",
    "foreign_files",
    "scrub_overdue",
    "island_full",
    "island_nearly_full",
    "disk_low",
    "memory_low",
    "buffer_filling",
    "archive_failed",
    "archive_behind",
    "spot_majority",
    "island_held",
    "mixed_releases",
    "release_too_old",
    "upgrade_needed",
    "python_needed",
    "other",
]
"""Users' monitoring depends on these, so they never change. The manual explains each."""


class Alarm(NamedTuple):
    """A current problem.

    Attributes:
        kind: The type of problem.
        name: Distinguishes alarms of the same kind. Events store it as their subject, and other
            releases match it, so it must not be reworded.
        text: What is wrong and what to do. The first sentence may become the health reason.
    """

    kind: AlarmKind
    name: str
    text: str


UNREACHABLE_HEAD: Final = "the unreachable head"

# `IslandReport.program_alarms` identifies these three kinds only by name.

LOST_COORDINATOR: Final = "the lost coordinator"


def disk_alarm_name(address: str) -> str:
    """Return the name of the alarm about the disk of the node at this address."""
    return f"the disk of the node at {address}"


def start_alarm_name(group: str) -> str:
    """Return the alarm name for an embedded island's group that is needed but cannot start."""
    return f"the actors {group!r} without a host"


def counted(number: int, noun: str) -> str:
    """Format a count with its noun, such as `1 host` or `2 hosts`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def sentence(clause: str) -> str:
    """Capitalize a clause and end it with a period. It must not start with an ID or a name."""
    return clause[:1].upper() + clause[1:].removesuffix(".") + "."


def duration(seconds: float) -> str:
    """Format a duration, such as `41 ms`, `2.5 s` or `12 min`."""
    if seconds < 0.9995:
        return f"{max(1, round(1000 * seconds))} ms"
    return f"{seconds:.1f} s" if seconds < 120 else f"{seconds / 60:,.0f} min"


# -- texts of old releases -----------------------------------------------------------------
#
# Parses texts from earlier releases to fill in their missing fields.
#
# A stored island's files may still contain events from releases up to 0.7. No other code makes
# decisions based on the wording of this package's messages.

_MEMBER = re.compile(r"The (leader|former leader|voter|read replica) ")
_ADDRESS = re.compile(r" on ([\d.]+|\S+:\S+)[ ,]")
_HOST = re.compile(r"The host \S+(.*?)(?: on \S+)? is (?:gone|lost):")


def event_fields(kind: str, text: str) -> dict[str, Any]:
    """Derive the `IslandEvent` fields that come after `id` from an event's text."""
    member = _MEMBER.match(text) if kind in ("silent", "died") else None
    address, host = _ADDRESS.search(text), _HOST.match(text)
    clause = re.split("[.:,] " if kind == "pause" else "[.:] ", text.removeprefix("Alarm: "))[0]
    title = re.sub("^(a|the) ", lambda article: article[0].capitalize(), clause.removesuffix("."))
    return {
        "title": f"A host{host[1]} died." if host else f"{title}.",
        "detail": text.partition(". ")[2].partition(" At risk: ")[0],
        "role": member and member[1],
        "address": address and address[1],
        "nothing_lost": "No acknowledged write was lost." in text,
        "lacks_past": "It knows of no earlier events." in text,
    }


keep_names(__name__)
