"""A recorded run as a space-time diagram: citizens are lines, messages arrows.

Each record uses its own process's clock, so this module aligns the clocks. An event is never drawn
before its cause, but it may be off by a few milliseconds.
"""

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache
from math import inf
from operator import attrgetter
from pathlib import Path
from typing import Any, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.recording.clocks import Clock, Exchange, clock_groups
from paxos_ray.recording.decoding import MALFORMED
from paxos_ray.recording.files import Damaged, RecordError, RecordLine, Torn, read

_STATE = re.compile(r"(leads|stands|follows (.*?)) at (\d+)/(\d+),")

_QUIET = frozenset(("wakeup", "outcomes"))
"""Calls that are shown only if they returned something or changed the state."""

_SHOWN_FIELDS = attrgetter(
    *("sender", "sent", "line", "kind", "to", "told"),
    *("recipient", "received", "at", "answer", "answered"),
)
"""Returns a message's fields in the order in which the viewer reads them."""


@dataclass(slots=True)
class Message:
    """A request from one citizen to another, and its response.

    Citizens are identified by index. Times are in milliseconds, or None if the records do not show
    the message arriving.
    """

    sender: int
    sent: float
    line: int
    kind: str
    to: str
    told: str  # a summary of the request
    recipient: int | None = None
    received: float | None = None
    at: int | None = None  # line number in the recipient's record
    answer: str = ""
    answered: float | None = None
    cookie: str = ""  # the incarnation ID that the sender expects the recipient to have
    is_resent: bool = False  # if so, the response may belong to an earlier attempt


@dataclass(slots=True)
class Track:
    """The events and states of one citizen, from its record."""

    id: str
    file: str
    begins: float = 0.0
    ends: float = 0.0
    torn: bool = False
    inputs: int = 0
    events: list[tuple[float, int, str]] = field(default_factory=list)
    """`(time, line, call)`."""
    states: list[tuple[float, int, str, str, int, int, str]] = field(default_factory=list)
    """`(time, line, role, leader, government, entry, text)` for each state.

    A state lasts until the next one. The role is `leads`, `stands` or `follows`. The leader is
    "None" if the citizen knows of no leader. The two numbers are the last position in its log.
    """
    cookie: str = ""
    restarts: int = 0
    """How many processes this citizen had before, if it restarted from disk."""
    ping_ms: int = 0
    timeout_ms: int = 0
    reports: dict[int, str] = field(default_factory=dict)
    """The citizens reported to this one as dead, keyed by line number."""
    clock: int = 0
    """The clock group, shared by tracks that are connected by messages.

    Across groups, only the order is known, not the elapsed time.
    """


class Seats(NamedTuple):
    """The membership of a committed government.

    Attributes:
        citizens: Incarnation IDs, keyed by citizen ID.
        voters: The citizens that vote.
        after: The preceding log position, if any record contains it.
    """

    citizens: dict[str, str]
    voters: tuple[str, ...]
    after: Position | None


@dataclass(slots=True)
class Diagram:
    """All tracks and messages of a run. Times start at 0."""

    tracks: list[Track]
    messages: list[Message]
    governments: dict[int, Seats] = field(default_factory=dict)
    """Each government's membership, keyed by government number.

    Elections skip numbers, and a government that was never sent to anyone is omitted.
    """

    @property
    def duration(self) -> float:
        """The time at which the last record ends."""
        return max((track.ends for track in self.tracks), default=0.0)

    def jsonable(self) -> dict[str, Any]:
        """Return JSON data for the viewer, using compact lists instead of objects."""
        return {
            "duration": self.duration,
            "tracks": [
                {
                    "id": track.id,
                    "file": track.file,
                    "begins": track.begins,
                    "ends": track.ends,
                    "torn": track.torn,
                    "inputs": track.inputs,
                    "events": track.events,
                    "states": track.states,
                    "cookie": track.cookie,
                    "ping": track.ping_ms,
                    "timeout": track.timeout_ms,
                    "reports": track.reports,
                }
                for track in self.tracks
            ],
            "governments": {
                number: {"citizens": seats.citizens, "voters": seats.voters}
                for number, seats in self.governments.items()
            },
            "messages": list(map(_SHOWN_FIELDS, self.messages)),
        }


