"""The log as its readers see it: the operations and results of each committed entry."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from math import isfinite
from typing import Any

from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.core.renamed import formerly_promise, takes_promise
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.operations import Batch, Open, Operation, decode, kind_in_name, without_key
from paxos_ray.machines.pickling.by_value import unpack
from paxos_ray.machines.replies import RAISED, RESULT, Reply, decode_replies, is_repeated
from paxos_ray.machines.values.checks import native
from paxos_ray.machines.values.reprs import safe_repr
from paxos_ray.machines.values.scalar_types import normalized, write
from paxos_ray.released_names import keep_names


@dataclass(frozen=True, slots=True)
class LogOperation:
    """One operation that an entry has applied: the call and its outcome.

    `sequence` is the operation's number in the session of its entry. `value` is its result;
    None if it failed with `error`, in which case it has changed nothing. Named arguments, which
    only objects of users' classes and groups of durable actors take, come last, as a dict.
    Arguments that cannot be unpickled here remain bytes.
    """

    sequence: int
    object: str
    method: str
    arguments: tuple[Any, ...]
    value: Any
    error: Exception | None = None

    def jsonable(self) -> dict[str, Any]:
        """The fields by name, for `json.dumps`, with either `value` or `error` (a text). See
        the function `jsonable` for how dates, for example, are written."""
        fields: dict[str, Any] = {
            "sequence": self.sequence,
            "object": self.object,
            "method": self.method,
            "arguments": jsonable(self.arguments),
        }
        if self.error is None:
            return {**fields, "value": jsonable(self.value)}
        return {**fields, "error": f"{type(self.error).__name__}: {self.error}"}


@formerly_promise
@dataclass(frozen=True, slots=True)
class LogEntry:
    """One committed entry of the log. `stamp_ms` is its log time, which never decreases.

    An entry with a `government` changes it. An entry of a client has a `session`, and the
    `operations` that it applied, in order. If the entry opened the session, the session's name is
    the entry's own position. An entry that only keeps the session open has no operations. If a
    client repeated operations because it did not know whether they had been applied, only the entry
    that applied them lists them; the same holds for calls with the same idempotency key. A
    malformed body, which has changed nothing, is in `raw`.
    """

    position: Position
    stamp_ms: int
    government: Government | None = None
    session: Position | None = None
    operations: tuple[LogOperation, ...] = ()
    raw: Any = None

    @property
    def promise(self) -> Position:
        """An alias of `position`."""
        return self.position


@takes_promise
def read_entry(
    position: Position, stamp: int, body: Any, fresh: int, replies: bytes | None
) -> LogEntry:
    """The entry with this `body`. `replies` are the encoded replies to its operations, of which it
    applied the last `fresh`. Raises `Malformed` for malformed replies."""
    if isinstance(body, Government):
        return LogEntry(position, stamp, government=body)
    try:
        decoded: object = decode(body)
    except Malformed:
        return LogEntry(position, stamp, raw=body)
    if isinstance(decoded, Open):
        return LogEntry(position, stamp, session=position)
    if not isinstance(decoded, Batch):
        return LogEntry(position, stamp)
    operations: tuple[LogOperation, ...] = ()
    if fresh and replies is not None:
        operations = _operations(decoded, fresh, replies)
    return LogEntry(position, stamp, session=decoded.session, operations=operations)


def _operations(batch: Batch, fresh: int, replies: bytes) -> tuple[LogOperation, ...]:
    before = len(batch.operations) - fresh
    calls, answers = batch.operations[before:], decode_replies(replies)[-fresh:]
    if before < 0 or len(answers) != fresh:
        raise Malformed(
            f"{fresh} of {len(batch.operations)} operations applied, {len(answers)} replies"
        )
    operations = []
    for sequence, call, reply in zip(
        range(batch.first + before, batch.first + before + fresh), calls, answers, strict=True
    ):
        if is_repeated(reply):
            continue
        value, error = None, None
        try:
            value = value_of(reply)
        except Exception as raised:  # noqa: BLE001 - the object may have raised anything
            error = raised
        operations.append(LogOperation(sequence, *_readable(call, reply), value, error))
    return tuple(operations)


def _readable(call: Operation, reply: Reply) -> Operation:
    """The call with the arguments as its caller gave them."""
    name, method, arguments = call = without_key(call)
    kind = kind_in_name(method)
    if kind is not None:
        return name, method[len(kind) + 1 :], arguments
    if reply.status not in (RESULT, RAISED) or len(arguments) != 1:
        return call
    try:
        positional, named = unpack(arguments[0])
    except Exception:  # noqa: BLE001 - a class of the caller may be missing here
        return call
    return name, method, (*positional, named) if named else tuple(positional)


_MAX_DEPTH = 100
"""Anything nested deeper is written as its `repr`: arguments of users' classes may contain
themselves."""

_MAX_DECIMAL_BITS = 14_000
"""Integers of more bits are written as hexadecimal text, as Python limits the length of decimal
text."""


def jsonable(value: Any, depth: int = _MAX_DEPTH) -> Any:
    """Convert any value to one that `json.dumps` takes.

    Dates, times, decimals and UUIDs become texts, such as `2026-12-18T03:33:39+01:00`; a timedelta
    becomes its number of seconds; `nan` and infinity become texts, and so do the keys of dicts. For
    everything else that JSON lacks, such as bytes and sets, the result is its `repr`."""
    value = native(value)
    kind = type(value)
    if kind is str or kind is bool or value is None:
        return value
    if kind is int:
        return value if value.bit_length() <= _MAX_DECIMAL_BITS else hex(value)
    if kind is float:
        return value if isfinite(value) else repr(value)
    if depth and isinstance(value, dict):
        return {_key(key): jsonable(item, depth - 1) for key, item in value.items()}
    if depth and isinstance(value, (list, tuple)):
        return [jsonable(item, depth - 1) for item in value]
    try:
        normal = normalized(value)
    except (TypeError, ValueError):  # a time without a fixed offset, pandas' NaT
        normal = NotImplemented
    if normal is NotImplemented:
        return safe_repr(value)
    return normal.total_seconds() if type(normal) is timedelta else write(normal)[1]


def _key(key: Any) -> Any:
    converted = jsonable(key)
    return (
        converted
        if converted is None or isinstance(converted, (str, int, float))
        else str(converted)
    )


keep_names(__name__)
