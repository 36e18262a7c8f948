"""Describe a recorded run's elections, silent citizens and membership changes.

A description states only what the records show. They do not show why a process exited, so no
citizen is described as killed. Every record ends eventually, so the end of a record counts only if
the island keeps running.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby, pairwise
from math import inf
from typing import Literal, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.recording.diagram import Diagram, Message, Seats, Track

_CLOCK_ERROR_MS = 5
"""How far an effect in one record may appear to precede its cause in another."""


@dataclass(frozen=True, slots=True)
class Incident:
    """A notable event in a recorded run.

    Attributes:
        begins: The start time on the diagram's timeline, in milliseconds.
        ends: The end time, in milliseconds.
        citizen: The ID of the citizen involved.
        text: A one-sentence description.
        detail: Additional sentences.
        pause_ms: Set if the island could not commit during the incident.
    """

    begins: float
    ends: float
    kind: Literal["founding", "election", "handover", "silence", "restart", "membership"]
    severity: Literal["info", "warning", "error"]
    citizen: str
    text: str
    detail: str = ""
    pause_ms: float | None = None


def incidents(diagram: Diagram) -> list[Incident]:
    """Return a run's incidents, ordered by start time."""
    run = _Run(diagram)
    changes = list(_leader_changes(run))
    silences = [s for s in _silences(run) if not any(_explains(change, s) for change in changes)]
    found = [*_starts(run), *_memberships(run), *changes, *silences]
    return sorted(found, key=lambda incident: incident.begins)


def _explains(change: Incident, silence: Incident) -> bool:
    """Return whether the leader change already accounts for the silence."""
    overlaps = change.begins <= silence.ends and silence.begins <= change.ends
    return overlaps and change.kind != "handover" and change.citizen == silence.citizen


class _Step(NamedTuple):
    """A change in a citizen's role, and the record line that caused it."""

    track: Track
    at: float
    line: int

    @property
    def call(self) -> str:
        events = self.track.events
        return events[bisect_left(events, self.line, key=lambda event: event[1])][2]


@dataclass(slots=True)
class _Term:
    """A period of uninterrupted leadership by one citizen."""

    number: int  # the track's index
    track: Track
    government: int  # the term's first government
    begins: float
    top: Position  # the last entry that the leader committed
    writes: list[float]  # when the leader committed application entries
    candidacy: _Step | None  # None if the leader was not elected
    resignation: _Step | None  # None if it led until the end of its record

    @property
    def ends(self) -> float:
        return self.track.ends if self.resignation is None else self.resignation.at


class _Run:
    """A diagram with the indexes needed to find incidents."""

    def __init__(self, diagram: Diagram) -> None:
        self.diagram, self.tracks, self.duration = diagram, diagram.tracks, diagram.duration
        terms = [term for n, track in enumerate(self.tracks) for term in _terms(n, track)]
        self.terms = sorted(terms, key=lambda term: (term.government, term.begins))
        self.sent: dict[int, list[Message]] = defaultdict(list)
        self.asked: dict[tuple[str, str], list[Message]] = defaultdict(list)
        for message in diagram.messages:
            self.sent[message.sender].append(message)
            self.asked[message.to, message.cookie].append(message)
        self.formed: dict[int, float] = {}  # when each government was first committed
        self.reports: dict[str, list[float]] = defaultdict(list)  # times of death reports
        self.unrecorded: dict[int, str] = {}  # leaders without a record, keyed by government
        ids = {"None", *(track.id for track in self.tracks)}
        for track in self.tracks:
            for at, _, _, leader, government, *_ in track.states:
                self.formed[government] = min(at, self.formed.get(government, at))
                if leader not in ids:
                    self.unrecorded[government] = leader
            for at, line, _ in track.events if track.reports else ():
                if line in track.reports:
                    self.reports[track.reports[line]].append(at)

    def continues_after(self, track: Track, at: float) -> bool:
        """Return whether the run commits writes or outlasts a shutdown after `at`."""
        last_write = max((term.writes[-1] for term in self.terms if term.writes), default=0.0)
        return self.duration - at > track.timeout_ms or last_write > at + track.ping_ms

    def has_stopped(self, track: Track, by: float) -> bool:
        """Return whether the record ends by this time, other than from a write error."""
        if track.ends > by:
            return False
        same = (other for other in self.tracks if other.cookie == track.cookie)
        restarted = any(other.id == track.id and other.restarts > track.restarts for other in same)
        return restarted or not any(
            _is_answered(message) and message.sent > track.ends + track.ping_ms
            for message in self.asked[track.id, track.cookie]
        )

    def report(self, id: str, since: float, until: float) -> float | None:
        """Return when the citizen was first reported dead within the interval."""
        return min((at for at in self.reports[id] if since <= at <= until), default=None)

    def seats(self, at: float) -> Seats | None:
        """Return the last recorded government before the given time."""
        known = self.diagram.governments
        numbers = [n for n in known if self.formed.get(n, self.duration) <= at]
        return known[max(numbers)] if numbers else None

    def title(self, id: str, at: float) -> str:
        """Return the citizen's role at `at` and its ID, as the start of a sentence."""
        seats = self.seats(at)
        if seats is None or id not in seats.citizens:
            return f"The replica {id}"
        return f"The voter {id}" if id in seats.voters else f"The read replica {id}"


