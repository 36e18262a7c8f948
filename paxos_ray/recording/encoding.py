"""Encode a Legislator's arguments and results as JSON for records.

`decoding` is the inverse. The output depends only on the value, not on the process, the hash seed
or object identity.

The general form, `Encoder.value`, handles any value. Strings, numbers, lists, true, false and null
map directly to JSON. Everything else becomes an object whose single key names the type. Message
fields of a known type use a shorter form: a position is `"7/3"` and a ballot is `[7, "a"]`. If a
faulty peer sent a different type in such a field, its general form is wrapped in `{"!": …}`.

Log entries are written in full in arguments but as a digest in results, because every entry in a
result already appears in an earlier argument.
"""

from binascii import b2a_base64
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import fields
from functools import partial
from hashlib import sha1
from json.encoder import encode_basestring_ascii as quoted
from math import isfinite
from typing import Any

from paxos_ray.core import messages
from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Envelope, Kept, Outcome, Pulse, Receipt, Register, Report
from paxos_ray.core.position import Ballot, Position
from paxos_ray.machines.values.scalar_types import EXTENDED, write

MESSAGES: dict[str, Any] = {
    name: getattr(messages, name)
    for name in (
        *("Synchronize", "Prepare", "Write", "Accept"),
        *("Received", "Promised", "Refused", "Behind", "Lacks", "Exiled", "Denied"),
    )
}
"""The request and reply dataclasses, each encoded as an object with its fields."""

TUPLES: dict[str, Any] = {
    "promise": Position,
    "ballot": Ballot,
    "entry": Entry,
    "register": Register,
    "report": Report,
    "envelope": Envelope,
    "pulse": Pulse,
    "kept": Kept,
}
"""The named tuples, each written as a list in the general form."""

FORMS = {
    **dict.fromkeys(("ballot", "written", "promised"), "ballot"),
    **dict.fromkeys(("top", "minimum"), "position"),
    **dict.fromkeys(("entries", "proposals", "chain"), "entries"),
    "start": "government",
    "register": "register",
    "report": "report",
}
"""Short forms by message field name. Other fields use the general form."""

DIGEST_LENGTH = 16
"""Hex digits kept from the entries' SHA-1, to detect accidents, not forgery."""

LARGE_BYTES = 1_024
"""The minimum size of a `bytes` object whose encoding is cached."""

LARGE_BITS = 4_096
"""Larger integers are written in hex because Python limits decimal conversion."""

MAX_DEPTH = 100
"""The deepest nesting that is recorded. Both JSON and Python limit the depth."""

_MAX_CACHED_TEXTS = 24


Form = Callable[[Any], str]


