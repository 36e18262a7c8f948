"""A compact encoding for the messages on the read and write paths: plain tuples.

It takes half as long as the general form (see `codec`), which needs a function call to construct
each object. A message with unusual contents, such as a government, has no compact form. Slicing or
concatenating named tuples is the fastest way to convert them to plain tuples.

These forms are part of version 4 and must never change. A later version with more fields needs new
forms.
"""

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any

from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Received, Report, Synchronize, Write
from paxos_ray.core.position import Ballot, Position
from paxos_ray.wire.messages import Bundle, CallResult, ClientAnswer, RelayedCall, TurnResult

_new = tuple.__new__  # twice as fast as `Position(…)`
_PLAIN: frozenset[type] = frozenset({int, str, bytes, bool, float, type(None)})


def _encode_plain(value: Any) -> Any:
    return 0, value


def _encode_tuple(values: tuple[Any, ...]) -> Any:
    for value in values:
        if type(value) not in _PLAIN and (
            type(value) is not dict or not _PLAIN.issuperset(map(type, value.values()))
        ):
            return None
    return 0, values


def _encode_entries(entries: tuple[Entry, ...]) -> list[Any] | None:
    flat = []
    for position, previous, stamp, body in entries:
        if type(body) is not bytes:
            return None
        flat.append(position + previous + (stamp, body))
    return flat


def _decode_entries(flat: list[Any]) -> tuple[Entry, ...]:
    entries = []
    for a, b, c, d, stamp, body in flat:
        entries.append(_new(Entry, (_new(Position, (a, b)), _new(Position, (c, d)), stamp, body)))
    return tuple(entries)


def _encode_request(request: Synchronize | Write) -> Any:
    entries = _encode_entries(request.entries) if request.entries else []
    proposals = _encode_entries(request.proposals) if type(request) is Write else ()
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


def _decode_request(flat: tuple[Any, ...]) -> Synchronize | Write:
    kind, names, (number, id, a, b, c, d), entries, written, stateful, proposals = flat
    common: tuple[Any, ...] = (
        *names,
        _new(Ballot, (number, id)),
        _new(Position, (a, b)),
        _new(Position, (c, d)),
        _decode_entries(entries) if entries else (),
        None,
        None if written is None else _new(Ballot, written),
        stateful,
    )
    if kind == 1:
        return Write(*common, _decode_entries(proposals))  # type: ignore[call-arg]
    return Synchronize(*common)


def _encode_received(reply: Received) -> Any:
    report = reply.report
    (a, b), (c, d) = reply.top, report.minimum
    return 3, a, b, report.government, c, d, *report[2:]


def _decode_received(flat: tuple[Any, ...]) -> Received:
    report = _new(Report, (flat[3], _new(Position, flat[4:6]), *flat[6:]))
    return Received(_new(Position, flat[1:3]), report)


def _encode_rows(rows: Sequence[Any], kind: type[RelayedCall | CallResult]) -> list[Any] | None:
    flat = []
    for row in rows:
        if type(row) is not kind or type(row[2]) not in _PLAIN:
            return None
        flat.append(row[:])
    return flat


def _encode_turn(turn: TurnResult) -> Any:
    results, number, government, wakeup_ms, urgent, donor, top, bundle, republic, *rare = turn
    rows = _encode_rows(results, CallResult) if results else []
    if government is not None or rows is None or any(rare):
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


def _decode_turn(flat: tuple[Any, ...]) -> TurnResult:
    _, results, number, wakeup_ms, urgent, donor, top, bundle, republic = flat
    fields = (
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
        False,
        (),
    )
    return _new(TurnResult, fields)


def _encode_calls(calls: list[Any]) -> Any:
    rows = _encode_rows(calls, RelayedCall)
    return None if rows is None else (6, rows)


def _decode_calls(flat: tuple[Any, ...]) -> list[RelayedCall]:
    return [_new(RelayedCall, call) for call in flat[1]]


def _encode_answer(answer: ClientAnswer) -> Any:
    (government, entry), replies, level = answer
    return 5, government, entry, replies, level


def _decode_answer(flat: tuple[Any, ...]) -> ClientAnswer:
    _, government, entry, replies, level = flat
    return _new(ClientAnswer, (_new(Position, (government, entry)), replies, level))


ENCODERS: dict[type, Callable[[Any], Any]] = {
    **dict.fromkeys(_PLAIN, _encode_plain),
    tuple: _encode_tuple,
    Write: _encode_request,
    Synchronize: _encode_request,
    Received: _encode_received,
    TurnResult: _encode_turn,
    ClientAnswer: _encode_answer,
    list: _encode_calls,
}
"""Encoders by message type. Each returns the compact form, or None if there isn't one."""

DECODERS: tuple[Callable[[tuple[Any, ...]], Any], ...] = (
    itemgetter(1),
    _decode_request,
    _decode_request,
    _decode_received,
    _decode_turn,
    _decode_answer,
    _decode_calls,
)
"""Decoders, indexed by the first value of a compact form."""