def _terms(number: int, track: Track) -> Iterator[_Term]:
    roles = [(role, list(states)) for role, states in groupby(track.states, lambda s: s[2])]
    steps = [_Step(track, *states[0][:2]) for _, states in roles]
    for index, (role, states) in enumerate(roles):
        if role == "leads":
            writes = [new[0] for old, new in pairwise(states) if new[5] and new[4:6] > old[4:6]]
            stood = index > 0 and roles[index - 1][0] == "stands"
            candidacy = steps[index - 1] if stood and steps[index].call != "receive" else None
            resignation = steps[index + 1] if index + 1 < len(steps) else None
            first, top = states[0], Position(*states[-1][4:6])
            yield _Term(number, track, first[4], first[0], top, writes, candidacy, resignation)


def _is_answered(message: Message) -> bool:
    """Return whether the intended recipient responded.

    A successor with the same ID denies the request.
    """
    return message.answered is not None and message.answer != "Denied"


# -- leader changes --------------------------------------------------------------------------


def _leader_changes(run: _Run) -> Iterator[Incident]:
    for old, new in pairwise([None, *run.terms, None]):
        first, end = old.top.government if old else 0, new.government if new else inf
        if between := sorted(number for number in run.unrecorded if first < number < end):
            yield from _unrecorded_leader_changes(run, old, between, new)
        elif old is not None and new is not None:
            yield _leader_change(run, old, new)
        elif old is not None and (last := _last_term(run, old)) is not None:
            yield last


def _unrecorded_leader_changes(
    run: _Run, old: _Term | None, governments: list[int], new: _Term | None
) -> Iterator[Incident]:
    """Yield the leader changes around governments whose leaders have no record.

    A record may have been lost with its node. In that case, the cause and any pause are unknown.
    """
    leaders = [(run.unrecorded[number], run.formed[number]) for number in governments]
    before = [(old.track.id, old.begins)] if old else []
    after = [(new.track.id, new.begins)] if new else []
    for (leader, _), (successor, at) in pairwise([*before, *leaders, *after]):
        if leader != successor:
            missing = leader if leader in run.unrecorded.values() else successor
            text = f"The leader {leader} was replaced; {successor} leads."
            detail = f"The record of {missing} is missing."
            yield Incident(at, at, "election", "warning", leader, text, detail)


def _leader_change(run: _Run, old: _Term, new: _Term) -> Incident:
    leader, successor = old.track.id, new.track.id
    log, is_lost = _log_after(run, old, new)
    if new.track.clock != old.track.clock:
        what = "The island stopped, and started again from its disks"
        text = f"{what if new.track.restarts else 'The records have a gap'}; {successor} leads."
        detail = f"The records do not show how much time passed. {log}".strip()
        severity: Literal["warning", "error"] = "error" if is_lost else "warning"
        begins = min(old.ends, new.begins)
        return Incident(begins, new.begins, "restart", severity, leader, text, detail)
    if old.resignation is None and not run.has_stopped(old.track, inf):
        text, at = f"The leader {leader} was replaced; {successor} leads.", new.begins
        detail = f"The record of {leader} is incomplete."
        return Incident(at, at, "election", "warning", leader, text, detail)
    if new.candidacy is None and old.resignation is not None and not is_lost:
        if new.government == old.top.government + 1:
            text = f"The leader {leader} handed over to {successor}, without an election."
            begins = min(old.ends, new.begins)
            return Incident(begins, new.begins, "handover", "info", leader, text)
    citizen, cause, noticed = _cause(run, old, new.candidacy, new.begins)
    begins, ends = _last_success(run, old, new.begins), new.begins
    pause = f"writes were not possible for up to {_time(ends - begins)}"
    before = [at for at in old.writes if at <= ends][-1:]
    if before and new.writes:
        if max(begins - before[0], new.writes[0] - ends) <= old.track.ping_ms:  # under load
            begins, ends = before[0], new.writes[0]
            pause = f"writes paused for {_time(ends - begins)}"
    result = f"{successor} leads again" if successor == leader else f"{successor} leads"
    won = f"The election was won by {successor}." if new.candidacy is not None else ""
    detail = " ".join(filter(None, (noticed, won, log)))
    text, severity = f"{cause}; {pause}; {result}.", "error" if is_lost else "warning"
    return Incident(begins, ends, "election", severity, citizen, text, detail, ends - begins)


