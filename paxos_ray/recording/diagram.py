"""A recorded run as a space-time diagram: each citizen is a line, each message an arrow.

A record has the times of one process. Here, the clocks of all processes are aligned: a
message arrives, on average, halfway between its departure and the arrival of its answer. An event
is never drawn earlier than its cause, but may be some milliseconds off.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from statistics import median
from typing import Any

from paxos_ray.recording.files import RecordLine, Torn, read

_STATE = re.compile(r"(leads|stands|follows (.*?)) at (\d+)/(\d+),")
NEIGHBOURS = 9
"""The number of consecutive messages whose median gives the offset between two clocks."""

_QUIET = frozenset(("wakeup", "outcomes"))
"""Calls that are shown only if they returned something, or changed the state."""


@dataclass(slots=True)
class Message:
    """A request of one citizen to another, and its answer. Citizens are numbers; times are in ms,
    and None if the message did not arrive, according to the records."""

    sender: int
    sent: float
    line: int
    kind: str
    to: str
    told: str  # a summary of the request
    recipient: int | None = None
    received: float | None = None
    at: int | None = None  # the recipient's line
    answer: str = ""
    answered: float | None = None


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
    """`(time, line, role, leader, government, entry, text)`, each until the next one. The role is
    `leads`, `stands` or `follows`; the two numbers are the end of its log."""


@dataclass(slots=True)
class Diagram:
    """All tracks and messages of a run. Times begin at 0."""

    tracks: list[Track]
    messages: list[Message]

    def jsonable(self) -> dict[str, Any]:
        """The diagram as JSON for the viewer, with short lists instead of objects."""
        ends = max((track.ends for track in self.tracks), default=0.0)
        return {
            "duration": ends,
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
                }
                for track in self.tracks
            ],
            "messages": [
                [
                    *(
                        message.sender,
                        message.sent,
                        message.line,
                        message.kind,
                        message.to,
                        message.told,
                    ),
                    *(
                        message.recipient,
                        message.received,
                        message.at,
                        message.answer,
                        message.answered,
                    ),
                ]
                for message in self.messages
            ],
        }


def diagram(files: Sequence[Path], root: Path | None = None) -> Diagram:
    """The diagram of the records in these files, which are of one run. Raises `RecordError` and
    `OSError`; a last line that is cut off is left out.

    Names of files are relative to `root`."""
    tracks, messages = [], []
    arrivals: dict[tuple[Any, ...], deque[tuple[int, float, int, str]]] = defaultdict(deque)
    for number, path in enumerate(files):
        reader = _TrackReader(number, path, str(path.relative_to(root)) if root else path.name)
        tracks.append(reader.track)
        messages += reader.messages
        for key, *arrival in reader.arrivals:
            arrivals[key].append((number, *arrival))  # type: ignore[arg-type]
    for message, key in messages:
        matching = arrivals.get(key)
        if matching:
            message.recipient, message.received, message.at, answer = matching.popleft()
            message.answer = message.answer or answer
    result = Diagram(tracks, [message for message, _ in messages])
    _align(result)
    result.messages.sort(key=lambda message: message.sent)
    return result


class _TrackReader:
    """Reads one record."""

    def __init__(self, number: int, path: Path, name: str) -> None:
        self.messages: list[tuple[Message, tuple[Any, ...]]] = []
        self.arrivals: list[tuple[tuple[Any, ...], float, int, str]] = []
        self._number = number
        self._open: dict[str, dict[str, Message]] = {}  # by the pulse's id
        self._now: float | None = None
        with closing(read(path)) as lines:
            self.track = Track(next(lines).fields["id"], name)
            try:
                for line in lines:
                    self._read_line(line)
            except Torn:
                self.track.torn = True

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
        if call == "outbox" and type(gives) is dict:
            self._sent(gives, at, number)
        elif call == "receive":
            kind, request = _only(fields["request"])
            answer = _only(gives)[0] if type(gives) is dict else str(fields.get("raises", ""))
            self.arrivals.append((_key(kind, request), at, number, answer))
        elif call == "sent" and type(fields["pulse"]) is str:
            self._answered(fields["pulse"], fields["replies"], at)
        if "state" in fields and (state := _STATE.match(fields["state"])) is not None:
            role, leader, government, entry = state.groups()
            place = int(government), int(entry)
            shown = role.partition(" ")[0], leader or track.id, *place, fields["state"]
            track.states.append((at, number, *shown))
        track.events.append((at, number, call))

    def _sent(self, pulse: dict[str, Any], at: float, line: int) -> None:
        result = self._open.setdefault(pulse["id"], {})
        for to, request in pulse["requests"].items():
            kind, request_fields = _only(request)
            message = Message(self._number, at, line, kind, to, _summary(kind, request_fields))
            self.messages.append((message, _key(kind, request_fields)))
            result[to] = message

    def _answered(self, pulse: str, replies: dict[str, Any], at: float) -> None:
        for to, message in self._open.pop(pulse, {}).items():
            reply = replies.get(to)
            if type(reply) is dict:
                message.answer, message.answered = _only(reply)[0], at


def _only(value: dict[str, Any]) -> tuple[str, Any]:
    """The name and the fields of a request or a reply."""
    return next(iter(value.items()))


def _key(kind: str, request: Any) -> tuple[Any, ...]:
    """A key that identifies a request. It is the same in the sender's and in the recipient's
    record."""
    if type(request) is not dict:
        return kind, str(request)
    names = "sender", "to", "ballot", "top", "minimum", "written"
    ends = [_ends(request.get(name)) for name in ("entries", "proposals", "chain")]
    return kind, *(str(request.get(name)) for name in names), *ends


def _ends(entries: Any) -> str:
    """The first and last position of entries, which are written in full or as a digest."""
    if type(entries) is str:
        return entries.partition(" ")[0]
    if not entries or type(entries) is not list:
        return ""
    last = entries[-1]
    government, _, entry = last["at"].partition("/")
    return f"{entries[0]['at']}..{government}/{int(entry) + len(last['bodies']) - 1}"


def _summary(kind: str, request: Any) -> str:
    """A request in a few words: `Write 7/4..7/5 at 7 by a`."""
    if type(request) is not dict:
        return kind
    number, candidate = request["ballot"]
    entries = _ends(request.get("proposals") or request.get("chain") or request.get("entries"))
    return " ".join(filter(None, (kind, entries, f"at {number} by {candidate}")))


class _ClockCorrection:
    """Converts the times of one citizen to common ones.

    `samples` are pairs of a time of the citizen and its offset to the common time, as estimated
    from one message message. A citizen's clock can run unevenly, as it leaves out times in which
    the citizen could not work. So the offset changes over time, by the median of neighbouring
    samples."""

    def __init__(self, samples: Iterable[tuple[float, float]] = ()) -> None:
        ordered, medians = sorted(samples), []
        for start in range(0, len(ordered), NEIGHBOURS):
            part = ordered[start : start + NEIGHBOURS]
            medians.append((median(at for at, _ in part), median(offset for _, offset in part)))
        self._at = [at for at, _ in medians] or [0.0]
        self._offsets = [offset for _, offset in medians] or [0.0]

    def __call__(self, at: float) -> float:
        """The common time."""
        place = bisect_right(self._at, at)
        if place in (0, len(self._at)):
            return at + self._offsets[min(place, len(self._at) - 1)]
        (low, high), (one, other) = (
            series[place - 1 : place + 1] for series in (self._at, self._offsets)
        )
        return at + one + (other - one) * (at - low) / (high - low)


def _align(result: Diagram) -> None:
    """Align the clocks of all citizens, and let the times begin at 0."""
    clocks = _clocks(result)
    begin = min((clocks[n](track.begins) for n, track in enumerate(result.tracks)), default=0.0)

    @cache  # most times come several times
    def common(citizen: int, at: float) -> float:
        return round(clocks[citizen](at) - begin, 2)

    for n, track in enumerate(result.tracks):
        track.begins, track.ends = common(n, track.begins), common(n, track.ends)
        track.events = [(common(n, at), line, call) for at, line, call in track.events]
        track.states = [(common(n, at), *rest) for at, *rest in track.states]  # type: ignore[misc]
    for message in result.messages:
        message.sent = common(message.sender, message.sent)
        if message.answered is not None:
            message.answered = common(message.sender, message.answered)
        if message.recipient is not None and message.received is not None:
            received = max(message.sent, common(message.recipient, message.received))
            message.received = min(received, message.answered or received)


def _clocks(result: Diagram) -> dict[int, _ClockCorrection]:
    """The clock of each citizen. The common time is that of the citizen with the most messages."""
    between: dict[tuple[int, int], list[tuple[float, float]]] = defaultdict(list)
    for message in result.messages:
        if (
            message.recipient is not None
            and message.received is not None
            and message.answered is not None
        ):
            middle = (message.sent + message.answered) / 2
            between[message.sender, message.recipient].append((middle, message.received))
            between[message.recipient, message.sender].append((message.received, middle))
    busy = Counter(one for (one, _), times in between.items() for _ in times)
    clocks: dict[int, _ClockCorrection] = {}
    for first in sorted(range(len(result.tracks)), key=lambda n: -busy[n]):
        if first not in clocks:  # the first one of all that messages connect
            clocks[first] = _ClockCorrection()
            waiting = [first]
            while waiting:
                citizen = waiting.pop(0)
                near = [(pair, times) for pair, times in between.items() if pair[0] == citizen]
                for (_, other), times in sorted(near, key=lambda neighbour: -len(neighbour[1])):
                    if other not in clocks:
                        clock = clocks[citizen]
                        clocks[other] = _ClockCorrection(
                            (own, clock(at) - own) for at, own in times
                        )
                        waiting.append(other)
    return clocks
