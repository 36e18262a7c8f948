"""Bodies of log entries: operations as bytes.

A body is a pickle of plain values only, see `values.plain_pickle`. The sender makes it once, and
each citizen reads it once.
"""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.values.plain_pickle import dumps, loads

Operation = tuple[str, str, tuple[Any, ...]]
"""An object's name, the name of its method, and the arguments."""

REGISTRY = ""
"""The name by which the registry of objects is called."""

KEYED: Final = "idempotent.call"
"""The method of an operation with an idempotency key. No object has a method of this name."""

MAX_KEY_LENGTH: Final = 256
"""The longest idempotency key, in characters."""

MAX_TTL_MS: Final = 7 * 24 * 3_600_000
"""The longest time for which an idempotency key is stored: a week."""


def qualified(kind: str, method: str) -> str:
    """The method's name with its kind, such as `"lock.acquire"`."""
    return f"{kind}.{method}"


def unqualified(method: str) -> str:
    """The name of a method without the kind that `qualified` has put before it."""
    _, _, name = method.rpartition(".")
    return name


def kind_in_name(method: str) -> str | None:
    """The kind that is part of a method's name, or None."""
    kind, dot, _ = method.partition(".")
    return kind if dot else None


def runs_code(operation: Operation) -> bool:
    """Whether the operation is for a deployed object, so that it runs code of a user's class."""
    name, method, arguments = operation
    if name == REGISTRY:
        return method in ("deploy", "upgrade")
    packed = len(arguments) == 1 and type(arguments[0]) is bytes
    return packed and kind_in_name(method) is None


def sends_to_code(operation: Operation) -> bool:
    """Whether the operation may deliver a message to a deployed object."""
    match operation:
        case "", "messages.post", (str(name), str(method), tuple(arguments), 0, _):
            return runs_code(without_key((name, method, arguments)))
        case "", "release", ():
            return True
        case _, "actors.commit_turns", (_, _, {"messages": list(messages)}):
            return any(map(_is_sent_to_code, messages))
        # The earlier forms of a commit, which old logs have: see `actors.methods.old_forms`.
        case _, "actors.commit", (_, _, _, _, _, _, list(messages), _, _):
            return any(map(_is_sent_to_code, messages))
        case _, "actors.commit_with_items" | "actors.commit_with_permits", (tuple(commit), *_):
            return sends_to_code((operation[0], "actors.commit", commit))
    return False


def _is_sent_to_code(row: object) -> bool:
    """Whether a message of a commit is for a deployed object. The row is not checked yet: see
    `actors.rows.SentRow` for its fields."""
    match row:
        case tuple((_, str(name), str(method), tuple(arguments), *_)):
            return runs_code(without_key((name, method, arguments)))
    return False


def with_key(operation: Operation, key: str, ttl_ms: int, digest: bytes) -> Operation:
    """The operation with an idempotency key. `digest` stands for its method and arguments."""
    name, method, arguments = operation
    return name, KEYED, (key, ttl_ms, digest, method, *arguments)


def without_key(operation: Operation) -> Operation:
    """The operation that `with_key` was given. Any other operation is returned as it is."""
    name, method, arguments = operation
    if method != KEYED or len(arguments) < 4 or type(arguments[3]) is not str:
        return operation
    return name, arguments[3], arguments[4:]


