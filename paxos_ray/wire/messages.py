"""The messages exchanged between clients, the coordinator and citizens.

Data that a process merely forwards travels as bytes, encoded once by the sender and decoded once by
the final recipient. Ray copies bytes directly but takes many times longer to serialize objects. The
Legislators' requests and replies are therefore opaque bytes inside the messages that the
coordinator reads.
"""

from collections.abc import Collection
from typing import Any, NamedTuple

from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.log import ENTRY_HEFT, heft
from paxos_ray.core.position import Position
from paxos_ray.machines.level import FIRST
from paxos_ray.machines.replica.event_buffer import Keys, Prefix
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.fields import BASELINE_VERSION, pickle_by_fields

WRITE, READ, EMBARK, EMIGRATE = "write", "read", "embark", "emigrate"
"""The kinds of calls to a leader."""

DONE, RETRY, REFUSED, WAITS, FULL = "done", "retry", "refused", "waits", "full"
"""The statuses that a leader can give a call.

`WAITS` is not final. `FULL` means that the leader cannot accept more entries for now.
"""


ANSWER_PENDING = "its answer is being made"
"""The value of a `WAITS` status for a read that the leader is serving in the background.

Coordinators on other releases compare against this string.
"""

PENDING_ANSWER_TIMEOUT_S = 60.0
"""The extra time allowed for a read with a pending response before it is resent."""


class RelayedCall(NamedTuple):
    """A call that the coordinator relays to the leader. The coordinator assigns its `number`.

    `payload` is the body of a log entry (`WRITE`), a sealed list of `(object, method, arguments)`
    (`READ`), the `Citizen` to add (`EMBARK`) or the ID of the citizen to remove (`EMIGRATE`).
    """

    number: int
    kind: str
    payload: bytes | Citizen | str
    version: int = BASELINE_VERSION


class CallResult(NamedTuple):
    """The result of a call to the leader.

    For a write or read that is `DONE`, `value` is an encoded `ClientAnswer`. Otherwise, it is a
    string with the reason, or an error to raise.
    """

    number: int
    status: str
    value: bytes | str | NotAdmitted


class ClientAnswer(NamedTuple):
    """The response to a client.

    Attributes:
        position: The log position that the response reflects.
        replies: The encoded replies. See `machines.replies`.
        level: The island's feature level at that position.
    """

    position: Position
    replies: bytes
    level: int = FIRST


class QueryRequest(NamedTuple):
    """A client's queries, which can be sent to any citizen.

    Attributes:
        since: The position that the response must reflect.
        wait_s: How long the citizen may wait to reach that position, in seconds.
        known: The number of the government that the client knows.
        queries: The queries, sealed as for a `READ`.
    """

    since: Position
    wait_s: float
    known: int
    queries: bytes


class ReplicaRoster(NamedTuple):
    """The citizens that have the state and can serve reads under government `number`.

    The leader comes first, followed by the rest of the majority, the minority and the constituents.
    """

    number: int
    citizens: tuple[str, ...]


class QueryAnswer(NamedTuple):
    """A citizen's response to a `QueryRequest`.

    Attributes:
        position: The position that the replies reflect, or None if the citizen has no state.
        replies: The encoded replies to as many of the leading queries as there was time for. None
            if the citizen has no state or its `position` is still behind `since`.
        roster: The citizen's roster, if it is newer than the client's.
    """

    position: Position | None
    replies: bytes | None
    roster: ReplicaRoster | None


class SessionOpened(NamedTuple):
    """The response to a client that opened a session.

    Attributes:
        position: The position of the entry that opened the session, which is also its name.
        lifetime_ms: How long the session can be idle before it expires, in ms of log time.
        level: The island's feature level, as in `ClientAnswer`.
    """

    position: Position
    lifetime_ms: int
    level: int = FIRST


class Bundle(NamedTuple):
    """A pulse to relay: a key assigned by the sender, and the request for each recipient."""

    key: str
    envelopes: tuple[tuple[str, bytes], ...]


class Pace(NamedTuple):
    """A citizen's performance over roughly the last second. Sent as a plain tuple.

    Attributes:
        sync_s: The mean latency of its log writes, or None if there were none.
        read_s: The mean latency of its row reads, or None if there were none.
        starved: The fraction of the time that its process was starved of CPU.
        computing: The fraction of the time that its process was computing.
        locked: The fraction of the time that the citizen was locked and could not take calls.
    """

    sync_s: float | None
    read_s: float | None
    starved: float
    computing: float
    locked: float
    log_weight: int
    has_state: bool


class TurnResult(NamedTuple):
    """A citizen's response to any coordinator input: its results and what it needs next.

    Attributes:
        number: The number of the citizen's government.
        government: That government, if it is newer than the coordinator's.
        wakeup_ms: The time until the citizen needs its next turn, or None if it needs none.
        urgent: Whether it needs its next turn immediately.
        donor: The citizen that it needs a snapshot from.
        top: The end of its log.
        bundle: Its next pulse.
        republic: Its cluster ID. A relay with a different cluster ID only forwards the bundle.
        disk_full: Whether its disk is nearly full. Its process exits if a write fails.
        needs_audit: See `Replica.needs_audit`.
        pace: The fields of its `Pace`, included about once per second.
    """

    results: tuple[CallResult, ...]
    number: int
    government: Government | None
    wakeup_ms: int | None
    urgent: bool
    donor: str | None
    top: Position | None
    bundle: Bundle | None
    republic: str
    disk_full: bool = False
    needs_audit: bool = False
    pace: tuple[Any, ...] = ()


class EventRequest(NamedTuple):
    """A request for an object's events.

    Attributes:
        since: Return events after this position.
        object: The object's name.
        keys: Return only events with one of these keys. None matches any key.
        size: The size limit in bytes. At least one entry's events are always returned in full.
        prefix: If set, `keys` is None and only events whose string keys start with this prefix are
            needed.
    """

    since: Position
    object: str
    keys: Collection[Any] | None
    size: int
    prefix: str | None = None

    @property
    def key_filter(self) -> Keys | None:
        """The keys or prefix to match, or None for all events."""
        return self.keys if self.prefix is None else Prefix(self.prefix)


UNKNOWN = "unknown"
"""The verdict for a position that does not match any log entry.

The other verdicts are `AVAILABLE`, `GONE` and `ABSENT`.
"""


class Record(NamedTuple):
    """An applied log entry. See `machines.replica.replica.Applied`.

    `replies` holds the encoded replies, or None for a government.
    """

    position: Position
    stamp: int
    body: Any
    fresh: int
    replies: bytes | None


def record_weight(record: Record) -> int:
    """Return a record's memory usage, in bytes."""
    replies = record.replies
    return ENTRY_HEFT + heft(record.body) + (0 if replies is None else len(replies))


class LogExtract(NamedTuple):
    """A citizen's response to a log reader.

    If the verdict is `AVAILABLE`, the response contains entries after the requested position. The
    citizen has applied the log up to `top` and can serve positions starting at `earliest`.
    """

    verdict: str
    records: tuple[Record, ...]
    earliest: Position
    top: Position


def roster_of(government: Government) -> ReplicaRoster:
    """Return the citizens that can serve reads under this government."""
    ordered = (*government.parliament, *government.constituents)
    ready = frozenset(government.acclimated)
    return ReplicaRoster(government.number, tuple(id for id in ordered if id in ready))


pickle_by_fields(__name__)
keep_names(__name__)