def _last_term(run: _Run, term: _Term) -> Incident | None:
    """Return an incident if the run continues without a leader after this term."""
    if not run.continues_after(term.track, term.ends):
        return None
    if term.resignation is None and not run.has_stopped(term.track, run.duration):
        return None
    citizen, cause, noticed = _cause(run, term, None, run.duration)
    begins, ends = _last_success(run, term, run.duration), run.duration
    text = f"{cause}; no record shows a leader in the remaining {_time(ends - begins)}."
    return Incident(begins, ends, "election", "error", citizen, text, noticed, ends - begins)


def _cause(run: _Run, term: _Term, candidacy: _Step | None, by: float) -> tuple[str, str, str]:
    """Explain why a term had ended by the given time.

    Returns a citizen's ID, the start of a sentence about that citizen, and a sentence about how the
    problem was detected.
    """
    leader, resignation = term.track.id, term.resignation
    if resignation is None and run.has_stopped(term.track, by):
        report = run.report(leader, term.ends - _CLOCK_ERROR_MS, by)
        if report is not None:
            noticed = f"It was reported dead {_time(report - term.ends)} after its last step."
            return leader, f"The leader {leader} died", noticed
        noticed = "Its record ends here, and the others no longer heard from it."
        return leader, f"The leader {leader} stopped", noticed
    step = resignation
    if candidacy is not None and candidacy.at >= term.begins:
        is_interrupted = resignation is not None and resignation.call == "receive"
        if resignation is None or candidacy.at < resignation.at + is_interrupted * _CLOCK_ERROR_MS:
            step = candidacy
    if step is not None and step.call == "unreachable":
        id = step.track.reports[step.line]
        title = f"The leader {id}" if id == leader else run.title(id, step.at)
        lives = any(t.id == id and t.begins <= step.at and t.ends > by for t in run.tracks)
        return id, f"{title} was reported dead{', but was alive' if lives else ''}", ""
    if step is not None and step is resignation and (silent := _unanswered(run, term)):
        noticed = "A leader needs the answers of all voters in its majority."
        return silent[0], f"The leader {leader} got no answer from {_list(silent)}", noticed
    if step is not None and step is candidacy and step.call == "tick":
        return leader, f"The leader {leader} was not heard by {step.track.id} for too long", ""
    return leader, f"The leader {leader} was interrupted by an election", ""


def _rounds(run: _Run, term: _Term) -> Iterator[list[Message]]:
    """Yield the pulses that the leader sent during its term, newest first."""
    sent = run.sent[term.number]
    line = term.resignation.line if term.resignation is not None else None
    first = bisect_left(sent, term.begins, key=lambda message: message.sent)
    end = bisect_right(sent, term.ends, key=lambda message: message.sent)
    own = (message for message in reversed(sent[first:end]) if line is None or message.line < line)
    return (list(messages) for _, messages in groupby(own, lambda message: message.line))


def _unanswered(run: _Run, term: _Term) -> list[str]:
    """Return the citizens that made the leader resign by missing its last pulse."""
    if term.resignation is None or term.resignation.call not in ("sent", "tick"):
        return []
    pulse = next(_rounds(run, term), [])
    return sorted(m.to for m in pulse if not _is_answered(m) or (m.answered or 0) > term.ends)


def _last_success(run: _Run, term: _Term, by: float) -> float:
    """Return the last time, up to `by`, when the leader showed that it could commit."""
    times = [term.begins, *(at for at in term.writes if at <= by)]
    for pulse in _rounds(run, term):
        answered = pulse[0].answered
        if answered is not None and answered <= min(by, term.ends):
            if all(_is_answered(message) and message.answer == "Received" for message in pulse):
                times.append(answered)
                break
    return min(by, max(times))


def _log_after(run: _Run, old: _Term, new: _Term) -> tuple[str, bool]:
    """Check that the new leader's log contains everything the old leader committed.

    Returns a sentence describing the result, and whether entries were lost. The sentence is empty
    if the records are inconclusive.
    """
    governments = run.diagram.governments
    later = [number for number in governments if old.top.government < number <= new.government]
    after = governments[min(later)].after if later else None
    if after is None:
        return "", False
    if after < old.top and new.track.id == old.track.id and new.track.restarts:
        return "", False  # a sole voter commits entries before they reach its disk
    if after < old.top:
        lost = f"it had reached {old.top}, but goes on after {after}"
        return f"Committed entries of the log were lost: {lost}.", True
    return "No committed write was lost.", False


