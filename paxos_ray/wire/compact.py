"""The messages of every write and read, as plain values.

That takes half the time of the common form, see `codec`, in which each object is made by a call. A
message with something unusual in it, such as a government, has no compact form. Slices and sums
of named tuples are plain tuples, and the fastest way to get these.

These forms belong to version 4 and never change. A later version that has more fields needs others.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any

from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Received, Report, Synchronize, Write
from paxos_ray.core.position import Ballot, Position
from paxos_ray.wire.messages import Bundle, CallResult, ClientAnswer, RelayedCall, TurnResult

_new = tuple.__new__  # half the time of `Position(…)`
_PLAIN: frozenset[type] = frozenset({int, str, bytes, bool, float, type(None)})


def _plain(value: Any) -> Any:
    return 0, value


def _plain_tuple(values: tuple[Any, ...]) -> Any:
    for value in values:
        if type(value) not in _PLAIN and (
            type(value) is not dict or not _PLAIN.issuperset(map(type, value.values()))
        ):
            return None
    return 0, values


def _entries(entries: tuple[Entry, ...]) -> list[Any] | None:
    flat = []
    for position, previous, stamp, body in entries:
        if type(body) is not bytes:
            return None
        flat.append(position + previous + (stamp, body))
    return flat


def _entries_of(flat: list[Any]) -> tuple[Entry, ...]:
    entries = []
    for a, b, c, d, stamp, body in flat:
        entries.append(_new(Entry, (_new(Position, (a, b)), _new(Position, (c, d)), stamp, body)))
    return tuple(entries)


def _request(request: Synchronize | Write) -> Any:
    entries = _entries(request.entries) if request.entries else []
    proposals = _entries(request.proposals) if type(request) is Write else ()
    if entries is None or proposals is None or request.start is not None:
        return None
    written = request.written
    return (
        1 if type(request) is Write else 2,
        (request.republic, request.sender, request.sender_cookie, request.to, request.cookie),
        request.ballot + request.top + request.minimum,
        entries,
        None if written is None else written[:],
        request.stateful,
        proposals,
    )


def _request_of(flat: tuple[Any, ...]) -> Synchronize | Write:
    kind, names, (number, id, a, b, c, d), entries, written, stateful, proposals = flat
    common = (
        *names,
        _new(Ballot, (number, id)),
        _new(Position, (a, b)),
        _new(Position, (c, d)),
        _entries_of(entries) if entries else (),
        None,
        None if written is None else _new(Ballot, written),
        stateful,
    )
    if kind == 1:
        return Write(*common, _entries_of(proposals))  # type: ignore[call-arg]
    return Synchronize(*common)


def _received(reply: Received) -> Any:
    report = reply.report
    (a, b), (c, d) = reply.top, report.minimum
    return 3, a, b, report.government, c, d, *report[2:]


def _received_of(flat: tuple[Any, ...]) -> Received:
    report = _new(Report, (flat[3], _new(Position, flat[4:6]), *flat[6:]))
    return Received(_new(Position, flat[1:3]), report)


def _rows(rows: Sequence[Any], kind: type[RelayedCall | CallResult]) -> list[Any] | None:
    flat = []
    for row in rows:
        if type(row) is not kind or type(row[2]) not in _PLAIN:
            return None
        flat.append(row[:])
    return flat


def _turn(turn: TurnResult) -> Any:
    results, number, government, wakeup_ms, urgent, donor, top, bundle, republic, full = turn
    rows = _rows(results, CallResult) if results else []
    if government is not None or rows is None or full:
        return None
    return (
        4,
        rows,
        number,
        wakeup_ms,
        urgent,
        donor,
        None if top is None else top[:],
        None if bundle is None else bundle[:],
        republic,
    )


def _turn_of(flat: tuple[Any, ...]) -> TurnResult:
    _, results, number, wakeup_ms, urgent, donor, top, bundle, republic = flat
    made = (
        tuple([_new(CallResult, result) for result in results]) if results else (),
        number,
        None,
        wakeup_ms,
        urgent,
        donor,
        None if top is None else _new(Position, top),
        None if bundle is None else _new(Bundle, bundle),
        republic,
        False,
    )
    return _new(TurnResult, made)


def _calls(calls: list[Any]) -> Any:
    rows = _rows(calls, RelayedCall)
    return None if rows is None else (6, rows)


def _calls_of(flat: tuple[Any, ...]) -> list[RelayedCall]:
    return [_new(RelayedCall, call) for call in flat[1]]


def _answer(answer: ClientAnswer) -> Any:
    (government, entry), replies, level = answer
    return 5, government, entry, replies, level


def _answer_of(flat: tuple[Any, ...]) -> ClientAnswer:
    _, government, entry, replies, level = flat
    return _new(ClientAnswer, (_new(Position, (government, entry)), replies, level))


ENCODERS: dict[type, Callable[[Any], Any]] = {
    **dict.fromkeys(_PLAIN, _plain),
    tuple: _plain_tuple,
    Write: _request,
    Synchronize: _request,
    Received: _received,
    TurnResult: _turn,
    ClientAnswer: _answer,
    list: _calls,
}
"""By the type of a message: returns its compact form, or None if it has none."""

DECODERS: tuple[Callable[[tuple[Any, ...]], Any], ...] = (
    itemgetter(1),
    _request_of,
    _request_of,
    _received_of,
    _turn_of,
    _answer_of,
    _calls_of,
)
"""By the first value of a compact form: returns its message."""
