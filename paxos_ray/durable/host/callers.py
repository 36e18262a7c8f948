"""The host's side of the caller protocol: admits each call once and returns the replies.

A host cannot call a caller, so it *holds* the caller's latest request until it has something to
report. The response contains all replies that are ready by then, for any of the caller's calls.

One caller's calls to one slot form a `Stream` and are numbered consecutively. The caller resends
its unanswered calls whenever something may have been lost. The host therefore admits only the next
number, and answers a call that already ran with the same reply. The store also keeps these replies,
and a slot's new owner reads them before it admits any call.

A reply is kept until the caller confirms it. Every request confirms replies with a *low-water
mark*: the number up to which the caller has received all replies. A long-waiting call holds back
the mark, so the caller then also sends a `Receipt`, which confirms the replies above the mark. A
large reply above the mark is confirmed individually, by an entry with its number and no key.

A receipt is sent as a *note*: an entry in the list of calls that is addressed to the host instead
of an actor. These notes are unrelated to the notes in a run's journal.

See `large_calls` for arguments and replies that are sent in pieces, `calling.host_calls` for the
caller's side, and `host` for the rules.
"""

import pickle
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from sys import maxsize
from typing import Any, Final

from paxos_ray.durable.data import pieces
from paxos_ray.durable.data.pieces import LARGE_ARGUMENTS, PIECE, Piece
from paxos_ray.durable.data.protocol import (
    CONFIRM_BYTES,
    FIND_RUNS,
    HOLD_S,
    NOTE,
    PROBE,
    PROBE_KNOWN,
    RECEIPT,
    STOPPING,
    CallReply,
    HostResponse,
    Request,
    SlotCalls,
    WireCall,
)
from paxos_ray.durable.host.large_calls import LargeCalls
from paxos_ray.durable.host.slot_mail import SlotMail
from paxos_ray.durable.host.slots import Blame, Caller, Slot, Stream, Turn
from paxos_ray.durable.host.turns.stopping import stop
from paxos_ray.durable.host.turns.turn_results import TurnKind
from paxos_ray.durable.host.turns.turns import MAX_REPLY_BYTES, Turns
from paxos_ray.machines.actors.runs.values import PLACEHOLDER as LARGE_VALUE
from paxos_ray.machines.actors.schema.answers import RepliesPage
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER, Receipt
from paxos_ray.machines.actors.schema.rows import named

CALLER_IDLE_S: Final = 60.0
"""How long a caller can be silent before it is dropped from memory."""

RESPONSE_BYTES: Final = 4 << 20
"""The size at which no more replies are added to a response."""

SUSPICIOUS_AFTER: Final = 2
"""The number of host deaths after which a pending call is suspicious. See `suspicious_turns`."""