# -- citizens --------------------------------------------------------------------------------


def _silences(run: _Run) -> Iterator[Incident]:
    """Yield periods when a citizen was sent requests but completed no exchange.

    A period counts if it lasts for a full timeout, or for the remainder of a run that continues.
    """
    citizens: dict[tuple[str, str], list[int]] = defaultdict(list)
    for number, track in enumerate(run.tracks):
        citizens[track.id, track.cookie].append(number)
    for (id, cookie), numbers in citizens.items():
        last = max((run.tracks[n] for n in numbers), key=lambda track: track.restarts)
        asked = run.asked[id, cookie]
        own = [message for n in numbers for message in run.sent[n] if _is_answered(message)]
        ordered = sorted([*asked, *own], key=lambda message: message.sent)
        streaks = [(ok, list(messages)) for ok, messages in groupby(ordered, _is_answered)]
        for index, (is_answered, messages) in enumerate(streaks):
            begins = messages[0].sent
            if is_answered:
                continue
            if index + 1 < len(streaks):
                ends = streaks[index + 1][1][0].sent
                if messages[-1].sent - begins >= last.timeout_ms:
                    text = f"{run.title(id, begins)} did not answer for {_time(ends - begins)}."
                    yield Incident(begins, ends, "silence", "warning", id, text)
            elif run.continues_after(last, begins) and (len(messages) > 1 or id in run.reports):
                if incident := _last_silence(run, last, begins, messages[-1].sent, index > 0):
                    yield incident


def _last_silence(
    run: _Run, track: Track, begins: float, ends: float, has_answered: bool
) -> Incident | None:
    """Return the incident for a citizen that is never heard from again.

    Returns None if it had been removed, since removed citizens are stopped.
    """
    id, seats = track.id, run.seats(begins)
    if has_answered and seats is not None and seats.citizens.get(id) != track.cookie:
        return None
    report = run.report(id, min(begins, track.ends), ends + track.ping_ms)
    if report is None and ends - begins < track.timeout_ms / 2:
        return None
    text = f"{run.title(id, begins)} {'stopped answering' if has_answered else 'never answered'}"
    text += "." if report is None else ", and was reported dead."
    detail = "Its record ends here: its process ended, or no message reached it any more."
    if track.ends > begins + track.ping_ms:
        detail = "Its record shows that it was still running."
    begins, ends = min(begins, track.ends), max(ends, report or ends)
    return Incident(begins, ends, "silence", "warning", id, text, detail)


def _starts(run: _Run) -> Iterator[Incident]:
    for track in run.tracks:
        at, id = track.begins, track.id
        call = _Step(track, *track.states[0][:2]).call if track.states else None
        if track.restarts:
            text = f"The replica {id} restarted from its disk."
            yield Incident(at, at, "restart", "info", id, text)
        elif call in ("bootstrap", "refound"):
            how = "founded" if call == "bootstrap" else "recovered"
            yield Incident(at, at, "founding", "info", id, f"The island was {how} by {id}.")


def _memberships(run: _Run) -> Iterator[Incident]:
    """Yield the changes between consecutive governments, except leader changes."""
    governments = run.diagram.governments
    for number, new in sorted(governments.items()):
        old = governments.get(number - 1 if new.after is None else new.after.government)
        if old is None or number not in run.formed:
            continue
        left = [id for id in old.citizens if id not in new.citizens]
        came = [id for id in new.citizens if id not in old.citizens]
        promoted = [id for id in new.voters if id not in old.voters]
        demoted = [id for id in old.voters if id not in new.voters and id in new.citizens]
        parts = [f"{id} was removed" for id in left]
        parts += (f"{id} joined as a read replica" for id in came)
        if promoted:
            place = f" in place of {_list(demoted)}" if demoted else ""
            parts.append(
                f"{_list(promoted)} became {'voters' if promoted[1:] else 'a voter'}{place}"
            )
        else:
            parts += (f"{id} became a read replica" for id in demoted)
        if parts:
            at, id = run.formed[number], [*left, *came, *demoted, *promoted][0]
            yield Incident(at, at, "membership", "info", id, f"{'; '.join(parts)}.")


def _list(ids: Iterable[str]) -> str:
    *first, last = ids
    return f"{', '.join(first)} and {last}" if first else last


def _time(ms: float) -> str:
    return f"{max(1, round(ms))} ms" if ms < 999.5 else f"{ms / 1000:,.1f} s"
