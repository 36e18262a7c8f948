"""The messages between clients, coordinator and citizens.

Data that a process only passes on travels as bytes, encoded once by its sender and decoded once by
its receiver. Ray copies bytes as they are, but takes many times as long to serialize objects. So
the requests and replies of the Legislators are bytes inside the messages that the coordinator
reads.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, NamedTuple

from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.log import ENTRY_HEFT, heft
from paxos_ray.core.position import Position
from paxos_ray.machines import FIRST
from paxos_ray.machines.replica.event_buffer import Keys, Prefix
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.fields import BASELINE_VERSION, pickle_by_fields

WRITE, READ, EMBARK, EMIGRATE = "write", "read", "embark", "emigrate"
"""The kinds of calls to a leader."""

DONE, RETRY, REFUSED, WAITS, FULL = "done", "retry", "refused", "waits", "full"
"""The status that a leader gives a call. `WAITS` is not final. `FULL`: no more entries for now."""


ANSWER_PENDING = "its answer is being made"
"""The value of a `WAITS` status for a read that the leader answers in the background. Coordinators
of other releases compare this text."""

PENDING_ANSWER_TIMEOUT_S = 60.0
"""The additional time that a read with a pending answer may take before it is sent again."""


class RelayedCall(NamedTuple):
    """A call that the coordinator relays to the leader. The coordinator assigns its `number`.

    `payload` is the body of a log entry (`WRITE`), a sealed list of `(object, method, arguments)`
    (`READ`), the `Citizen` to add (`EMBARK`) or the id of the citizen to remove (`EMIGRATE`).
    """

    number: int
    kind: str
    payload: bytes | Citizen | str
    version: int = BASELINE_VERSION


class PulseRequest(NamedTuple):
    """How coordinators up to release 0.2.0 asked a citizen for its next pulse. It is no longer
    sent, but a type keeps its tag for ever, see `tags`."""

    owner: str
    key: str
    calls: bytes | None
    expected: tuple[str, ...]
    known: int


class CallResult(NamedTuple):
    """The result of a call to the leader. `value` is an encoded `ClientAnswer` for a write or read
    that is `DONE`; otherwise the reason as text, or an error to raise."""

    number: int
    status: str
    value: bytes | str | NotAdmitted


class ClientAnswer(NamedTuple):
    """The answer to a client: the position that it reflects, and the encoded replies (see
    `machines.encode_replies`). `level` is the island's feature level at that position."""

    position: Position
    replies: bytes
    level: int = FIRST


class QueryRequest(NamedTuple):
    """A client's queries to any citizen. `queries` are sealed as in a `READ`.

    The answer must reflect the position `since`; the citizen waits for it at most `wait_s` seconds.
    `known` is the number of the government that the client knows.
    """

    since: Position
    wait_s: float
    known: int
    queries: bytes


class ReplicaRoster(NamedTuple):
    """The citizens that have the state and can answer reads, under the government `number`: the
    leader first, then the rest of the majority, the minority and the constituents."""

    number: int
    citizens: tuple[str, ...]


class QueryAnswer(NamedTuple):
    """A citizen's answer to a `QueryRequest`: the encoded replies to the first queries, as many as
    it had time for, and the position that they reflect.

    `replies` is None if the citizen could not answer. It is then still behind `since`, at
    `position`, or has no state at all (`position` is None). `roster` is set if it is newer than the
    client's.
    """

    position: Position | None
    replies: bytes | None
    roster: ReplicaRoster | None


class SessionOpened(NamedTuple):
    """The answer to a client that opened a session: the position of the entry that opened it, which
    is also the session's name, and how long the session lives without use, in ms of log time.
    `level` is that of an `ClientAnswer`."""

    position: Position
    lifetime_ms: int
    level: int = FIRST


class Bundle(NamedTuple):
    """A pulse to relay: the key that its sender gave it, and the request for each recipient."""

    key: str
    envelopes: tuple[tuple[str, bytes], ...]


class Pace(NamedTuple):
    """How a citizen has fared in about the last second. It is sent as a plain tuple.

    `sync_s` is the mean time of a write to its log, and `read_s` that of reading a row; None
    without any. The next three are shares of the time: its process was `starved` of the processor,
    or `computing`, and the citizen was `locked` against calls."""

    sync_s: float | None
    read_s: float | None
    starved: float
    computing: float
    locked: float
    log_weight: int
    has_state: bool


class TurnResult(NamedTuple):
    """A citizen's answer to any input from the coordinator: its results, and what it needs next.

    `number` is that of its government; `government` is set if it is newer than the coordinator's.
    The citizen needs its next turn in `wakeup_ms`, unless that is None, and at once if `urgent`.
    `donor` is the citizen whose snapshot it needs, `top` the end of its log, and `bundle` its next
    pulse. A relay of another cluster id (`republic`) only relays the bundle. `disk_full` says that
    the citizen's disk is nearly full: its process ends when a write fails. For `needs_audit`, see
    `Replica.needs_audit`. About once a second, `pace` has the fields of its `Pace`.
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
    """Asks for the events of `object` after the position `since`, with one of `keys` (None: any):
    at most `size` bytes, but all events of at least one entry.

    With a `prefix`, `keys` is None, and only events with text keys that begin with it are needed. A
    citizen that does not know this field yet sends all events of the object.
    """

    since: Position
    object: str
    keys: Collection[Any] | None
    size: int
    prefix: str | None = None

    @property
    def key_filter(self) -> Keys | None:
        """The keys or the prefix; None for all events."""
        return self.keys if self.prefix is None else Prefix(self.prefix)


UNKNOWN = "unknown"
"""The verdict on a position that no log entry has. The others are `AVAILABLE`, `GONE` and
`ABSENT`."""


class Record(NamedTuple):
    """An applied log entry, see `machines.replica.replica.Applied`. `replies` are encoded; None for
    a government."""

    position: Position
    stamp: int
    body: Any
    fresh: int
    replies: bytes | None


def record_weight(record: Record) -> int:
    """The memory that a record needs, in bytes."""
    replies = record.replies
    return ENTRY_HEFT + heft(record.body) + (0 if replies is None else len(replies))


class LogExtract(NamedTuple):
    """A citizen's answer to a reader of the log: entries after the requested position, if the
    verdict on that is `AVAILABLE`.

    The citizen has applied the log up to `top`, and can answer for positions from `earliest` on.
    """

    verdict: str
    records: tuple[Record, ...]
    earliest: Position
    top: Position


def roster_of(government: Government) -> ReplicaRoster:
    """The citizens that can answer reads under this government."""
    ordered = (*government.parliament, *government.constituents)
    ready = frozenset(government.acclimated)
    return ReplicaRoster(government.number, tuple(id for id in ordered if id in ready))


pickle_by_fields(__name__)
keep_names(__name__)