def diagram(files: Sequence[Path], root: Path | None = None) -> Diagram:
    """Build a space-time diagram from the records of one run.

    A truncated last line is ignored.

    Args:
        files: The run's record files.
        root: The directory that file names in the diagram are relative to. By default, only base
            names are used.

    Raises:
        RecordError: A file is not a valid record.
        OSError: A file cannot be read.
    """
    readers = [
        _TrackReader(number, path, str(path.relative_to(root)) if root else path.name)
        for number, path in enumerate(files)
    ]
    result = Diagram([reader.track for reader in readers], [])
    requests: dict[tuple[Any, ...], _Request] = defaultdict(lambda: _Request([], []))
    for reader in sorted(readers, key=lambda reader: reader.track.restarts):
        for key, message in reader.messages:
            requests[key].messages.append(message)
            result.messages.append(message)
        for key, arrival in reader.arrivals:
            requests[key].arrivals.append(arrival)
        for number, seats in reader.governments.items():
            if seats.after is not None or number not in result.governments:
                result.governments[number] = seats
    _align(result, list(requests.values()))
    result.messages.sort(key=lambda message: message.sent)
    return result


class _Arrival(NamedTuple):
    """A request as it appears in the recipient's record."""

    recipient: int
    at: float
    line: int
    answer: str


class _Request(NamedTuple):
    """All sends and arrivals of identical requests, such as heartbeats, in order."""

    messages: list[Message]
    arrivals: list[_Arrival]


class _TrackReader:
    """Reads one record."""

    def __init__(self, number: int, path: Path, name: str) -> None:
        self.messages: list[tuple[tuple[Any, ...], Message]] = []
        self.arrivals: list[tuple[tuple[Any, ...], _Arrival]] = []
        self.governments: dict[int, Seats] = {}
        self._accepted: dict[int, Seats] = {}  # governments that may never be committed
        self._number = number
        self._open: dict[str, dict[str, Message]] = {}  # keyed by pulse ID
        self._now: float | None = None
        with closing(read(path)) as lines:
            line = next(lines)
            try:
                ping, timeout = (line.fields["options"][option] for option in ("ping", "timeout"))
                self.track = Track(line.fields["id"], name, ping_ms=ping, timeout_ms=timeout)
                for line in lines:
                    self._read_line(line)
            except Torn:
                self.track.torn = True
            except RecordError:
                raise
            except MALFORMED as error:
                why = f"no recorder writes this line ({type(error).__name__}: {error})"
                raise Damaged(path, line.number, why) from None

    def _read_line(self, line: RecordLine) -> None:
        number, _, fields = line
        call, track, gives = fields["call"], self.track, fields.get("gives")
        track.inputs += 1
        if call in _QUIET and not (call == "outcomes" and gives) and "state" not in fields:
            return
        if type(now := fields.get("now")) is int:
            if self._now is None:
                track.begins = now
            self._now = track.ends = now
        at = self._now or 0.0
        if "state" in fields and (state := _STATE.match(fields["state"])) is not None:
            role, leader, government, entry = state.groups()
            if role == "leads" and f"promised ({government},{track.id})" not in fields["state"]:
                role, leader = "follows", "None"  # the government's leader, but it resigned
            place = int(government), int(entry)
            shown = role.partition(" ")[0], leader or track.id, *place, fields["state"]
            track.states.append((at, number, *shown))
        track.events.append((at, number, call))
        if call == "receive" and type(fields["request"]) is dict:  # a faulty peer may send anything
            self._received(fields, at, number)
        elif "raises" in fields:
            return
        elif call == "outbox" and type(gives) is dict:
            self._sent(gives, at, number)
        elif call == "sent" and type(fields["pulse"]) is str:
            self._answered(fields["pulse"], fields["replies"], at)
        elif call == "unreachable":
            track.reports[number] = fields["id"]
        elif call in ("bootstrap", "refound", "join"):
            track.cookie = str(fields.get("cookie", fields["republic"]))
        elif call == "resume":
            _, cookie, *_, track.restarts = fields["kept"]["kept"]
            track.cookie = str(cookie)

    def _received(self, fields: dict[str, Any], at: float, line: int) -> None:
        kind, request = _only(fields["request"])
        gives = fields.get("gives")
        answer = _only(gives)[0] if type(gives) is dict else str(fields.get("raises", ""))
        self.arrivals.append((_key(kind, request), _Arrival(self._number, at, line, answer)))
        if answer in ("", "Denied") or "raises" in fields or not self.track.states:
            return
        reached = self.track.states[-1][4]
        committed = {number: seats for number, seats in self._accepted.items() if number <= reached}
        for number in committed:
            del self._accepted[number]
        if request["written"] is not None and "state" in fields:
            self.governments |= committed
        if request["start"] is not None:
            self.governments.setdefault(*_seats(request["start"], None))
        self.governments.update(_governments(request["entries"]))
        if answer == "Received" and (proposed := request.get("proposals") or request.get("chain")):
            self._accepted = dict(_governments(proposed))

    def _sent(self, pulse: dict[str, Any], at: float, line: int) -> None:
        result = self._open.setdefault(pulse["id"], {})
        for to, request in pulse["requests"].items():
            kind, request_fields = _only(request)
            message = Message(self._number, at, line, kind, to, _summary(kind, request_fields))
            message.cookie, message.is_resent = str(request_fields["cookie"]), to in result
            self.messages.append((_key(kind, request_fields), message))
            result[to] = message

    def _answered(self, pulse: str, replies: dict[str, Any], at: float) -> None:
        for to, message in self._open.pop(pulse, {}).items():
            reply = replies.get(to)
            if type(reply) is dict:
                message.answer, message.answered = _only(reply)[0], at


