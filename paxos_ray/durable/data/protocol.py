"""The protocol between durable actor callers and hosts, and their interface to the island.

A caller sends requests to a host, each carrying its new calls. The host holds the latest request
open until it has something to report, then responds with whatever is ready (long polling). A slow
method therefore does not delay other replies.

Requests and responses are sent as plain tuples so that every release can read them. See `plain` and
`parse`.
"""

import pickle
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol, Self

from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.rows import Plain, named, plain
from paxos_ray.machines.errors import MachineError, OperationFailed, describe
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replies import ERROR, RESULT, Reply, Status
from paxos_ray.machines.values.paged_snapshot import Fields

BATCH_BYTES: Final = 1 << 20
"""A commit accepts no more turns once it reaches this size."""

_CLEANUP_MARK: Final = "\0 cleanup"
_KEPT_CALL: Final = "call1"  # includes the format version


class Keyed(NamedTuple):
    """An idempotency key, its time to live, and the digest of its call."""

    key: str
    ttl_ms: int
    digest: bytes


class ActorName(NamedTuple):
    """An actor's group name and encoded key."""

    group: str
    key: str


class Origin(NamedTuple):
    """The actor and turn that made a call."""

    group: str
    key: str
    turn_id: str

    def cleaning_up(self) -> Origin:
        """Return this origin, marked to show that its `parent` is cleaning up.

        The mark is embedded in the ID because hosts from earlier releases reject extra fields.
        """
        return self._replace(turn_id=self.turn_id + _CLEANUP_MARK)

    def unmarked(self) -> Origin:
        """Remove the mark added by `cleaning_up`."""
        return self._replace(turn_id=self.turn_id.removesuffix(_CLEANUP_MARK))

    @property
    def parent(self) -> Parent:
        """The parent of any run that the call starts. The store checks if the parent is a run."""
        return Parent(*self.unmarked(), is_cleanup=self.turn_id.endswith(_CLEANUP_MARK))


class WireCall(NamedTuple):
    """A call as it is sent to a host.

    `number` is the call's sequence number in its slot, and `lost_hosts` counts the hosts that were
    lost while they held it. `key` is empty if the call was already answered. Such a call fills the
    gap in the sequence and lets the host discard its reply.
    """

    number: int
    key: str
    method: str
    payload: bytes
    lost_hosts: int
    keyed: Keyed | None
    origin: Origin | None


def _plain_calls(calls: list[WireCall]) -> list[Fields]:
    return [
        (number, key, method, payload, lost, keyed and tuple(keyed), origin and tuple(origin))
        for number, key, method, payload, lost, keyed, origin in calls
    ]


def _named_calls(rows: list[Plain[WireCall]]) -> list[WireCall]:
    calls = named(WireCall, rows)
    for index, call in enumerate(calls):
        if call.keyed is not None or call.origin is not None:
            calls[index] = call._replace(
                keyed=call.keyed and Keyed._make(call.keyed),
                origin=call.origin and Origin._make(call.origin),
            )
    return calls


class SlotCalls(NamedTuple):
    """One caller's `calls` to one slot.

    The caller has received all of the slot's replies up to the low-water `mark`. The calls must not
    overtake the caller's messages, the latest of which is numbered `last_message`.
    """

    slot: int
    mark: int
    last_message: int
    calls: list[WireCall]


class Request(NamedTuple):
    """A caller's ID and its calls."""

    caller: str
    parts: list[SlotCalls]

    def plain(self) -> Fields:
        """Convert the request to its wire format."""
        return self.caller, [
            (slot, mark, last_message, _plain_calls(calls))
            for slot, mark, last_message, calls in self.parts
        ]

    @classmethod
    def parse(cls, fields: Fields) -> Self:
        """Decode the output of `plain`."""
        caller, parts = fields
        return cls(
            caller,
            [
                SlotCalls(slot, mark, last_message, _named_calls(calls))
                for slot, mark, last_message, calls in parts
            ],
        )


class CallReply(NamedTuple):
    """The encoded reply to the call with this `number` in this slot."""

    slot: int
    number: int
    reply: bytes


class HostResponse(NamedTuple):
    """A host's response to a caller.

    A gap in the `serial` numbers means that a response was lost. `moved` lists slots that the host
    does not own.
    """

    serial: int
    replies: list[CallReply]
    moved: list[int]
    session_has_ended: bool

    def plain(self) -> Fields:
        """Convert the response to its wire format."""
        return self.serial, plain(self.replies), self.moved, self.session_has_ended

    @classmethod
    def parse(cls, fields: Fields) -> Self:
        """Decode the output of `plain`."""
        serial, replies, moved, session_has_ended = fields
        return cls(serial, named(CallReply, replies), moved, session_has_ended)