class Foreign:
    """A placeholder for a value of an unrecordable type. `name` names the type."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __repr__(self) -> str:
        return f"Foreign({self.name!r})"


def _int(number: int) -> str:
    """Encode an integer as a JSON number, or as `{"int": "0x…"}` if it is large."""
    if number.bit_length() > LARGE_BITS:
        return f'{{"int":"{number:#x}"}}'
    return str(number)


def _plain_bytes(content: bytes) -> str:
    """Encode as `{"bytes": "text"}` if printable ASCII, otherwise `{"base64": "…"}`."""
    if content.isascii() and (text := content.decode("ascii")).isprintable():
        return f'{{"bytes":{quoted(text)}}}'
    return f'{{"base64":"{b2a_base64(content, newline=False).decode("ascii")}"}}'


def _extended(value: Any) -> str:
    """Encode a date, time, decimal or UUID, for example `{"date": "2026-12-18"}`."""
    name, text = write(value)
    return f'{{"{name}":{quoted(text)}}}'


class Encoder:
    """Encodes values for one recorder.

    `foreign` is the type name of the last value that could not be encoded. The caller resets it to
    None.
    """

    def __init__(self) -> None:
        self.foreign: str | None = None
        self._depth = 0
        self._cache: dict[int, tuple[object, str]] = {}  # keyed by identity; holds the object too
        self._in_result = False  # in results, entries are written as a digest
        self._templates = {kind: self._template(name, kind) for name, kind in MESSAGES.items()}
        self._forms: dict[type, Form] = {
            bytes: self._bytes,
            str: quoted,
            int: _int,
            float: lambda x: repr(x) if isfinite(x) else f'{{"float":"{x!r}"}}',
            bool: lambda value: "true" if value else "false",
            type(None): lambda _: "null",
            list: self._list,
            tuple: partial(self._tuple, "tuple"),
            dict: self._dict,
            **dict.fromkeys(EXTENDED, _extended),
            Foreign: lambda value: f'{{"foreign":{quoted(value.name)}}}',
            **{kind: partial(self._tuple, name) for name, kind in TUPLES.items()},
            Citizen: self._citizen,
            Government: self.government,
            **dict.fromkeys(MESSAGES.values(), self._message),
        }

    def _template(self, name: str, kind: Any) -> tuple[str, list[tuple[str, Form]]]:
        """Return a message's format string (a `%s` per field) and its field encoders."""
        names = [field.name for field in fields(kind)]
        text = ",".join([f'"{field_name}":%s' for field_name in names])
        forms = [getattr(self, FORMS.get(field_name, "value")) for field_name in names]
        return f'{{"{name}":{{{text}}}}}', list(zip(names, forms, strict=True))

    def _message(self, message: object) -> str:
        """Encode a request or reply, for example `{"Write": {…}}`."""
        text, fields = self._templates[type(message)]
        return text % tuple([form(getattr(message, name)) for name, form in fields])

    # -- the general form --------------------------------------------------------------------

    def value(self, value: object) -> str:
        """Encode any value in the general form."""
        form = self._forms.get(type(value))
        if form is None:
            return self._unknown(f"{type(value).__module__}.{type(value).__qualname__}")
        return form(value)

    def _unknown(self, name: str) -> str:
        self.foreign = name
        return f'{{"foreign":{quoted(name)}}}'

    def _bytes(self, content: bytes) -> str:
        """Encode bytes, caching the result for large values.

        A body is encoded at least twice: when it is proposed and when it is sent.
        """
        if len(content) < LARGE_BYTES:
            return _plain_bytes(content)
        return self._cached(content, _plain_bytes)

    def _list(self, values: Collection[Any]) -> str:
        if self._depth > MAX_DEPTH:
            return self._unknown("a value that is nested too deeply")
        if not values:
            return "[]"
        self._depth += 1
        text = ",".join([self.value(value) for value in values])
        self._depth -= 1
        return f"[{text}]"

    def _tuple(self, name: str, values: tuple[Any, ...]) -> str:
        return f'{{"{name}":{self._list(values)}}}'

    def _dict(self, values: dict[Any, Any]) -> str:
        if self._depth > MAX_DEPTH:
            return self._unknown("a value that is nested too deeply")
        self._depth += 1
        if all(type(key) is str for key in values):
            text = f'{{"map":{self.mapping(values, self.value)}}}'
        else:
            text = f'{{"dict":[{self._list(values)},{self._list(values.values())}]}}'
        self._depth -= 1
        return text

    def mapping(self, values: Mapping[str, Any], form: Callable[[Any], str]) -> str:
        """Encode a mapping with string keys as a JSON object, preserving order."""
        return f"{{{','.join([f'{quoted(key)}:{form(item)}' for key, item in values.items()])}}}"

    def _citizen(self, citizen: Citizen) -> str:
        parts = {"id": citizen.id, "cookie": citizen.cookie, "properties": dict(citizen.properties)}
        return f'{{"citizen":{self.mapping(parts, self.value)}}}'

    def _cached(self, value: Any, form: Callable[[Any], str]) -> str:
        """Encode and cache an object that is likely to be encoded again soon."""
        known = self._cache.get(id(value))
        if known is None:
            known = value, form(value)
            if len(self._cache) >= _MAX_CACHED_TEXTS:
                del self._cache[next(iter(self._cache))]
            self._cache[id(value)] = known
        return known[1]

    # -- short forms, which accept any value because a peer may be faulty --------------------

    def _other(self, value: object) -> str:
        """Encode a value of an unexpected type."""
        return f'{{"!":{self.value(value)}}}'

    def _optional(self, value: object) -> str:
        """Encode a value of an unexpected type in a field that may be None."""
        return "null" if value is None else self._other(value)

    def position(self, position: object) -> str:
        """Encode a position, for example `"7/3"`."""
        if type(position) is Position:
            government, entry = position
            if type(government) is int and type(entry) is int:
                if government.bit_length() <= LARGE_BITS >= entry.bit_length():
                    return f'"{government}/{entry}"'
        return self._optional(position)

    def ballot(self, ballot: object) -> str:
        """Encode a ballot, for example `[7, "a"]`."""
        if type(ballot) is Ballot and type(ballot[0]) is int and type(ballot[1]) is str:
            return f"[{_int(ballot[0])},{quoted(ballot[1])}]"
        return self._optional(ballot)

    def government(self, government: object) -> str:
        """Encode a government as `{"government": {…}}`."""
        if type(government) is not Government:
            return self._optional(government)
        return self._cached(government, self._government)

    def _government(self, government: Government) -> str:
        seats = [
            f'"{name}":{self._list(getattr(government, name))}'
            for name in ("majority", "minority", "constituents", "acclimated")
        ]
        return (
            f'{{"government":{{"promise":{self.position(government.position)},{",".join(seats)},'
            f'"arrived":{self.mapping(government.arrived, self.position)},'
            f'"citizens":{self._list(government.citizens.values())}}}}}'
        )

    def entries(self, entries: object) -> str:
        """Encode entries in full, or as a digest if they are part of a result."""
        if type(entries) is not tuple:
            return self._other(entries)
        return self.digest(entries) if self._in_result else self._runs(entries)

    def _runs(self, entries: tuple[Any, ...]) -> str:
        """Encode entries as runs.

        For example: `[{"at": "7/1", "after": "7/0", "stamp": 12, "bodies": […]}]`. The entries in a
        run have consecutive positions under one government and share a stamp.
        """
        pieces: list[str] = []
        forms, value = self._forms, self.value
        stamp, last = None, NOTHING
        for entry in entries:
            if type(entry) is not Entry:
                return self._other(entries)
            position, previous, stamped, body = entry
            if type(position) is not Position or type(previous) is not Position:
                return self._other(entries)
            if type(position[1]) is not int:
                return self._other(entries)
            next_one = position == (last[0], last[1] + 1)
            if pieces and next_one and previous == last and stamped == stamp:
                pieces.append(",")
            elif type(stamped) is not int:
                return self._other(entries)
            else:
                ends = f'"at":{self.position(position)},"after":{self.position(previous)}'
                start = "]},{" if pieces else "{"
                pieces.append(f'{start}{ends},"stamp":{_int(stamped)},"bodies":[')
            stamp, last = stamped, position
            pieces.append(forms.get(type(body), value)(body))
        return f"[{''.join(pieces)}]}}]" if pieces else "[]"

    def digest(self, entries: tuple[Entry, ...]) -> str:
        """Encode entries as range, count and digest: `"7/1..7/5 (5) 0123456789abcdef"`."""
        return self._cached(entries, self._digest) if entries else "[]"

    def _digest(self, entries: tuple[Entry, ...]) -> str:
        hashed = sha1(self._runs(entries).encode("ascii"), usedforsecurity=False)
        ends = f"{entries[0].position}..{entries[-1].position}"
        return f'"{ends} ({len(entries)}) {hashed.hexdigest()[:DIGEST_LENGTH]}"'

    def register(self, register: object) -> str:
        """Encode a ballot and the entries accepted under it."""
        if type(register) is not Register:
            return self._optional(register)
        return f'{{"ballot":{self.ballot(register[0])},"entries":{self.entries(register[1])}}}'

    def report(self, report: object) -> str:
        """Encode a `Report` as an object."""
        if type(report) is not Report:
            return self._optional(report)
        number, minimum, acclimated, reached, silent, loading = report
        tuples: tuple[object, ...] = (acclimated, reached, silent, loading, *silent)
        if type(number) is not int or any(type(item) is not tuple for item in tuples):
            return self._other(report)
        beyond = f',"loading":{self._list(loading)}' if loading else ""
        return (
            f'{{"government":{_int(number)},"minimum":{self.position(minimum)},'
            f'"acclimated":{self._list(acclimated)},"reached":{self._list(reached)},'
            f'"silent":[{",".join([self._list(pair) for pair in silent])}]{beyond}}}'
        )

    def replies(self, replies: object) -> str:
        """Encode a pulse's replies by ID, using `_other` if an ID is the reserved `!`."""
        if not isinstance(replies, Mapping) or any(type(id) is not str for id in replies):
            return self._other(replies)
        return self._other(dict(replies)) if "!" in replies else self.mapping(replies, self.value)

    # -- Legislator results ------------------------------------------------------------------

    def result(self, result: Any) -> str:
        """Encode a Legislator method's result, replacing its entries with digests."""
        if type(result) in self._templates:
            self._in_result = True
            text = self._message(result)
            self._in_result = False
            return text
        match result:
            case Pulse(id, _, envelopes):
                requests = dict(envelopes)
                return f'{{"id":{quoted(id)},"requests":{self.mapping(requests, self.result)}}}'
            case Receipt(_, int(ticket), _, None):
                return str(ticket)
            case Receipt(_, ticket, leader, why):
                return self._list((ticket, leader, why))
        return "null"

    def outcomes(self, outcomes: Iterable[Outcome]) -> str:
        """Encode outcomes as `[[ticket, position, number], …]`.

        Each row covers `number` consecutive tickets whose positions are either consecutive or all
        None.
        """
        rows: list[list[Any]] = []
        ticket: int | None = None
        position: Position | None = None
        for outcome in outcomes:
            following = None if position is None else (position[0], position[1] + 1)
            if ticket is not None and outcome == (ticket + 1, following):
                rows[-1][2] += 1
            else:
                rows.append([*outcome, 1])
            ticket, position = outcome
        texts = [f"[{ticket},{self.position(at)},{number}]" for ticket, at, number in rows]
        return f"[{','.join(texts)}]"
