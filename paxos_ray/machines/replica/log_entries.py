"""The log as its readers see it: the operations and results of each committed entry."""

from dataclasses import dataclass
from datetime import timedelta
from math import isfinite
from typing import Any

from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.operations import Batch, Open, Operation, decode, kind_in_name, without_key
from paxos_ray.machines.replies import RAISED, RESULT, Reply, decode_replies, is_repeated
from paxos_ray.machines.user_code.by_value import unpack
from paxos_ray.machines.values.checks import native
from paxos_ray.machines.values.reprs import safe_repr
from paxos_ray.machines.values.scalar_types import normalized, write
from paxos_ray.released_names import keep_names


@dataclass(frozen=True, slots=True)
class LogOperation:
    """An operation that a log entry applied, and its outcome.

    Attributes:
        sequence: The operation's sequence number in the entry's session.
        object: The name of the object that was called.
        method: The name of the method.
        arguments: The call's arguments. Keyword arguments, which only objects of user-defined
            classes and groups of durable actors accept, come last as a dict. Arguments that this
            process cannot unpickle remain bytes.
        value: The result, or None if the operation failed.
        error: The exception if the operation failed, in which case it had no effect. Otherwise
            None.
    """

    sequence: int
    object: str
    method: str
    arguments: tuple[Any, ...]
    value: Any
    error: Exception | None = None

    def jsonable(self) -> dict[str, Any]:
        """Return the fields as a dict that `json.dumps` accepts.

        The dict contains either `value` or `error` (as a string). The `jsonable` function describes
        how values such as dates are converted.
        """
        fields: dict[str, Any] = {
            "sequence": self.sequence,
            "object": self.object,
            "method": self.method,
            "arguments": jsonable(self.arguments),
        }
        if self.error is None:
            return {**fields, "value": jsonable(self.value)}
        return {**fields, "error": f"{type(self.error).__name__}: {self.error}"}


@dataclass(frozen=True, slots=True)
class LogEntry:
    """A committed log entry.

    Attributes:
        position: The entry's position in the log.
        stamp_ms: The entry's log time in milliseconds, which never decreases.
        government: The new government, if this entry changes it.
        session: The session, if the entry came from a client. A session is identified by the
            position of the entry that opened it.
        operations: The operations that the entry applied, in order. Empty if the entry only keeps
            the session alive.
        raw: The entry's body if it was malformed, in which case it had no effect.

    #### Duplicate operations

    If a client resent operations because it did not know whether they had been applied, they appear
    only in the entry that applied them. The same is true of calls that share an idempotency key.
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


def read_entry(
    position: Position, stamp: int, body: Any, fresh: int, replies: bytes | None
) -> LogEntry:
    """Build a `LogEntry` from its `body` and the encoded `replies` to its operations.

    The entry applied only its last `fresh` operations. Raises `Malformed` if the replies are
    malformed.
    """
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
    """Return the call with its arguments as the caller passed them."""
    name, method, arguments = call = without_key(call)
    kind = kind_in_name(method)
    if kind is not None:
        return name, method[len(kind) + 1 :], arguments
    if reply.status not in (RESULT, RAISED) or len(arguments) != 1:
        return call
    try:
        positional, named = unpack(arguments[0])
    except Exception:  # noqa: BLE001 - one of the caller's classes may be missing here
        return call
    return name, method, (*positional, named) if named else tuple(positional)


_MAX_DEPTH = 100
"""Values nested deeper than this become their `repr`, because user arguments may be cyclic."""

_MAX_DECIMAL_BITS = 14_000
"""Larger integers become hexadecimal strings, because Python limits decimal conversion."""


def jsonable(value: Any, depth: int = _MAX_DEPTH) -> Any:
    """Convert any value to one that `json.dumps` accepts.

    Dates, times, decimals and UUIDs become strings, such as `2026-12-18T03:33:39+01:00`. So do
    `nan`, infinity and dict keys. A timedelta becomes a number of seconds. Anything else that JSON
    does not support, such as bytes and sets, becomes its `repr`.
    """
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
    except TypeError, ValueError:  # a time without a fixed offset, pandas' NaT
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