class Awaited(NamedTuple):
    """An actor's running turn, and the actors whose results it is waiting for."""

    turn_id: str
    targets: list[ActorName]

    def plain(self) -> Fields:
        """Convert the record to its wire format."""
        return self.turn_id, plain(self.targets)

    @classmethod
    def parse(cls, fields: Fields) -> Self:
        """Decode the output of `plain`."""
        turn_id, targets = fields
        return cls(turn_id, named(ActorName, targets))


class Placeholder(NamedTuple):
    """The arguments of a `BARRIER` message.

    The actor must first process the calls from `caller` up to number `last` (see
    `host.placeholders`). A *kept call* also carries the `call` itself, in a keyword argument that
    0.14 hosts ignore.
    """

    caller: str
    last: int
    call: WireCall | None = None

    def pack(self) -> bytes:
        """Encode the message payload."""
        kwargs = {} if self.call is None else {_KEPT_CALL: _plain_calls([self.call])[0]}
        return pickle.dumps(((self.caller, self.last), kwargs), 5)

    @classmethod
    def unpack(cls, payload: bytes) -> Self:
        """Decode the output of `pack`."""
        (caller, last), kwargs = pickle.loads(payload)
        call = _named_calls([kwargs[_KEPT_CALL]])[0] if _KEPT_CALL in kwargs else None
        return cls(caller, last, call)


PROBE: Final = -1
PROBE_KNOWN: Final = -2
"""Pseudo-slots for detecting whether a host supports notes and placeholders.

A caller sends a part for slot `PROBE`. A host that supports them lists `PROBE_KNOWN` among the
moved slots, instead of `PROBE`.
"""

NOTE: Final = 0
"""The number used for a note (a `WireCall` that is not a real call) and for its reply."""

RECEIPT: Final = "<receipt>"
"""The method name of a note that carries a packed `Receipt`."""

FIND_RUNS: Final = "<find runs>"
"""The method name of a note that carries pickled actor keys. The reply lists those with runs."""

DELETE: Final = "<delete>"
"""The pseudo-method that deletes the actor."""

BARRIER: Final = "<barrier>"
"""The pseudo-method that only waits for the actor's run and earlier calls."""

CANCEL_TURN: Final = "<cancel>"
DROP_MESSAGE: Final = "<drop>"
FORCE_DELETE: Final = "<force>"
RESTART_STEP: Final = "<restart step>"
STOPPING: Final = frozenset((CANCEL_TURN, DROP_MESSAGE, FORCE_DELETE, RESTART_STEP))
"""The pseudo-methods that stop other turns or steps. See `host.turns.stopping`."""

FOR_ERASURE: Final = "erasure"
"""An argument that makes `FORCE_DELETE` consume the idempotency keys of the calls it cancels."""

CONFIRM_BYTES: Final = 4_096
"""A slot's replies are confirmed promptly at this size, and otherwise by the next call."""

HOLD_S: Final = 1.0
"""How long a host holds a request open when it has nothing to report."""

Done = Callable[[Any, Exception | None], None]
"""A callback that receives a result or an error."""


@dataclass(frozen=True, slots=True)
class Repeatable:
    """The `done` callback of a write that can be resent in another session.

    See `Response.may_repeat`.
    """

    done: Done
    may_repeat: Callable[[], bool]

    def __call__(self, result: Any, error: Exception | None) -> None:
        """Call `done`."""
        self.done(result, error)


class IslandPort(Protocol):
    """The island interface for I/O-free objects. `done` is only called after the method returns."""

    def write(self, operation: Operation, size: int, done: Done) -> None:
        """Apply an operation of about `size` bytes, after all earlier ones."""

    def read(self, query: Operation, done: Done) -> None:
        """Perform a linearizable read."""


def encode_failure(reply: Reply) -> bytes:
    """Encode an error reply for the store.

    A successful result is stored as a bare pickle, which never starts with a status byte.
    """
    return bytes((reply.status,)) + pickle.dumps(reply.value, 5)


def encode_error(error: MachineError) -> bytes:
    """Encode one of this package's errors as a reply. See `encode_failure`."""
    return encode_failure(Reply(ERROR, describe(error)))


def encode_run_id(key: str, id: str) -> bytes:
    """Encode a reply that tells the caller to wait for the run that its call started."""
    return RUN_STARTED + pickle.dumps((key, id), 5)


def decode_reply(encoded: bytes) -> Reply:
    """Decode a reply received from a host."""
    if encoded[:1] == pickle.PROTO:
        return Reply(RESULT, (b"", encoded))
    return Reply(Status(encoded[0]), pickle.loads(encoded[1:]))


NO_RESULT: Final = pickle.dumps(None, 5)
"""The reply of a method that returns None."""

MUST_EXIST: Final = "<must exist>"
"""A keyword argument that stops a query from creating its actor. The host strips it."""

RUN_STARTED: Final = encode_error(OperationFailed("it has begun; waiting needs paxos_ray 0.9"))
"""The prefix of a reply from `encode_run_id`.

Callers never show this error, but its bytes must not change: stored replies contain them, and hosts
from earlier releases use them.
"""
