"""Log entry bodies: operations serialized as bytes.

A body is a pickle that contains only plain values (see `values.plain_pickle`). The sender encodes
it once, and each citizen decodes it once.
"""

import pickle
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.values.plain_pickle import dumps, loads

Operation = tuple[str, str, tuple[Any, ...]]
"""An object name, a method name and the arguments."""

REGISTRY = ""
"""The name used to call the object registry."""

KEYED: Final = "idempotent.call"
"""The method name for an operation with an idempotency key. No object defines it."""

MAX_KEY_LENGTH: Final = 256
"""The longest idempotency key, in characters."""

MAX_TTL_MS: Final = 7 * 24 * 3_600_000
"""The maximum lifetime of an idempotency key: one week."""


def qualified(kind: str, method: str) -> str:
    """Return the method name prefixed with its kind, such as `"lock.acquire"`."""
    return f"{kind}.{method}"


def unqualified(method: str) -> str:
    """Return a method name without the prefix that `qualified` added."""
    _, _, name = method.rpartition(".")
    return name


def kind_in_name(method: str) -> str | None:
    """Return the kind prefix of a method name, or None."""
    kind, dot, _ = method.partition(".")
    return kind if dot else None


def runs_code(operation: Operation) -> bool:
    """Return whether the operation targets a deployed object and so runs user code."""
    name, method, arguments = operation
    if name == REGISTRY:
        return method in ("deploy", "upgrade")
    packed = len(arguments) == 1 and type(arguments[0]) is bytes
    return packed and kind_in_name(method) is None


def sends_to_code(operation: Operation) -> bool:
    """Return whether the operation may deliver a message to a deployed object."""
    match operation:
        case "", "messages.post", (str(name), str(method), tuple(arguments), 0, _):
            return runs_code(without_key((name, method, arguments)))
        case "", "release", ():
            return True
        case _, "actors.commit_turns", (_, _, {"messages": list(messages)}):
            return any(map(_is_sent_to_code, messages))
        # Earlier commit formats, found in old logs (see `actors.methods.old_forms`).
        case _, "actors.commit", (_, _, _, _, _, _, list(messages), _, _):
            return any(map(_is_sent_to_code, messages))
        case _, "actors.commit_with_items" | "actors.commit_with_permits", (tuple(commit), *_):
            return sends_to_code((operation[0], "actors.commit", commit))
    return False


def _is_sent_to_code(row: object) -> bool:
    """Return whether a message in a commit targets a deployed object.

    The row has not been validated yet. See `actors.rows.SentRow` for its fields.
    """
    match row:
        case tuple((_, str(name), str(method), tuple(arguments), *_)):
            return runs_code(without_key((name, method, arguments)))
    return False


def with_key(operation: Operation, key: str, ttl_ms: int, digest: bytes) -> Operation:
    """Add an idempotency key to an operation. `digest` identifies its method and arguments."""
    name, method, arguments = operation
    return name, KEYED, (key, ttl_ms, digest, method, *arguments)


def without_key(operation: Operation) -> Operation:
    """Undo `with_key`. An operation without a key is returned unchanged."""
    name, method, arguments = operation
    if method != KEYED or len(arguments) < 4 or type(arguments[3]) is not str:
        return operation
    return name, arguments[3], arguments[4:]


