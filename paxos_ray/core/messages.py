"""The immutable messages that citizens exchange, and the Legislator's return types.

`Legislator.receive` takes a request and returns a reply. `Request` defines the fields that all
requests share.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_ray.core.government import Cookie, Government, Republic
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Ballot, Position


class Report(NamedTuple):
    """A citizen's report to its parent in the tree, covering itself and its descendants.

    Attributes:
        government: The number of the only government under which the report is valid.
        minimum: The position up to which all of these citizens have the log.
        acclimated: Citizens that have the application state but are not yet listed as acclimated.
        reached: Citizens that responded to their parent's last pulse under this government.
        silent: `(id, ms since last heard)` for each citizen that did not answer.
        loading: Citizens that are missing the state or are about to lose it. If one citizen is
            below the trim point, every citizen in the same child's report is listed.
    """

    government: int
    minimum: Position
    acclimated: tuple[str, ...]
    reached: tuple[str, ...]
    silent: tuple[tuple[str, int], ...]
    loading: tuple[str, ...] = ()


class Register(NamedTuple):
    """The entries that a citizen has accepted past its committed log, and their ballot."""

    ballot: Ballot
    entries: tuple[Entry, ...]


class Kept(NamedTuple):
    """The persisted state that a citizen reads when its process restarts.

    Attributes:
        republic: The cluster ID.
        cookie: The citizen's incarnation ID.
        start: The government in effect at the first of `entries`.
        entries: The tail of the committed log, reaching back at least to `Log.first`.
        promised: The citizen's `Legislator.promised`.
        register: The citizen's `Legislator.register`.
        stateful: Whether the citizen has the application state.
        starts: How many times the process has restarted.
    """

    republic: Republic
    cookie: Cookie
    start: Government
    entries: tuple[Entry, ...]
    promised: Ballot
    register: Register | None
    stateful: bool
    starts: int


@dataclass(frozen=True, slots=True)
class Request:
    """The fields that all requests share.

    Attributes:
        sender_cookie: The sender's incarnation ID, according to the sender's government.
        cookie: The recipient's incarnation ID, according to the sender's government.
        top: The end of the sender's committed log.
        minimum: The trim point.
        entries: Committed entries that the recipient is missing, up to a size limit.
        start: The government in effect at `entries[0]`. Set if the recipient's log cannot be
            extended and must be reset to start there.
        written: If set, the entries accepted at this ballot are committed up to `top`.
        stateful: Whether the sender has the application state.
    """

    republic: Republic
    sender: str
    sender_cookie: Cookie | None
    to: str
    cookie: Cookie | None
    ballot: Ballot
    top: Position
    minimum: Position
    entries: tuple[Entry, ...]
    start: Government | None
    written: Ballot | None
    stateful: bool


@dataclass(frozen=True, slots=True)
class Synchronize(Request):
    """Replicate the committed log. Sent by leaders and non-leaders alike."""


@dataclass(frozen=True, slots=True)
class Write(Request):
    """From a leader: accept `proposals`, which follow `top`, at `ballot`."""

    proposals: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Prepare(Request):
    """From a candidate: promise `ballot` and return the accepted entries."""


@dataclass(frozen=True, slots=True)
class Accept(Request):
    """From a candidate to its electorate: accept `chain` at the promised `ballot`."""

    chain: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Received:
    """The request succeeded. The recipient's committed log ends at `top`."""

    top: Position
    report: Report


@dataclass(frozen=True, slots=True)
class Promised:
    """The recipient promises to reject lower ballots. `register` holds its accepted entries."""

    ballot: Ballot
    top: Position
    register: Register | None
    report: Report


@dataclass(frozen=True, slots=True)
class Refused:
    """The recipient has already promised a higher ballot.

    It still appended the committed entries, and its log now ends at `top`.
    """

    promised: Ballot
    top: Position
    report: Report


@dataclass(frozen=True, slots=True)
class Behind:
    """The sender is behind, and this reply carries some of the entries it is missing.

    `start` has the same meaning as in `Request`.
    """

    top: Position
    entries: tuple[Entry, ...]
    start: Government | None
    minimum: Position


@dataclass(frozen=True, slots=True)
class Lacks:
    """The recipient is missing the entries after `top`.

    `top` is None if the recipient has not been added to the island yet.
    """

    top: Position | None
    report: Report | None


@dataclass(frozen=True, slots=True)
class Exiled:
    """The sender was removed from the island, as of government `number`."""

    number: int


@dataclass(frozen=True, slots=True)
class Denied:
    """The request was misaddressed or malformed. `why` says which."""

    why: str


Reply = Received | Promised | Refused | Behind | Lacks | Exiled | Denied


class Envelope(NamedTuple):
    """A pulse's request to one recipient."""

    to: str
    request: Request


class Pulse(NamedTuple):
    """A message to one or more citizens. `id` is unique across citizens and incarnations."""

    id: str
    sender: str
    envelopes: tuple[Envelope, ...]


# Recordings contain these two strings, so they must not change.
QUEUE_FULL = "the queue of proposals is full"
LOG_FULL = "the log is as long as it may become; somebody is slow to take it in"
THROTTLED = (QUEUE_FULL, LOG_FULL)
"""The values of a receipt's `why` when the leader rejects a proposal that it can accept later."""


class Receipt(NamedTuple):
    """The immediate result of `enqueue`, `confirm`, `embark` or `emigrate`.

    Attributes:
        accepted: Whether the leader took the request. If not, the call had no effect.
        ticket: The number that identifies the request's `Outcome`, or None if it was rejected.
        leader: The leader's ID, as far as this citizen knows.
        why: The reason for a rejection or a delay.
    """

    accepted: bool
    ticket: int | None
    leader: str | None
    why: str | None


class Outcome(NamedTuple):
    """The outcome of a ticket.

    `position` is where the entry was committed or the read was confirmed. None means *retry*: the
    citizen stopped leading, and the request may or may not have taken effect.
    """

    ticket: int
    position: Position | None


class Inspection(NamedTuple):
    """A summary of a citizen's state, for checkers and debugging. See `Legislator.inspect`."""

    id: str
    role: str
    republic: Republic | None
    cookie: Cookie | None
    top: Position | None
    start: Position | None
    minimum: Position
    promised: Ballot
    register: Register | None
    government: Government | None
    stateful: bool
    exiled: bool
    queued: int
    heft: int
    details: dict[str, Any]