def _only(value: dict[str, Any]) -> tuple[str, Any]:
    """Return the name and fields of a request or reply."""
    return next(iter(value.items()))


def _governments(entries: list[dict[str, Any]]) -> Iterator[tuple[int, Seats]]:
    """Yield the governments in fully encoded entries. Each starts a run of entries."""
    for run in entries:
        if run["at"].endswith("/0"):
            yield _seats(run["bodies"][0], Position(*map(int, run["after"].split("/"))))


def _seats(encoded: dict[str, Any], after: Position | None) -> tuple[int, Seats]:
    """Return a government's number and membership."""
    government = encoded["government"]
    citizens = [citizen["citizen"] for citizen in government["citizens"]]
    cookies = {citizen["id"]: str(citizen["cookie"]) for citizen in citizens}
    voters = (*government["majority"], *government["minority"])
    return int(government["promise"].partition("/")[0]), Seats(cookies, voters, after)


def _key(kind: str, request: Any) -> tuple[Any, ...]:
    """Return a key that identifies a request in both parties' records."""
    if type(request) is not dict:
        return kind, str(request)
    names = "sender", "to", "cookie", "ballot", "top", "minimum", "written"
    ends = [_ends(request.get(name)) for name in ("entries", "proposals", "chain")]
    return kind, *(str(request.get(name)) for name in names), *ends


def _ends(entries: Any) -> str:
    """Return the first and last position of entries, encoded in full or as a digest."""
    if type(entries) is str:
        return entries.partition(" ")[0]
    if not entries or type(entries) is not list:
        return ""
    last = entries[-1]
    government, _, entry = last["at"].partition("/")
    return f"{entries[0]['at']}..{government}/{int(entry) + len(last['bodies']) - 1}"


def _summary(kind: str, request: Any) -> str:
    """Summarize a request, for example `Write 7/4..7/5 at 7 by a`."""
    if type(request) is not dict:
        return kind
    number, candidate = request["ballot"]
    entries = _ends(request.get("proposals") or request.get("chain") or request.get("entries"))
    return " ".join(filter(None, (kind, entries, f"at {number} by {candidate}")))


# -- clock alignment -------------------------------------------------------------------------


def _align(result: Diagram, requests: list[_Request]) -> None:
    """Move tracks and messages to one timeline from 0, and match up arrivals."""
    exchanges = (exchange for request in requests for exchange in _exchanges(result, request))
    groups = list(clock_groups(len(result.tracks), exchanges))
    clocks = {number: clock for group in groups for number, clock in group.items()}
    shifts = _shifts(result, groups, clocks)

    @cache  # most timestamps occur more than once
    def common(citizen: int, at: float) -> float:
        return round(clocks[citizen](at) + shifts[citizen], 2)

    for n, track in enumerate(result.tracks):
        track.clock = next(index for index, group in enumerate(groups) if n in group)
        track.begins, track.ends = common(n, track.begins), common(n, track.ends)
        track.events = [(common(n, at), line, call) for at, line, call in track.events]
        track.states = [(common(n, at), *rest) for at, *rest in track.states]  # type: ignore[misc]
    for message in result.messages:
        message.sent = common(message.sender, message.sent)
        if message.answered is not None:
            message.answered = common(message.sender, message.answered)
    for messages, arrivals in requests:
        for index, (recipient, own_time, line, answer) in enumerate(arrivals):
            at = common(recipient, own_time)
            sent = messages[index] if len(messages) == len(arrivals) else _departure(messages, at)
            if sent is not None:
                sent.recipient, sent.at, sent.answer = recipient, line, sent.answer or answer
                sent.received = min(max(sent.sent, at), sent.answered or inf)


