"""The calls of one caller to one slot: their numbers, and which of their replies it has got.

A caller numbers its calls to a slot without gaps, so that a host can tell a repetition from a new
call, and notices a call that is missing. The host and the store keep each reply until the caller
has *confirmed* it, for which there are three ways:

- The *low-water mark* goes with each request. It confirms all replies up to a number.
- A call that waits for long holds back the mark. A `Receipt` then confirms the replies above it.
- A large reply above the mark does not wait for a receipt. The next request confirms it, by a
  `WireCall` with its number and no key.

`host.callers` is the other side.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from paxos_ray.durable.calling.call import Call
from paxos_ray.durable.data.protocol import NOTE, RECEIPT, WireCall
from paxos_ray.machines.actors.schema.receipts import NO_RECEIPT, Receipt


@dataclass(slots=True, eq=False)
class CallStream:
    """The unanswered calls to one slot."""

    slot: int
    calls: dict[int, Call] = field(default_factory=dict)  # by number
    last: int = 0  # the highest number so far
    mark: int = 0  # the low-water mark: all calls up to this number are answered
    host: KnownHost | None = None  # the host to which its calls were sent
    sent: int = 0  # that host has got the calls up to this number
    last_message: int = 0  # the number of the caller's latest message, which calls must not pass
    unconfirmed_bytes: int = 0  # the size of the replies that the host has not been told to drop
    received: list[int] = field(default_factory=list)  # the large replies that are to be confirmed
    # The host that got the calls up to `last_sent` most recently, unless it has declined them. If
    # they then go to another one, they may have killed it.
    last_host: str | None = None
    last_sent: int = 0
    last_checked: int = 0  # the value of `last` at the previous check for calls that wait for long
    receipt: Receipt = NO_RECEIPT  # the latest that was sent
    is_receipt_due: bool = False  # whether even a single reply is worth a receipt

    @property
    def needs_receipt(self) -> bool:
        """Whether a new receipt is worth its size, which grows with the unanswered calls."""
        answered = self.last - len(self.calls)
        tolerated = 0 if self.is_receipt_due else len(self.calls) // 8
        return answered - max(self.mark, self.receipt.size) > tolerated

    def new_receipt(self) -> WireCall:
        """Make a note that confirms all replies that have come so far."""
        self.is_receipt_due = False
        self.receipt = Receipt(self.last, tuple(self.calls))
        return without_call(NOTE, RECEIPT, self.receipt.pack())


@dataclass(slots=True, eq=False)
class KnownHost:
    """A host, with the streams that have unanswered calls there."""

    id: str
    streams: dict[int, CallStream] = field(default_factory=dict)  # by slot
    requests: dict[int, float] = field(default_factory=dict)  # open ones, and when they were sent
    serial: int = 0  # the number of its latest response
    silent_since: float = 0.0  # since when it has had calls, and answered none
    knows_notes: bool | None = None  # None until it has answered a `PROBE`; False for release 0.13
    probed_at: float = float("-inf")


def without_call(number: int, method: str = "", payload: bytes = b"") -> WireCall:
    """A note for the host, or the entry that stands for an answered call."""
    return WireCall(number, "", method, payload, lost_hosts=0, keyed=None, origin=None)
