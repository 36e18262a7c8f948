"""The host's side of large arguments and replies. See `data.pieces` for how they travel.

Arguments are never stored: a call is admitted once they have arrived, and its caller sends them
again to a new host. Neither is the reply to a query.

The reply to any other call must outlast its host. The turn's thread therefore lends it to the
voters as a large value, and commits only a placeholder (see `actors.runs.values`). The host
sends the caller its own copy, and reads the value only to answer a duplicate.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import NamedTuple

from paxos_ray.durable.data.pieces import LARGE_REPLY, Piece, Transfer, announcement
from paxos_ray.durable.data.protocol import WireCall
from paxos_ray.durable.host.slots import Caller, Stream, Turn

type _CallName = tuple[Stream, int]


class LentReply(NamedTuple):
    """A `reply` that the voters keep until `end` is called, and the `placeholder` to commit."""

    reply: bytes
    placeholder: bytes
    end: Callable[[], None]


class _Upload(NamedTuple):
    call: WireCall  # the latest copy to arrive
    transfer: Transfer


@dataclass(slots=True)
class _Offers:
    """The large replies that were announced to a caller, which has not confirmed them yet."""

    tags: dict[_CallName, int] = field(default_factory=dict)
    counted_bytes: int = 0  # their share of the caller's `reply_bytes`


class LargeCalls:
    """A host's transfers. `send` queues a reply with a number for a stream's caller."""

    def __init__(self, send: Callable[[Stream, int, bytes], None]) -> None:
        self._send = send
        self._serials = count(1)
        self._uploads: dict[Stream, _Upload] = {}
        self._reading: set[_CallName] = set()
        self.lent: dict[_CallName, LentReply] = {}
        """The replies that are waiting for their commits."""
        self.offers: dict[Caller, _Offers] = {}
        self.read_value: Callable[[bytes, Callable[[bytes], None]], object] | None = None
        """Reads a placeholder's reply, and passes it to a callback. The driver sets it."""

    def arguments_of(self, stream: Stream, call: WireCall) -> bytes | None:
        """Return the announced arguments of a stream's next call, or else ask for them."""
        upload = self._uploads.pop(stream, None)
        if upload is None or upload.call.number != call.number:
            transfer = Transfer(call.number, call.payload)
        else:
            transfer = upload.transfer
        payload = transfer.result()
        if payload is None:
            self._uploads[stream] = _Upload(call, transfer)
            if upload is None or upload.call is not call:  # a resent call has lost its request
                self._send_piece(stream, transfer.request())
        return payload

    def take_piece(self, stream: Stream, piece: Piece) -> None:
        """Handle a piece of a call's arguments, or a request for a piece of its reply."""
        if piece.data:
            upload = self._uploads.get(stream)
            is_next = upload is not None and upload.transfer.add(piece)
            if upload is not None and is_next and upload.transfer.result() is None:
                self._send_piece(stream, upload.transfer.request())
            return
        offers = self.offers.get(stream.caller)
        reply = stream.replies.get(piece.number)
        if offers and reply and offers.tags.get((stream, piece.number)) == piece.tag:
            self._send_piece(stream, piece.cut_from(reply))

    def _send_piece(self, stream: Stream, packed: bytes) -> None:
        self._send(stream, -next(self._serials), packed)

    def offer(self, stream: Stream, number: int) -> None:
        """Announce the large reply in a stream's `replies`."""
        tags = self.offers.setdefault(stream.caller, _Offers()).tags
        # Each epoch belongs to only one host.
        tag = tags.setdefault((stream, number), (stream.slot.epoch << 40) + next(self._serials))
        self.review(stream.caller)
        self._send(stream, number, announcement(LARGE_REPLY, len(stream.replies[number]), tag))

    def review(self, caller: Caller) -> bool:
        """Update a caller's `reply_bytes` for its offers, and return whether they fell.

        The largest reply does not count, so one transfer never holds up the caller's other calls.
        """
        offers = self.offers[caller]
        offers.tags = {name: tag for name, tag in offers.tags.items() if name[1] in name[0].replies}
        sizes = [len(stream.replies[number]) for stream, number in offers.tags]
        change = sum(sizes) - max(sizes, default=0) - offers.counted_bytes
        offers.counted_bytes += change
        caller.reply_bytes += change
        if not sizes:
            del self.offers[caller]
        return change < 0

    def keep(self, turn: Turn, lent: LentReply) -> None:
        """Keep a running turn's reply until its call is answered."""
        if turn.stream is None or turn.is_cancelled or turn.actor.slot.forgotten:
            lent.end()
        else:
            self.lent[turn.stream, turn.number] = lent

    def end_loan(self, stream: Stream, number: int, reply: bytes) -> bytes:
        """End the loan of a call that is being answered, if any, and return its real reply."""
        lent = self.lent.pop((stream, number), None)
        if lent is None:
            return reply
        lent.end()
        return lent.reply if reply == lent.placeholder else reply  # the turn may have failed since

    def read(self, stream: Stream, number: int, then: Callable[[bytes], None]) -> None:
        """Replace a placeholder in a stream's `replies` with its reply, and pass that to `then`."""
        if self.read_value is not None and (stream, number) not in self._reading:
            self._reading.add((stream, number))
            self.read_value(stream.replies[number], partial(self._on_read, stream, number, then))

    def _on_read(
        self, stream: Stream, number: int, then: Callable[[bytes], None], reply: bytes
    ) -> None:
        self._reading.remove((stream, number))
        if number in stream.replies:
            stream.replies[number] = reply
            then(reply)

    def forget(self, stream: Stream) -> None:
        """Free everything that belongs to a stream that the host has dropped."""
        self._uploads.pop(stream, None)
        for name in [name for name in self.lent if name[0] is stream]:
            self.lent.pop(name).end()
        stream.replies.clear()
        if stream.caller in self.offers:
            self.review(stream.caller)
