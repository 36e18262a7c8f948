"""Summarizes an island's events for readers who do not know Paxos.

The summary covers what failed, what happened next, and whether anything was lost.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from paxos_ray import IslandEvent, IslandStatus

RECENT_S = 600.0
"""How long incidents and lost members stay on the overview. Matches the chart history."""

_FAILOVER_S = 60.0  # elections and pauses are attributed to failures at most this old

_FAILURES = {
    "silent": "stopped responding",
    "died": "died",
    "removed": "was removed because it did not respond",
}
_STATES = frozenset({"degraded", "down"})  # their causes are reported as separate events
_ENDINGS = frozenset({"returned", "alarm_ended", "quorum_regained", "coordinator"})
_RESOLUTIONS = frozenset({"alarm_ended", "healthy"})
_LOSSES = frozenset({"restored", "data_loss", "divergence", "values_lost"})
_EMBEDDED_NODE = "embedded"

_RISKS = frozenset({"elected", "quorum_regained", "resumed", "recovered"})
"""Event kinds that may involve lost writes, unless `nothing_lost` is set."""

_TOPICS = {
    "quorum_lost": "#quorum",
    "quorum_regained": "#quorum",
    "deputy": "#coordinator",
    "coordinator": "#coordinator",
}

_OUTCOMES = {
    "elected": "The others elected a new leader.",
    "joined": "A replacement replica joined.",
    "host_started": "A new host took its place and resumed from the stored state.",
    "returned": "It is responding again.",
    "restarted": "It was restarted from its disk.",
    "removed": "It was removed.",
    "quorum_regained": "A majority of the voters is back.",
    "coordinator": "Ray started another coordinator.",
}


@dataclass
class Incident:
    """A failure and the events that resulted from it. Incidents are numbered from 1."""

    number: int
    events: list[IslandEvent] = field(default_factory=list)

    @property
    def cause(self) -> IslandEvent:
        """The event that best describes the incident: the death, if a silent member died."""
        return next((event for event in self.events if event.kind == "died"), self.events[0])

    @property
    def title(self) -> str:
        """The cause, as a short sentence. Omits a failed member's ID and address."""
        cause = self.cause
        if cause.kind not in _FAILURES:
            return _title_of(cause)
        member = "The leader" if self.was_of_leader else f"A {cause.role or 'replica'}"
        return f"{member} {_FAILURES[cause.kind]}."

    @property
    def member(self) -> str | None:
        """The ID of the citizen or host that failed, if any."""
        return self.cause.subject if self.cause.kind in (*_FAILURES, "host_died") else None

    @property
    def outcome(self) -> str:
        """What happened next, in short sentences."""
        omitted = "silent", "died", *_RESOLUTIONS
        later = (event for event in self.events[1:] if event.kind not in omitted)
        steps = [_OUTCOMES.get(each.kind) or _title_of(each) for each in later]
        explanation = self.cause.detail if self.member is None else ""
        return " ".join([explanation, *steps]).strip()

    @property
    def resolved_at(self) -> float | None:
        """When the alarm or outage was declared over, or None if it has not been."""
        last = self.events[-1]
        return last.time if last.kind in _RESOLUTIONS else None

    @property
    def was_of_leader(self) -> bool:
        """Whether the member that failed was the leader."""
        return self.events[0].role == "leader"


def incidents_in(events: Sequence[IslandEvent]) -> list[Incident]:
    """Group events into incidents, oldest first."""
    incidents: list[Incident] = []
    ongoing: dict[str, Incident] = {}
    for event in events:
        # The only closing event after a recovery or a client's false alarm.
        if event.kind == "healthy":
            for topic in ongoing.keys() & _TOPICS.values():
                ongoing.pop(topic).events.append(event)
        if event.kind == "runs_failed":  # not a failure of the island itself
            continue
        topic = _TOPICS.get(event.kind) or event.replaces or event.subject or event.id
        incident = ongoing.get(topic)
        if event.kind in ("elected", "pause"):
            incident = _failure_before(event, incidents)
        elif event.severity == "info":
            if event.kind not in (*_OUTCOMES, *_ENDINGS):
                continue
        elif incident is None and event.kind not in _STATES:
            incident = ongoing[topic] = Incident(len(incidents) + 1)
            incidents.append(incident)
        if incident is not None:
            incident.events.append(event)
        if event.kind in _ENDINGS:
            ongoing.pop(topic, None)
    return incidents


