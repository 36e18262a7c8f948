"""Tracks one caller's calls to one slot: their numbers and which replies have arrived.

A caller numbers its calls to a slot consecutively, so a host can tell a duplicate from a new call
and detect a missing call. The host and the store keep each reply until the caller *confirms* it in
one of three ways:

- The *low-water mark* is sent with every request. It confirms all replies up to a number.
- A long-waiting call holds back the mark. A `Receipt` then confirms the replies above the mark.
- A large reply above the mark does not wait for a receipt. The next request confirms it with a
  `WireCall` that has the reply's number and no key.

See `host.callers` for the host's side.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from paxos_ray.client.response import Response
from paxos_ray.durable.data.pieces import Transfer
from paxos_ray.durable.data.protocol import NOTE, RECEIPT, Keyed, Origin, WireCall
from paxos_ray.machines.actors.schema.receipts import NO_RECEIPT, Receipt
from paxos_ray.machines.operations import Operation


@dataclass(slots=True, eq=False)
class Call:
    """A call, which is sent to a host, or a message, which is sent to the store."""

    key: str  # the actor's encoded key
    method: str
    payload: bytes
    response: Response[Any]
    keyed: Keyed | None = None  # the idempotency key
    origin: Origin | None = None  # set if another actor's method makes the call
    operation: Operation | None = None
    """The operation that posts a message. None for a call."""
    is_concurrent: bool = False
    """Whether this is exempt from the ordering between calls and messages.

    Messages do not wait for a concurrent call, and a concurrent message does not wait for calls. A
    call also becomes concurrent once it has a placeholder.
    """
    is_kept: bool = False  # the store has a copy of the call: rule "kept calls"
    lost_hosts: int = 0  # how many hosts were lost while the call was pending on them
    on_finished: Callable[[], None] | None = None
    on_duplicate: Callable[[], None] | None = None
    """Called before the response is set if the store added no message for `operation`."""
    is_uploaded: bool = False  # a host has asked for the last piece of its large arguments
    download: Transfer | None = None  # its large reply


@dataclass(slots=True, eq=False)
class CallStream:
    """The unanswered calls to one slot."""

    slot: int
    calls: dict[int, Call] = field(default_factory=dict)  # keyed by number
    last: int = 0  # the highest number so far
    mark: int = 0  # the low-water mark: all calls up to this number are answered
    host: KnownHost | None = None  # the host that the calls were sent to
    sent: int = 0  # the calls up to this number were sent to `host`
    last_message: int = 0  # the number of the caller's latest message, which calls must not pass
    unconfirmed_bytes: int = 0  # the size of the replies that the host has not been told to drop
    received: list[int] = field(default_factory=list)  # large replies that need to be confirmed
    # The host that most recently received the calls up to `last_sent`, unless it declined them. If
    # the calls later go to a different host, they may have killed this one.
    last_host: str | None = None
    last_sent: int = 0
    last_checked: int = 0  # the value of `last` at the previous check for long-waiting calls
    receipt: Receipt = NO_RECEIPT  # the latest receipt sent
    is_receipt_due: bool = False  # whether even a single reply is worth a receipt

    @property
    def needs_receipt(self) -> bool:
        """Whether a new receipt is worth its size, which grows with the unanswered calls."""
        answered = self.last - len(self.calls)
        tolerated = 0 if self.is_receipt_due else len(self.calls) // 8
        return answered - max(self.mark, self.receipt.size) > tolerated

    def new_receipt(self) -> WireCall:
        """Build a note that confirms all replies received so far."""
        self.is_receipt_due = False
        self.receipt = Receipt(self.last, tuple(self.calls))
        return without_call(NOTE, RECEIPT, self.receipt.pack())


@dataclass(slots=True, eq=False)
class KnownHost:
    """A host, and the streams that have unanswered calls on it."""

    id: str
    streams: dict[int, CallStream] = field(default_factory=dict)  # keyed by slot
    requests: dict[int, float] = field(default_factory=dict)  # when each open request was sent
    serial: int = 0  # the number of its latest response
    silent_since: float = 0.0  # since this time, it has had calls and answered none
    knows_notes: bool | None = None  # None until the host responds to a `PROBE`
    probed_at: float = float("-inf")


def without_call(number: int, method: str = "", payload: bytes = b"") -> WireCall:
    """Build a note for the host, or an entry that stands in for an answered call."""
    return WireCall(number, "", method, payload, lost_hosts=0, keyed=None, origin=None)