def split_fields(arguments: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Split a write's arguments into positional arguments and named fields.

    Applies to methods that accept named fields (see `method_spec`), whose last positional argument
    is never a dict.
    """
    if arguments and type(arguments[-1]) is dict:
        return arguments[:-1], arguments[-1]
    return arguments, {}


class Open(NamedTuple):
    """Open a session, which expires after `lifetime_ms` of log time without an entry."""

    lifetime_ms: int


class Batch(NamedTuple):
    """Operations of one session, with the sequence numbers `first`, `first + 1`, ….

    The client has received all replies up to `acknowledged`, which is below `first`. A batch
    without operations keeps the session open.
    """

    session: Position
    first: int
    acknowledged: int
    operations: Sequence[Operation]


class Pass(NamedTuple):
    """Advance log time so that leases expire and timers fire.

    If `audit` is true, each citizen also computes a digest of its state as of this entry.
    """

    audit: bool


class Close(NamedTuple):
    """Close a session immediately (feature level 2 and later).

    Its locks and other holdings are released as if it had expired.
    """

    session: Position


class Raise(NamedTuple):
    """Raise the island's feature level (see `paxos_ray.machines.level`).

    `citizens` lists the citizens that support `level`. The entry takes effect only if that includes
    all current citizens.
    """

    level: int
    citizens: tuple[str, ...]


class Runs(NamedTuple):
    """Record the Python version that all citizens now run, such as `3.14`.

    Only that version can replay subsequent calls to deployed objects. Requires feature level 4.
    """

    python: str


class SetClock(NamedTuple):
    """Set the wall clock, starting with this entry. Requires `Feature.WALL_CLOCK`.

    The time in milliseconds since 1970 is the stamp plus `offset_ms`. The random `seed` keeps UUIDs
    distinct between islands, and between different continuations of a restored island.
    """

    offset_ms: int
    seed: bytes


class SetClockFrom(NamedTuple):
    """Set the wall clock, and record where it was read. Requires `Feature.RECORDED_RESTARTS`.

    `source` identifies the process, and then its machine in one or more ways.
    """

    offset_ms: int
    seed: bytes
    source: tuple[bytes, ...]


class SetFull(NamedTuple):
    """Record whether the leader found that the state has reached the quota `limit`.

    Has no effect if the quota has since changed. Requires `Feature.QUOTA`.
    """

    limit: int
    is_full: bool


class SetStored(NamedTuple):
    """Record whether the citizens have storage, starting with this entry.

    This can change when a backup is restored. Requires `Feature.STORED_KEYS`.
    """

    is_stored: bool


SEED_BYTES = 16


def encode_stored(is_stored: bool) -> bytes:
    """Encode a `SetStored` body, which records whether the island is stored."""
    return dumps(("stored", is_stored))


def encode_full(limit: int, is_full: bool) -> bytes:
    """Encode a `SetFull` body, which records whether the island is full."""
    return dumps(("full", limit, is_full))


def encode_clock(offset_ms: int, seed: bytes, source: tuple[bytes, ...] = ()) -> bytes:
    """Encode a `SetClock` body, or a `SetClockFrom` if there is a `source`."""
    return dumps(("clock", offset_ms, seed, *source))


def may_deploy(body: object) -> bool:
    """Return whether a body may deploy an object.

    The body is not decoded, so false positives are possible.
    """
    return type(body) is bytes and _DEPLOY in body


def may_keep(body: object) -> bool:
    """Return whether a body may keep a lease alive. False positives are possible."""
    return type(body) is bytes and b".keep_alive" in body


_DEPLOY = pickle.SHORT_BINUNICODE + b"\x06deploy"


def encode_runs(python: str) -> bytes:
    """Encode a body that records the citizens' Python version."""
    return dumps(("runs", python))


def encode_close(session: Position) -> bytes:
    """Encode a body that closes a session."""
    return dumps(("close", *session))


def encode_raise(level: int, citizens: Sequence[str]) -> bytes:
    """Encode a `Raise` body, which raises the feature level."""
    return dumps(("raise", level, tuple(citizens)))


def encode_pass(audit: bool = False) -> bytes:
    """Encode a `Pass` body, which has no operations."""
    return dumps(("audit" if audit else "pass",))


def encode_open(lifetime_ms: int) -> bytes:
    """Encode a body that opens a session.

    Raises `Malformed` unless `lifetime_ms` is a positive integer.
    """
    return dumps(("open", _checked_open(lifetime_ms).lifetime_ms))


def encode_batch(
    session: Position, first: int, acknowledged: int, operations: Sequence[Operation]
) -> bytes:
    """Encode a `Batch` body. Raises `Malformed` if it is invalid or has non-plain values."""
    try:
        government, entry = session
        operation_list = list(operations)
    except TypeError, ValueError:
        raise Malformed("a session must be a position, and its operations a sequence") from None
    _check_batch(government, entry, first, acknowledged, operation_list)
    body = ("batch", government, entry, first, acknowledged, operation_list)
    if len(operation_list) == 1 and _SIMPLE_TYPES.issuperset(map(type, operation_list[0][2])):
        return pickle.dumps(body, protocol=5)  # the same bytes, but faster
    return dumps(body)


def encode_batch_head(session: Position, first: int, acknowledged: int) -> bytes:
    """Encode the start of a `Batch` body, which `encode_batch_tail` completes."""
    numbers = (pickle.dumps(number, 2)[2:-1] for number in (*session, first, acknowledged))
    # Nothing here is memoized, so the tail's references stay valid.
    start = pickle.PROTO, b"\x05", pickle.MARK, pickle.SHORT_BINUNICODE, b"\x05batch"
    return b"".join((*start, *numbers))


def encode_batch_tail(operations: list[Operation]) -> bytes:
    """Encode a batch's operations before their numbers are known. Raises like `encode_batch`."""
    _check_batch(0, 0, 1, 0, operations)
    return b"".join((memoryview(dumps(operations))[2:-1], pickle.TUPLE, pickle.STOP))


_SIMPLE_TYPES: frozenset[type] = frozenset({int, str, bytes, bool, type(None)})


Body = Open | Batch | Pass | Close | Raise | Runs | SetClock | SetClockFrom | SetFull | SetStored


def decode(body: object, level: int = LEVEL) -> Body:
    """Decode a body as citizens do at the given feature level.

    Raises:
        Malformed: The bytes did not come from one of the functions above, or the level does not
            allow the body.
        MemoryError: This process ran out of memory, although others might not.
    """
    if type(body) is not bytes:
        raise Malformed(f"a body must be bytes, not {type(body).__name__}")
    match loads(body, level >= Feature.EXTENDED_VALUES):
        case ("batch", government, entry, first, acknowledged, operations):
            _check_batch(government, entry, first, acknowledged, operations)
            session = tuple.__new__(Position, (government, entry))  # twice as fast as `Position(…)`
            return tuple.__new__(Batch, (session, first, acknowledged, operations))
        case ("open", lifetime_ms):
            return _checked_open(lifetime_ms)
        case ("pass",):
            return Pass(audit=False)
        case ("audit",):
            return Pass(audit=True)
        case ("close", int(government), int(entry)) if level >= Feature.CLOSE_SESSION:
            return Close(Position(government, entry))
        case ("runs", str(python)) if level >= Feature.UPGRADES:
            return Runs(python)
        case ("clock", int(offset_ms), bytes(seed)) if level >= Feature.WALL_CLOCK:
            return SetClock(offset_ms, seed)
        case ("clock", int(offset_ms), bytes(seed), *source) if (
            level >= Feature.RECORDED_RESTARTS and all(type(id) is bytes for id in source)
        ):
            return SetClockFrom(offset_ms, seed, tuple(source))
        case ("full", int(limit), bool(is_full)) if level >= Feature.QUOTA:
            return SetFull(limit, is_full)
        case ("stored", bool(is_stored)) if level >= Feature.STORED_KEYS:
            return SetStored(is_stored)
        case ("raise", int(higher), tuple(citizens)) if all(type(id) is str for id in citizens):
            return Raise(higher, citizens)
        case _:
            raise Malformed("the body is none of the operations that this release knows")


def _checked_open(lifetime_ms: Any) -> Open:
    if type(lifetime_ms) is not int or lifetime_ms <= 0:
        raise Malformed("a session's lifetime must be a positive integer of milliseconds")
    return Open(lifetime_ms)


def _check_batch(
    government: Any, entry: Any, first: Any, acknowledged: Any, operations: Any
) -> None:
    for number in (government, entry, first, acknowledged):
        if type(number) is not int or number < 0:
            raise Malformed("a session and its sequence numbers must be integers of at least 0")
    if acknowledged >= first:
        raise Malformed("a batch must not acknowledge its own operations")
    if type(operations) is not list:
        raise Malformed("the operations of a batch must be a list")
    for operation in operations:
        if type(operation) is not tuple or len(operation) != 3:
            raise Malformed("an operation must be (object, method, arguments)")
        name, method, arguments = operation
        if type(name) is not str or type(method) is not str or type(arguments) is not tuple:
            raise Malformed(
                "an operation's object and method must be texts, and its arguments a tuple"
            )


def is_same_call(first: bytes, second: bytes) -> bool:
    """Compare two `call_digest` results, each of which may have several forms in any order."""
    return first == second or not set(forms_in(first)).isdisjoint(forms_in(second))


def forms_in(digest: bytes) -> list[bytes]:
    """Split a `call_digest` into its forms. Anything else, such as a sentinel, stays whole."""
    if len(digest) % 16:
        return [digest]
    return [digest[start : start + 16] for start in range(0, len(digest), 16)]
