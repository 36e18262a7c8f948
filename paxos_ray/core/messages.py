"""The messages between citizens, one frozen type each, and the receipts of a Legislator's calls.

`Legislator.receive` takes a request and returns a reply. All requests begin with the same fields:
see `Request`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_ray.core.government import Cookie, Government, Republic
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Ballot, Position
from paxos_ray.core.renamed import formerly_promise


class Report(NamedTuple):
    """A citizen's report to its parent in the tree, about itself and the citizens below it.

    It counts only under the government whose number it names. All of them have the log up to
    `minimum`. `acclimated` have the application's state, although the government does not list them
    yet. `loading` lack it, or are about to lose it: if one citizen is below the trim point, all
    citizens of the same child's report are listed. `reached` answered the last pulse of their
    parent under this government; `silent` are `(id, ms since last heard)` of those that did not.
    """

    government: int
    minimum: Position
    acclimated: tuple[str, ...]
    reached: tuple[str, ...]
    silent: tuple[tuple[str, int], ...]
    loading: tuple[str, ...] = ()


class Register(NamedTuple):
    """Entries that a citizen has accepted beyond its committed log, and the ballot they came
    with."""

    ballot: Ballot
    entries: tuple[Entry, ...]


class Kept(NamedTuple):
    """The state that a citizen reads from its disk when its process restarts.

    `entries` are the end of its committed log, and `start` is the government in force at the first
    of them. `stateful` says that the application has its state. `starts` counts the starts of its
    process after the first one.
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
    """The fields of every request.

    `cookie` is the recipient's and `sender_cookie` the sender's, as the sender's government has
    them. `top` is the end of the sender's committed log, `minimum` the trim point. `entries` are
    committed entries that the recipient lacks, limited in size. If the recipient's log cannot be
    continued, `start` is the government in force at `entries[0]`, from which it begins anew.
    `written` says that the entries accepted at this ballot are committed up to `top`. `stateful`
    says that the sender's application has its state.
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
    """Replicate the committed log. Leaders and all other citizens send the same."""


@dataclass(frozen=True, slots=True)
class Write(Request):
    """From a leader: accept `proposals`, which follow `top`, at `ballot`."""

    proposals: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Prepare(Request):
    """From a candidate: promise `ballot`, and return the accepted entries."""


@dataclass(frozen=True, slots=True)
class Accept(Request):
    """From a candidate to its electorate: accept `chain` at the promised `ballot`."""

    chain: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Received:
    """The request was obeyed; the recipient's committed log ends at `top`."""

    top: Position
    report: Report


@dataclass(frozen=True, slots=True)
class Promised:
    """The recipient will answer no lower ballot; `register` has the entries it had accepted."""

    ballot: Ballot
    top: Position
    register: Register | None
    report: Report


@dataclass(frozen=True, slots=True)
class Refused:
    """The recipient has `promised` a higher ballot. It appended the committed entries, up to
    `top`."""

    promised: Ballot
    top: Position
    report: Report


@dataclass(frozen=True, slots=True)
class Behind:
    """The sender is behind: here are some of the entries it lacks (`start` as in `Request`)."""

    top: Position
    entries: tuple[Entry, ...]
    start: Government | None
    minimum: Position


@dataclass(frozen=True, slots=True)
class Lacks:
    """The recipient lacks entries after `top`. None: it has not been added to the island yet."""

    top: Position | None
    report: Report | None


@dataclass(frozen=True, slots=True)
class Exiled:
    """The sender was removed from the island, as of government `number`."""

    number: int


@dataclass(frozen=True, slots=True)
class Denied:
    """The request was meant for another recipient, or malformed; `why` says which."""

    why: str


Reply = Received | Promised | Refused | Behind | Lacks | Exiled | Denied


class Envelope(NamedTuple):
    """The request of a pulse for one recipient."""

    to: str
    request: Request


class Pulse(NamedTuple):
    """One message to one or more citizens. No other pulse of any citizen or incarnation has its
    `id`."""

    id: str
    sender: str
    envelopes: tuple[Envelope, ...]


# Records contain these two texts, so they must not change.
QUEUE_FULL = "the queue of proposals is full"
LOG_FULL = "the log is as long as it may become; somebody is slow to take it in"
THROTTLED = (QUEUE_FULL, LOG_FULL)
"""The values of a receipt's `why` if the leader refuses a proposal that it will accept later."""


class Receipt(NamedTuple):
    """The answer to a call: accepted, with a `ticket`, or refused, with the reason and the
    `leader`."""

    accepted: bool
    ticket: int | None
    leader: str | None
    why: str | None


@formerly_promise
class Outcome(NamedTuple):
    """The outcome of a ticket: committed at `position`, or a read confirmed as of it. None:
    `retry`."""

    ticket: int
    position: Position | None


class Inspection(NamedTuple):
    """A summary of a citizen's state, for checkers and for debugging; see `Legislator.inspect`."""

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