def _failure_before(event: IslandEvent, incidents: list[Incident]) -> Incident | None:
    """Return the incident that caused an election or a pause."""
    for incident in reversed(incidents):
        first = incident.events[0]
        is_cause = first.kind in _FAILURES or first.kind in _TOPICS
        if event.kind == "elected":
            is_cause = incident.was_of_leader
        if is_cause and event.time - incident.events[-1].time < _FAILOVER_S:
            return incident
    return None


def _title_of(event: IslandEvent) -> str:
    return event.title or event.text


class Safety(NamedTuple):
    """The answer to "Was anything lost?", as a short title and a full explanation."""

    verdict: Literal["safe", "exposed", "unknown", "lost"]
    title: str
    text: str


def is_embedded(status: IslandStatus) -> bool:
    """Return whether the island runs in one process, without Ray."""
    return any(node.id == _EMBEDDED_NODE for node in status.nodes)


def safety_of(status: IslandStatus, events: Sequence[IslandEvent], now: float) -> Safety:
    """Assess whether a responsive island has lost acknowledged writes.

    Reports no loss only when the protocol guarantees it.
    """
    losses = [event for event in events if event.kind in _LOSSES]
    if losses and now - losses[-1].time < RECENT_S:
        last = losses[-1]  # the full text of a `data_loss` event ends with a long list
        text = f"{last.title} {last.detail}" if last.kind == "data_loss" else last.text
        return Safety("lost", "Data may be lost", text)
    if status.divergences:
        text = "Replicas diverged because a method is not deterministic."
        return Safety("lost", "Data may be lost", text)
    voters = [citizen for citizen in status.citizens if citizen.seat != "constituent"]
    alive = sum(voter.alive for voter in voters)
    if 2 * alive <= len(voters) and not is_embedded(status):
        text = "Nothing is lost if enough voters come back."
        if 2 * sum(voter.dead for voter in voters) >= len(voters):
            if status.storage is None:
                text = "Too many voters are dead, and the island is not stored on disk."
            if any(not citizen.dead for citizen in status.citizens):
                text += " `paxos-ray recover --dry-run` shows what the survivors have."
        return Safety("exposed", "Not known yet", text)
    if losses:
        return Safety("unknown", "Not recently", f"Earlier: {losses[-1].text}")
    for event in reversed(events):
        is_recent = now - event.time < RECENT_S
        if is_recent and event.kind in _RISKS and not event.nothing_lost:
            return Safety("unknown", "Not known", f"A loss cannot be ruled out. {event.text}")
    if is_embedded(status):
        return Safety("safe", "No loss on record", "No event reports lost data.")
    if len(voters) < 3:
        text = "With fewer than three voters, a single failure can lose data."
        return Safety("exposed", "Not so far", text)
    if any(event.lacks_past for event in events):
        text = "Nothing was lost since the first event. What happened before that is not recorded."
        return Safety("safe", "No loss on record", text)
    text = (
        "Every acknowledged write is intact. A write is acknowledged only once most voters have "
        f"it, and {alive} of {len(voters)} are alive."
    )
    return Safety("safe", "Nothing was lost", text)


def safety_after_shutdown(status: IslandStatus) -> Safety:
    """Describe what remains of an island's data after shutdown."""
    if status.storage is not None:
        text = f"It is stored in {status.storage} and resumes when it is launched again."
        return Safety("safe", "Its data is kept", text)
    text = "It was not stored on disk. Only its backups and archive remain, if it has any."
    return Safety("unknown", "Its data is gone", text)