def _exchanges(result: Diagram, request: _Request) -> Iterator[Exchange]:
    """Yield the answered messages that can be matched without aligned clocks.

    If some of the identical requests were lost or duplicated, only the first and last can be
    matched to their arrivals.
    """
    messages, arrivals = request
    pairs = zip(messages, arrivals, strict=False)
    if len(messages) != len(arrivals):
        pairs = zip(messages[:1] + messages[-1:], arrivals[:1] + arrivals[-1:], strict=False)
    for message, arrival in pairs:
        if message.answered is not None and not message.is_resent:
            round_trip = message.answered - message.sent
            if round_trip < result.tracks[message.sender].timeout_ms:
                middle = message.sent + round_trip / 2
                yield Exchange(message.sender, middle, arrival.recipient, arrival.at, round_trip)


def _departure(messages: list[Message], at: float) -> Message | None:
    """Return which of several identical messages arrived at the given time.

    Returns None if that message has already arrived, which means that the network duplicated it.
    """

    def distance(message: Message) -> float:
        return max(message.sent - at, at - (message.answered or message.sent))

    index = bisect_right(messages, at, key=lambda message: message.sent)
    nearest = min(messages[max(0, index - 2) : index + 1], key=distance, default=None)
    return nearest if nearest is not None and nearest.recipient is None else None


def _shifts(
    result: Diagram, groups: list[dict[int, Clock]], clocks: dict[int, Clock]
) -> dict[int, float]:
    """Return the offset to add to each track's group timeline.

    No message connects two groups, so their clocks may differ by any amount. Restarted citizens are
    therefore placed right after their earlier processes. A newcomer that never responded is placed
    at the first request sent to it. A group whose log is ahead of all the others is placed after
    them.
    """
    tracks, shifts = result.tracks, dict[int, float]()
    first_requests: dict[tuple[str, str], Message] = {}
    for message in result.messages:
        first_requests.setdefault((message.to, message.cookie), message)

    def age(group: dict[int, Clock]) -> tuple[tuple[float, ...], int]:
        tops = [tracks[n].states[0][4:6] for n in group if tracks[n].states]
        return min(tops, default=(inf,)), min(tracks[n].restarts for n in group)

    def earlier_processes(track: Track) -> list[int]:
        citizen = track.id, track.cookie
        own = (n for n, other in enumerate(tracks) if (other.id, other.cookie) == citizen)
        return [n for n in own if tracks[n].restarts < track.restarts]

    def is_next(group: dict[int, Clock]) -> bool:
        before = (earlier for n in group for earlier in earlier_processes(tracks[n]))
        return all(n in shifts or n in group for n in before)

    def earliest(track: Track) -> float:
        """Return the track's earliest possible start on the common timeline."""
        request = first_requests.get((track.id, track.cookie))
        before = [n for n in earlier_processes(track) if n in shifts]
        if not before and request is not None and request.sender in shifts:
            return clocks[request.sender](request.sent) + shifts[request.sender]
        tops = [tracks[n].states[-1][4:6] for n in shifts if tracks[n].states]
        if track.states and all(top < track.states[0][4:6] for top in tops):
            before = list(shifts)
        ends = (clocks[n](tracks[n].ends) + shifts[n] + track.ping_ms for n in before)
        return max(ends, default=0.0)

    waiting = sorted(groups, key=age)
    while waiting:
        group = next(filter(is_next, waiting), waiting[0])
        waiting.remove(group)
        shift = max(earliest(tracks[n]) - clock(tracks[n].begins) for n, clock in group.items())
        shifts |= dict.fromkeys(group, shift)
    return shifts