class Callers:
    """Manages a host's callers and converts their calls to its `slots` into `turns`."""

    def __init__(self, slots: Mapping[int, Slot], turns: Turns, mail: SlotMail) -> None:
        self._slots = slots
        self._turns = turns
        self._store = turns.store
        self._mail = mail
        self._callers: dict[str, Caller] = {}  # keyed by ID
        self._first_serial = 0  # for a new `Caller`: see `_drop`
        self._marks_to_store: dict[Stream, None] = {}  # storing these may free replies
        self.to_notify: dict[Caller, None] = {}
        """The callers with pending updates. The next `flush` responds to them."""
        self.large = LargeCalls(self._queue)

    @property
    def needs_ticks(self) -> bool:
        """Whether a request is being held or a mark is waiting to be committed."""
        is_holding = any(caller.respond is not None for caller in self._callers.values())
        return is_holding or bool(self._marks_to_store)

    def flush(self) -> None:
        """Respond to the callers that have pending updates."""
        callers = self.to_notify
        self.to_notify = {}
        for caller in callers:
            self._respond(caller)

    def tick(self, now: float) -> None:
        """Respond to requests that were held long enough, and free idle callers and replies."""
        for caller in list(self._callers.values()):
            if now - caller.seen_at >= HOLD_S:
                self._respond(caller)
            if now - caller.seen_at >= CALLER_IDLE_S:
                self._drop(caller)
        self._store_marks()

    # -- requests -----------------------------------------------------------------------------

    def receive(self, request: Request, respond: Callable[[HostResponse], None]) -> None:
        """See `Host.receive`."""
        caller = self._callers.get(request.caller) or self._add(request.caller)
        if caller.respond is not None:  # only its latest request is held
            self._respond(caller)
        caller.respond = respond
        caller.seen_at = self._turns.now
        if not caller.has_ended:
            for part in request.parts:
                self._take_calls(caller, part)
        if caller in self.large.offers and self.large.review(caller):
            self._turns.scheduler.review()  # the caller's postponed turns may run now
        if caller.replies or caller.moved or caller.has_ended:
            self.to_notify[caller] = None

    def stream_of(self, slot: Slot, id: str) -> Stream:
        """Return the stream for caller `id` in a slot. A new stream loads its stored replies."""
        stream = slot.streams.get(id)
        if stream is None:
            stream = Stream(self._callers.get(id) or self._add(id), slot)
            slot.streams[id] = stream
            self._load_replies(stream, 0)
        return stream

    def _add(self, id: str) -> Caller:
        caller = Caller(id, self._turns.now, serial=self._first_serial)
        self._callers[id] = caller
        return caller

    def _take_calls(self, caller: Caller, part: SlotCalls) -> None:
        slot = self._slots.get(part.slot)
        if slot is None:
            # The caller must look up the slot's owner. `PROBE` is not a real slot: it asks whether
            # this host supports notes and placeholders.
            caller.moved.append(PROBE_KNOWN if part.slot == PROBE else part.slot)
            return
        stream = slot.streams.get(caller.id) or self.stream_of(slot, caller.id)
        freed_bytes = _raise_mark(stream, part.mark)
        # The commit of the stream's next reply stores the mark anyway. The mark needs its own
        # commit only if it frees a lot of space or no reply is expected.
        if freed_bytes >= CONFIRM_BYTES or not part.calls:
            self._marks_to_store[stream] = None
        # A caller sends a new owner all of its open calls, perhaps after an older request.
        if part.calls and (not stream.last_resent or part.calls[0].number <= stream.last_resent):
            stream.last_resent = max(stream.last_resent, part.calls[-1].number)
        for call in part.calls:
            if call.number >= stream.next:
                stream.arrived[call.number] = call
            elif call.number == NOTE:
                self._take_note(stream, call)
            elif not call.key:  # not a call but a reply confirmation: see `WireCall`
                stream.replies.pop(call.number, None)
            elif call.number in stream.replies:  # the first reply may have been lost
                self._add_reply(stream, call.number, stream.replies[call.number])
            # Any other duplicate belongs to a call in progress, which will be answered later.
        if part.last_message > slot.cursor:
            self._mail.read_until(slot, part.last_message)
        if not stream.loaded and stream.next in stream.arrived:
            self._turns.preload(stream, stream.arrived[stream.next])
        self.admit(stream)

    def _take_note(self, stream: Stream, note: WireCall) -> None:
        """Handle a receipt or a piece, or report which of the listed actors have runs."""
        if note.method == RECEIPT:
            _take_receipt(stream, Receipt.unpack(note.payload))
            self._marks_to_store[stream] = None
        elif note.method == PIECE:
            self.large.take_piece(stream, Piece.unpack(note.payload))
        elif note.method == FIND_RUNS:
            actors = map(stream.slot.actors.get, pickle.loads(note.payload))
            keys = [actor.key for actor in actors if actor and actor.run]
            if keys:
                self._queue(stream, NOTE, pickle.dumps(keys, 5))

    def admit(self, stream: Stream) -> None:
        """Pass a stream's next calls to their actors, unless the calls still have to wait."""
        slot = stream.slot
        caller = stream.caller
        turns = self._turns
        # Without the stored replies, a call that a previous owner committed would run again.
        # Without the messages up to `needed`, a call would overtake its caller's messages.
        if not stream.loaded or slot.cursor < slot.needed or caller.has_ended:
            return
        if stream.next <= stream.receipt.last:  # calls covered by a receipt are never resent
            stream.next = stream.receipt.next_open(stream.next)
        while stream.next in stream.arrived:
            call = stream.arrived[stream.next]
            number, key, method, payload, lost_hosts, keyed, origin = call
            if payload.startswith(LARGE_ARGUMENTS) and number not in stream.replies:
                arguments = self.large.arguments_of(stream, call)
                if arguments is None:
                    break
                payload = arguments
            del stream.arrived[number]
            stream.next += 1
            if stream.next <= stream.receipt.last:
                stream.next = stream.receipt.next_open(stream.next)
            if not key:  # this entry only fills a gap in the sequence
                continue
            stream.open += 1
            if number in stream.replies:  # a previous owner committed the call
                self.answer(stream, number, stream.replies[number])
                continue
            actor = turns.cache.get(slot, key, turns.now)
            turn = Turn(TurnKind.CALL, actor, number, method, payload, stream, keyed, origin)
            if lost_hosts >= SUSPICIOUS_AFTER or (caller.id, number) in slot.starts:
                since = lost_hosts - SUSPICIOUS_AFTER
                turn.blame = Blame(lost_hosts > 0, suspicious=True, suspected_losses=since)
            elif lost_hosts > 0:
                turn.blame = Blame(has_lost_host=True)
            if method in STOPPING:
                stop(turns, turn)
            else:
                turns.enqueue(turn)
        if turns.placeholders.waiting:
            turns.placeholders.wake(stream)

    # -- responses ----------------------------------------------------------------------------

    def answer(self, stream: Stream, number: int, reply: bytes) -> None:
        """Add the reply to an admitted call to the next response.

        The reply must be safe to release: rules "output commit" and "confirmed queries".
        """
        stream.open -= 1
        _subtract_pending(stream, len(reply))
        if self.large.lent:
            reply = self.large.end_loan(stream, number, reply)
        if number > stream.mark:
            stream.replies[number] = reply
            if len(reply) <= pieces.MAX_WHOLE_BYTES and not reply.startswith(LARGE_VALUE):
                self._queue(stream, number, reply)  # saves most calls a function call
            else:
                self._add_reply(stream, number, reply)

    def _add_reply(self, stream: Stream, number: int, reply: bytes) -> None:
        """Queue a reply from a stream's `replies`, or its announcement if it is large."""
        if reply.startswith(LARGE_VALUE):
            self.large.read(stream, number, partial(self._add_reply, stream, number))
        elif len(reply) > pieces.MAX_WHOLE_BYTES:
            self.large.offer(stream, number)
        else:
            self._queue(stream, number, reply)

    def _queue(self, stream: Stream, number: int, reply: bytes) -> None:
        """Queue a reply for sending, unless it is already queued."""
        caller = stream.caller
        name = (stream.slot.index, number)
        if name not in caller.replies:
            caller.replies[name] = reply
            caller.reply_bytes += len(reply)
        self.to_notify[caller] = None

    def on_ended(self, ids: Iterable[str]) -> None:
        """Notify callers that their sessions have ended, and reject subsequent calls from them."""
        for id in ids:
            caller = self._callers.get(id)
            if caller is not None:
                caller.has_ended = True
                self.to_notify[caller] = None

    def forget(self, slot: Slot) -> None:
        """Tell a forgotten slot's callers to resend their calls to the next owner."""
        for stream in slot.streams.values():
            _subtract_pending(stream, stream.pending_bytes)
            self.large.forget(stream)
            stream.caller.moved.append(slot.index)
            self.to_notify[stream.caller] = None

    def _respond(self, caller: Caller) -> None:
        """Respond to a caller's held request, if any.

        Replies that do not fit in the response wait for the caller's next request.
        """
        respond = caller.respond
        if respond is None:
            return
        caller.respond = None
        replies: list[Any] = []
        size = 0
        for (index, number), reply in caller.replies.items():
            replies.append((index, number, reply))
            size += len(reply)
            if size >= RESPONSE_BYTES:
                break
        caller.replies = dict(islice(caller.replies.items(), len(replies), None))
        caller.reply_bytes -= size
        caller.serial += 1
        # A caller abandons its calls when it learns that its session ended, so send all replies
        # first.
        has_ended = caller.has_ended and not caller.replies
        moved = caller.moved
        caller.moved = []
        respond(HostResponse(caller.serial, named(CallReply, replies), moved, has_ended))
        was_congested = caller.reply_bytes + size >= MAX_REPLY_BYTES
        if was_congested and caller.reply_bytes < MAX_REPLY_BYTES:
            self._turns.scheduler.review()  # the caller's postponed turns may run now

    def _drop(self, caller: Caller) -> None:
        """Drop a silent caller from memory, unless some of its state is not in the store."""
        streams = [
            slot.streams[caller.id] for slot in self._slots.values() if caller.id in slot.streams
        ]
        placeholders = self._turns.placeholders
        for stream in streams:
            is_loading = not (stream.loaded or caller.has_ended)
            has_placeholders = stream in placeholders.passed or stream in placeholders.waiting
            if stream.open or is_loading or has_placeholders:
                return
        del self._callers[caller.id]
        # If the caller returns, it must see a gap in the response serial numbers so that it asks
        # for any replies it missed.
        self._first_serial = max(self._first_serial, caller.serial + 1)
        for stream in streams:
            stream.arrived.clear()
            self.large.forget(stream)
            del stream.slot.streams[caller.id]

    # -- replies in the store -----------------------------------------------------------------

    def _load_replies(self, stream: Stream, after: int) -> None:
        then = partial(self._on_replies, stream, after)
        self._store.load_replies(stream.slot, stream.caller.id, after, then)

    def _on_replies(self, stream: Stream, after: int, page: RepliesPage | None) -> None:
        if page is None:
            # The caller's session has ended. Its replies are gone, so there is no way to tell which
            # calls ran, and all are rejected: rule "low-water mark".
            self.on_ended([stream.caller.id])
            self._turns.placeholders.wake(stream)
            return
        # The replicas check the range of numbers that the page covers. The last page covers all
        # remaining numbers.
        last = maxsize - 1 if page.is_last else max(page.commits[-1].numbers)
        read = "replies", stream.caller.id, after, last
        self._store.note_read(stream.slot, read, len(page.commits))
        stream.loaded = page.is_last
        _raise_mark(stream, page.mark)
        stream.stored_mark = page.mark
        self._marks_to_store[stream] = None
        for commit in page.commits:
            if RECEIPT_NUMBER in commit.numbers:
                stream.stored_receipt = Receipt.unpack(commit.replies[0])
                _take_receipt(stream, stream.stored_receipt)
                continue
            stream.last_stored = max(stream.last_stored, *commit.numbers)
            for number, reply in zip(commit.numbers, commit.replies, strict=True):
                if number > stream.mark:
                    stream.replies[number] = reply
        if stream.loaded:
            self.admit(stream)
        else:
            self._load_replies(stream, last)

    def _store_marks(self) -> None:
        """Commit the marks and receipts that were not stored along with a reply.

        They are committed only if that lets the store drop replies.
        """
        streams = self._marks_to_store
        self._marks_to_store = {}
        for stream in streams:
            frees_replies = stream.stored_mark < min(stream.mark, stream.last_stored)
            if stream.loaded:
                stream.is_receipt_due = _receipt_frees_replies(stream)
                frees_replies |= stream.is_receipt_due
            # Another commit would delay the release of a draining slot.
            if frees_replies and not (stream.slot.forgotten or stream.slot.draining):
                self._store.batch(stream.slot).replies.setdefault(stream, {})  # a row with the mark