def split_fields(arguments: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """The other arguments and the named fields of a change that can have some: see `method_spec`.
    The last of its other arguments is never a dict."""
    if arguments and type(arguments[-1]) is dict:
        return arguments[:-1], arguments[-1]
    return arguments, {}


class Open(NamedTuple):
    """Open a session. It ends after `lifetime_ms` of log time without an entry."""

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
    """Let log time pass, so that leases expire and timers fire. With `audit`, each citizen also
    makes a digest of its state as of this entry."""

    audit: bool


class Close(NamedTuple):
    """End a session now. Its locks and other holdings are released, as after its expiry. From
    feature level 2 on."""

    session: Position


class Raise(NamedTuple):
    """Raise the island's feature level to `level` if all citizens are among `citizens`, which know
    that level; see `paxos_ray.machines.level`."""

    level: int
    citizens: tuple[str, ...]


class Runs(NamedTuple):
    """From here on, all citizens run this version of Python, such as `3.12`. Only the same version
    can repeat the calls of deployed objects that follow. From feature level 4 on."""

    python: str


class SetClock(NamedTuple):
    """From this entry on, the wall-clock time in ms since 1970 is the stamp plus `offset_ms`. The
    random `seed` makes UUIDs differ from those of other islands, and of other continuations of a
    restored one. From `Feature.WALL_CLOCK` on."""

    offset_ms: int
    seed: bytes


class SetFull(NamedTuple):
    """The leader has found that the state has reached the quota `limit`, or has room again. This
    has no effect if the quota is another one by now. From `Feature.QUOTA` on."""

    limit: int
    is_full: bool


class SetStored(NamedTuple):
    """From here on, the citizens have storage, or have none. That can change when a backup is
    restored. From `Feature.STORED_KEYS` on."""

    is_stored: bool


SEED_BYTES = 16


def encode_stored(is_stored: bool) -> bytes:
    """The body that says whether the island is stored, see `SetStored`."""
    return dumps(("stored", is_stored))


def encode_full(limit: int, is_full: bool) -> bytes:
    """The body that says whether the island is full, see `SetFull`."""
    return dumps(("full", limit, is_full))


def encode_clock(offset_ms: int, seed: bytes) -> bytes:
    """The body that sets the wall clock, see `SetClock`."""
    return dumps(("clock", offset_ms, seed))


def may_deploy(body: object) -> bool:
    """Whether a body may deploy an object. It is not decoded, so there are false positives."""
    return type(body) is bytes and _DEPLOY in body


_DEPLOY = pickle.SHORT_BINUNICODE + b"\x06deploy"


def encode_runs(python: str) -> bytes:
    """The body that says which Python the citizens run."""
    return dumps(("runs", python))


def encode_close(session: Position) -> bytes:
    """The body that ends a session."""
    return dumps(("close", *session))


def encode_raise(level: int, citizens: Sequence[str]) -> bytes:
    """The body that raises the feature level, see `Raise`."""
    return dumps(("raise", level, tuple(citizens)))


def encode_pass(audit: bool = False) -> bytes:
    """The body of an entry without operations, see `Pass`."""
    return dumps(("audit" if audit else "pass",))


def encode_open(lifetime_ms: int) -> bytes:
    """The body that opens a session. Raises `Malformed` unless `lifetime_ms` is a positive
    integer."""
    return dumps(("open", _checked_open(lifetime_ms).lifetime_ms))


def encode_batch(
    session: Position, first: int, acknowledged: int, operations: Sequence[Operation]
) -> bytes:
    """The body of a batch, see `Batch`. Raises `Malformed`, also for arguments that are not
    plain."""
    try:
        government, entry = session
        operation_list = list(operations)
    except (TypeError, ValueError):
        raise Malformed("a session must be a position, and its operations a sequence") from None
    _check_batch(government, entry, first, acknowledged, operation_list)
    body = ("batch", government, entry, first, acknowledged, operation_list)
    if len(operation_list) == 1 and _SIMPLE_TYPES.issuperset(map(type, operation_list[0][2])):
        return pickle.dumps(body, protocol=5)  # the same bytes, but faster
    return dumps(body)


_SIMPLE_TYPES: frozenset[type] = frozenset({int, str, bytes, bool, type(None)})


Body = Open | Batch | Pass | Close | Raise | Runs | SetClock | SetFull | SetStored


def decode(body: object, level: int = LEVEL) -> Body:
    """Read a body as citizens do at this feature level.

    Raises `Malformed` for bytes that the functions above do not make, and for bodies that the level
    does not allow; `MemoryError` if this process lacks memory that others may have.
    """
    if type(body) is not bytes:
        raise Malformed(f"a body must be bytes, not {type(body).__name__}")
    match loads(body, level >= Feature.EXTENDED_VALUES):
        case ("batch", government, entry, first, acknowledged, operations):
            _check_batch(government, entry, first, acknowledged, operations)
            session = tuple.__new__(Position, (government, entry))  # half the time of `Position(…)`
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
    """Compare two results of `call_digest`, which can have two halves, in either order."""
    return first == second or not _halves(first).isdisjoint(_halves(second))


def _halves(digest: bytes) -> set[bytes]:
    return {digest[:16], digest[16:]} if len(digest) == 32 else {digest}