def _subtract_pending(stream: Stream, size: int) -> None:
    """Stop counting replies as pending, because they are ready to send or were lost."""
    size = min(size, stream.pending_bytes)  # only the replies of turns that have run were added
    stream.pending_bytes -= size
    stream.caller.reply_bytes -= size


def _take_receipt(stream: Stream, receipt: Receipt) -> None:
    """Drop the replies that a receipt covers, and ignore those calls from now on."""
    if receipt.size > stream.receipt.size:
        stream.receipt = receipt
    for by_number in (stream.replies, stream.arrived):
        for number in list(filter(stream.receipt.covers, by_number)):
            del by_number[number]


def _receipt_frees_replies(stream: Stream) -> bool:
    """Return whether the store may hold replies that only the stream's latest receipt covers."""
    receipt = stream.receipt
    stored = stream.stored_receipt
    if receipt.size <= stored.size or stream.mark >= min(receipt.last, stream.last_stored):
        return False
    return stream.last_stored > stored.last or any(map(receipt.covers, stored.unanswered))


def _raise_mark(stream: Stream, mark: int) -> int:
    """Drop the replies up to a low-water mark, and ignore those calls from now on.

    Returns the total size of the dropped replies.
    """
    if mark <= stream.mark:
        return 0
    replies = stream.replies
    arrived = stream.arrived
    size = 0
    numbers: Sequence[int] = range(stream.mark + 1, mark + 1)
    if len(numbers) > len(replies) + len(arrived):  # the first mark can be in the millions
        numbers = [number for number in (*replies, *arrived) if number <= mark]
    for number in numbers:
        size += len(replies.pop(number, b""))
        arrived.pop(number, None)
    stream.mark = mark
    stream.next = max(stream.next, mark + 1)
    return size
