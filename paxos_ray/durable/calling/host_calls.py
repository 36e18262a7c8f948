"""Carries a process's calls to a group's hosts and brings back the replies.

The caller first registers an ID with the store, which keeps replies under that ID for the duration
of the caller's session. The caller then reads the *routes*, which name the owner of each slot, and
sends each host a request with one *part* for each slot that has new calls. A host can send data
only in a response, so the caller keeps a request open to every host that owes it replies.

Requests and responses can be lost, and slots can move. Recovery is always the same: all of the
slot's unanswered calls are resent to its current owner. Sequence numbers let the host run each call
only once. See `streams`, and `data.pieces` for large arguments and replies.

Like `pending_calls`, which uses it, this module performs no I/O and never reads a clock.
"""

import pickle
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.streams import Call, CallStream, KnownHost, without_call
from paxos_ray.durable.data import pieces
from paxos_ray.durable.data.pieces import (
    LARGE_ARGUMENTS,
    LARGE_REPLY,
    PIECE,
    Piece,
    Transfer,
    announcement,
)
from paxos_ray.durable.data.protocol import (
    CONFIRM_BYTES,
    FIND_RUNS,
    HOLD_S,
    NOTE,
    PROBE,
    PROBE_KNOWN,
    CallReply,
    Done,
    HostResponse,
    IslandPort,
    Request,
    SlotCalls,
    WireCall,
)
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.actors.schema.keys import SLOTS, slot_of
from paxos_ray.machines.actors.schema.rows import named
from paxos_ray.machines.errors import InvalidClass, IslandHeld, UnknownObject
from paxos_ray.retry import Backoff
from paxos_ray.wire.errors import OutcomeUnknown

REQUEST_TIMEOUT_S: Final = 5 * HOLD_S
"""How long to wait for a host's response before resending its calls.

The timeout doubles each time it expires, up to `MAX_REQUEST_TIMEOUT_S`, and shrinks while responses
are fast.
"""

MAX_REQUEST_TIMEOUT_S: Final = 160.0

CONFIRM_DELAY_S: Final = 0.1
"""How long the confirmation of large replies waits to piggyback on another request."""

MIN_SILENCE_S: Final = 0.1
MAX_SILENCE_S: Final = 1.0
"""The minimum and maximum interval between checks that a silent host still owns its slots."""

SILENT_ROUND_TRIPS: Final = 8
"""How many round trips a healthy host can take to reply.

Checking any earlier would only delay the host's commits.
"""

NOTE_INTERVAL_S: Final = 0.2
"""How long a call must be unanswered to count as long-waiting.

The host of its slot is then sent notes at this interval. See `_add_notes`.
"""

_ROUTES_BACKOFF_S: Final = (0.004, 0.1)

_Parts = dict[KnownHost, list[SlotCalls]]


class Listener(NamedTuple):
    """The callbacks through which `HostCalls` reports to its owner."""

    finish: Callable[[list[Call]], None]  # receives answered calls, before `deliver` is called
    deliver: Callable[[Response[Any], bytes], None]
    fail: Callable[[list[Call], Exception], None]
    end: Callable[[Exception], None]  # receives an error that makes the group unusable
    on_probed: Callable[[], None]  # a host has reported whether it supports notes
    is_crowded: Callable[[], bool]  # for this and `park`, see `PendingCalls`
    park: Callable[[list[Call]], None]


class HostCalls:
    """The pending calls to the hosts of the group `name`.

    See `PendingCalls` for `exchange` and `new_id`.
    """

    def __init__(
        self,
        name: str,
        island: IslandPort,
        exchange: Callable[[str, Request, Done], None],
        new_id: Callable[[], str],
        listener: Listener,
    ) -> None:
        self._name = name
        self._island = island
        self._exchange = exchange
        self._new_id = new_id
        self._listener = listener
        self.caller: str | None = None
        """The caller ID registered in the current session, if any."""
        self.streams: dict[int, CallStream] = {}
        """The call streams, by slot."""
        self.unsent: dict[int, CallStream] = {}
        """The streams with calls that still need to be sent to a host."""
        self.to_confirm: dict[CallStream, float] = {}
        """The streams whose replies justify a confirmation request, and when each was added."""
        self._now = 0.0
        self._registering = False
        self._new: deque[Call] = deque()  # numbered once the caller is registered
        self._hosts: dict[str, KnownHost] = {}
        self._parts: _Parts = {}  # for the requests of the next `flush`
        self._requests = 0
        self._timeout_s = REQUEST_TIMEOUT_S
        self._routes = [""] * SLOTS  # each slot's host ID, or empty if unknown
        self._reading_routes = False
        self._routes_read_at = -inf
        self._next_routes_at = -inf
        self._backoff = Backoff(*_ROUTES_BACKOFF_S)
        self._next_notes_at = 0.0

    def add(self, call: Call) -> None:
        """Assign a call its slot's next sequence number: rule "numbered calls"."""
        if self.caller is None:
            self._new.append(call)
            return
        slot = slot_of(call.key)
        stream = self.streams.get(slot) or self.stream_of(call.key)
        stream.last += 1
        stream.calls[stream.last] = call
        self.unsent[slot] = stream

    def stream_of(self, key: str) -> CallStream:
        """Return the stream for the slot that contains the actor with this key."""
        slot = slot_of(key)
        stream = self.streams.get(slot)
        if stream is None:
            stream = CallStream(slot)
            self.streams[slot] = stream
        return stream

    def flush(self, now: float, round_trip_s: float = 0.0) -> float | None:
        """See `PendingCalls.flush`."""
        self._now = now
        if self._new and not self._registering:
            self._register()
        parts = self._parts
        routed = [stream for stream in self.unsent.values() if self._routes[stream.slot]]
        for stream in routed:
            part = self._take_part(stream)
            assert stream.host is not None
            parts.setdefault(stream.host, []).append(part)
        if now >= self._next_notes_at:
            self._add_notes(parts)
        if self.to_confirm:
            self._add_confirmations(parts)
        self._parts = {}

        read_routes_at = self._next_routes_at if self.unsent or self._new else inf
        for host in list(self._hosts.values()):
            oldest_request_at = next(iter(host.requests.values()), now)
            if now - oldest_request_at > self._timeout_s:
                self._timeout_s = min(2 * self._timeout_s, MAX_REQUEST_TIMEOUT_S)
                self._give_up(host)
                read_routes_at = now
            elif host.streams:
                # A host can only reply in a response, so it needs an open request.
                if host in parts or not host.requests:
                    self._send(host, parts.get(host, []))
                # A silent host may have lost its slots. Check less often the longer it stays
                # silent.
                silence_s = now - host.silent_since
                usual_s = SILENT_ROUND_TRIPS * round_trip_s
                pause_s = min(max(silence_s / 2, usual_s, MIN_SILENCE_S), MAX_SILENCE_S)
                last_news_at = max(host.silent_since, self._routes_read_at)
                read_routes_at = min(read_routes_at, last_news_at + pause_s)
            elif host in parts:  # there are only confirmations to send
                self._send(host, parts[host])

        if now >= read_routes_at and not self._reading_routes:
            self._reading_routes = True
            self._island.read(query_of(self._name, Store.routes), self._on_routes)
        if self.unsent and not self._reading_routes:
            return self._next_routes_at
        return None

    def confirm_all(self) -> bool:
        """Confirm all replies, including small ones, so that the store drops them.

        Reads the routes first, because an idle caller does not notice a new host. Returns whether
        there are any replies to confirm.
        """
        if not any(stream.unconfirmed_bytes for stream in self.streams.values()):
            return False
        self._island.read(query_of(self._name, Store.routes), self._confirm_by_routes)
        return True

    def _confirm_by_routes(self, routes: list[str], error: Exception | None) -> None:
        if error is not None:
            if isinstance(error, UnknownObject):  # the replies were retired with the group
                for stream in self.streams.values():
                    stream.unconfirmed_bytes = 0
            return
        for stream in self.streams.values():
            if stream.unconfirmed_bytes and (id := routes[stream.slot]):
                if not stream.calls:  # pending calls find their host by themselves
                    self._routes[stream.slot] = id
                    self._hosts.setdefault(id, KnownHost(id))
                stream.is_receipt_due = bool(stream.calls)
                self.to_confirm.setdefault(stream, -inf)

    def session_ended(self) -> None:
        """Fail the calls that were sent, unless they are safe to repeat.

        The store dropped their replies with the session, so there is no way to tell which calls
        ran. Later calls use a new caller ID.
        """
        self.caller = None
        unknown = []
        for call in self._take_numbered():
            may_repeat = call.response.may_repeat
            if may_repeat is not None and may_repeat():
                self._new.append(call)
            else:
                unknown.append(call)
        what = "the session has ended; the call was applied once or not at all"
        self._listener.fail(unknown, OutcomeUnknown(what))

    def unanswered(self) -> Iterator[Call]:
        """Yield all unanswered calls."""
        for stream in self.streams.values():
            yield from stream.calls.values()
        yield from self._new

    def take_all(self) -> list[Call]:
        """Remove and return all calls. Later calls use a new caller ID."""
        calls = [*self._take_numbered(), *self._new]
        self.caller = None
        self._new = deque()
        return calls

    def _take_numbered(self) -> list[Call]:
        """Remove and return the unanswered calls of all streams, and forget all hosts."""
        calls = [call for stream in self.streams.values() for call in stream.calls.values()]
        # The next caller ID numbers its calls from 1, but they must not overtake earlier messages.
        self.streams = {
            slot: CallStream(slot, last_message=stream.last_message)
            for slot, stream in self.streams.items()
        }
        self.unsent = {}
        self._hosts = {}
        self.to_confirm = {}
        self._routes = [""] * SLOTS
        return calls

    # -- sending ------------------------------------------------------------------------------

    def _register(self) -> None:
        self._registering = True
        # Use a new ID each time: one whose outcome is unknown may belong to a past session.
        caller = self._new_id()
        registration = change_of(self._name, Store.register, caller)
        self._island.write(registration, 0, partial(self._on_registered, caller))

    def _take_part(self, stream: CallStream) -> SlotCalls:
        """Build a part with the calls that a stream's host is missing, and mark them as sent."""
        id = self._routes[stream.slot]
        host = self._hosts.get(id) or self._hosts.setdefault(id, KnownHost(id))
        stream.host = host
        if not host.streams:
            host.silent_since = self._now
        host.streams[stream.slot] = self.unsent.pop(stream.slot)
        # If another host received these calls and did not decline them, they may have killed it.
        lost_until = 0 if stream.last_host in (None, id) else stream.last_sent
        first = max(stream.sent, stream.mark) + 1
        stream.sent = stream.last
        stream.last_host = id
        stream.last_sent = stream.sent
        rows: list[Any] = []
        numbers: Iterable[int] = range(first, stream.last + 1)
        # Each answered call needs an entry to fill its gap in the sequence. There can be millions
        # behind a long-waiting call, so a receipt replaces them if the host may support receipts.
        if first <= stream.receipt.last and host.knows_notes is not False:
            rows.append(stream.new_receipt())
            numbers = stream.calls
        for number in numbers:
            call = stream.calls.get(number)
            if call is None:
                rows.append(without_call(number))
                continue
            if number <= lost_until:
                call.lost_hosts += 1
            payload = call.payload
            if len(payload) > pieces.MAX_WHOLE_BYTES:
                payload = announcement(LARGE_ARGUMENTS, len(payload))
            rows.append(
                (number, call.key, call.method, payload, call.lost_hosts, call.keyed, call.origin)
            )
        calls = self._confirm(stream) + named(WireCall, rows)
        return SlotCalls(stream.slot, stream.mark, stream.last_message, calls)

    def _add_confirmations(self, parts: _Parts) -> None:
        """Add parts that only confirm replies.

        If a part is lost, the store keeps its replies until the next call.
        """
        for stream, since in list(self.to_confirm.items()):
            host = self._hosts.get(self._routes[stream.slot])
            if host is None:
                del self.to_confirm[stream]  # `confirm_all` tries again
                stream.received = []
                continue
            gets_request_anyway = host in parts or (host.streams and not host.requests)
            if gets_request_anyway or self._now - since >= CONFIRM_DELAY_S:
                part = SlotCalls(
                    stream.slot, stream.mark, last_message=0, calls=self._confirm(stream)
                )
                parts.setdefault(host, []).append(part)

    def _confirm(self, stream: CallStream) -> list[WireCall]:
        """Record that a stream's low-water mark is about to be sent.

        Returns the entries that confirm the large replies above the mark.
        """
        if stream.mark + len(stream.calls) == stream.last:  # the mark covers all replies
            stream.unconfirmed_bytes = 0
        if stream not in self.to_confirm:
            return []
        del self.to_confirm[stream]
        numbers = stream.received
        stream.received = []
        return [without_call(number) for number in numbers if number > stream.mark]

    def _send(self, host: KnownHost, parts: list[SlotCalls]) -> None:
        assert self.caller is not None
        self._requests += 1
        host.requests[self._requests] = self._now
        done = partial(self._on_response, host, self._requests)
        self._exchange(host.id, Request(self.caller, parts), done)

    def _repeat(self, stream: CallStream) -> None:
        """Schedule all of a stream's unanswered calls to be resent."""
        if stream.host is not None:
            stream.host.streams.pop(stream.slot, None)
        stream.host = None
        stream.sent = 0
        if stream.calls:
            self.unsent[stream.slot] = stream

    def _give_up(self, host: KnownHost) -> None:
        """Stop sending to a host until the routes have been read again."""
        del self._hosts[host.id]
        self._routes = ["" if id == host.id else id for id in self._routes]
        for stream in list(host.streams.values()):
            self._repeat(stream)

    # -- long-waiting calls -------------------------------------------------------------------

    def probe_hosts(self, now: float) -> bool:
        """Make the next `flush` ask the hosts whether they support notes and placeholders.

        Returns whether all hosts have confirmed support. All of them must, because any host may
        take over the slots of one that dies.
        """
        ids = filter(None, dict.fromkeys(self._routes))
        hosts = [self._hosts.setdefault(id, KnownHost(id)) for id in ids]
        for host in hosts:
            if host.knows_notes is None and now - host.probed_at >= HOLD_S:
                host.probed_at = now
                self._parts.setdefault(host, []).append(SlotCalls(PROBE, 0, 0, []))
        return bool(hosts) and all(host.knows_notes for host in hosts)

    def _add_notes(self, parts: _Parts) -> None:
        """Add notes for the slots that have a long-waiting call.

        The notes are a receipt and, if the client is short of capacity, a request to find out which
        of the called actors have runs.
        """
        self._next_notes_at = self._now + NOTE_INTERVAL_S
        lagging = []
        for host in self._hosts.values():
            for stream in host.streams.values():
                if stream.mark < stream.last_checked:
                    lagging.append((host, stream))
                stream.last_checked = stream.last
        if not lagging:
            return
        # Only hosts that support notes are sent new receipts. A stream that already sent one also
        # needs the probe, because its next host receives that receipt instead of the entries for
        # answered calls. A host without support for notes waits for those entries until
        # `_on_probed` triggers a resend.
        is_needed = any(each.needs_receipt or each.mark < each.receipt.last for _, each in lagging)
        are_known = is_needed and self.probe_hosts(self._now)
        is_crowded = self._listener.is_crowded()
        for host, stream in lagging:
            notes = []
            if are_known and stream.needs_receipt:
                notes.append(stream.new_receipt())
            if is_crowded:
                keys = {call.key: None for call in stream.calls.values() if call.response.weight}
                notes.append(without_call(NOTE, FIND_RUNS, pickle.dumps(list(keys), 5)))
            if notes:
                parts.setdefault(host, []).append(SlotCalls(stream.slot, stream.mark, 0, notes))

    def _on_probed(self, host: KnownHost, knows_notes: bool) -> None:
        host.knows_notes = knows_notes
        self._listener.on_probed()
        for stream in list(host.streams.values()):
            if stream.mark < stream.receipt.last and not knows_notes:  # it needs the gaps filled
                self._repeat(stream)

    # -- responses ----------------------------------------------------------------------------

    def _on_registered(self, caller: str, _: None, error: Exception | None) -> None:
        self._registering = False
        if error is None:
            self.caller = caller
            while self._new:
                self.add(self._new.popleft())
        elif isinstance(error, IslandHeld):  # a held island still accepts messages
            refused = list(self._new)
            self._new = deque()
            self._listener.fail(refused, error)
        elif not isinstance(error, OutcomeUnknown):  # `flush` retries after an unknown outcome
            self._listener.end(error)

    def _on_routes(self, routes: list[str], error: Exception | None) -> None:
        self._reading_routes = False
        self._routes_read_at = self._now
        self._next_routes_at = self._now + self._backoff.next_s()
        if isinstance(error, InvalidClass):
            # No host has seen a call, so the numbering can restart. Messages are still stored.
            self._listener.fail(self._take_numbered(), error)
            return
        if error is not None:
            self._listener.end(error)
            return
        self._routes = routes
        for host in list(self._hosts.values()):
            for stream in list(host.streams.values()):
                if routes[stream.slot] != host.id:
                    self._repeat(stream)
            if host.id not in routes:
                del self._hosts[host.id]

    def _on_response(
        self, host: KnownHost, request: int, response: HostResponse, error: Exception | None
    ) -> None:
        if self._hosts.get(host.id) is not host:
            return  # the host's calls were resent or have failed
        took_s = self._now - host.requests.pop(request)
        if error is not None:
            self._give_up(host)
            return
        is_quick = 4 * took_s < self._timeout_s
        if response.replies and is_quick:
            self._timeout_s = max(self._timeout_s / 2, REQUEST_TIMEOUT_S)
        answered = []
        for each in response.replies:
            if each.number < 0 or each.reply.startswith(LARGE_REPLY):
                whole = self._continue_transfer(host, each)
                if whole is None:
                    continue
                each = whole
            call = self._take_call(each)
            if call is not None:
                answered.append((call, each.reply))
        if answered:
            host.silent_since = self._now
            self._backoff.reset()
        for slot in response.moved:
            if slot in (PROBE, PROBE_KNOWN):
                self._on_probed(host, knows_notes=slot == PROBE_KNOWN)
            elif slot in host.streams:
                self._routes[slot] = ""
                host.streams[slot].last_host = None  # the host declined the calls; it is not lost
                self._repeat(host.streams[slot])
        if response.serial != host.serial + 1:  # a response may have been lost
            for stream in list(host.streams.values()):
                self._repeat(stream)
        host.serial = response.serial
        self._listener.finish([call for call, _ in answered])
        for call, reply in answered:
            self._listener.deliver(call.response, reply)
        if response.session_has_ended:
            self.session_ended()

    def _continue_transfer(self, host: KnownHost, reply: CallReply) -> CallReply | None:
        """Handle an announcement or a piece. Returns the call's reply if it is now complete."""
        stream = self.streams[reply.slot]
        piece = Piece.unpack(reply.reply) if reply.number < 0 else None
        number = reply.number if piece is None else piece.number
        call = stream.calls.get(number)
        if call is None or stream.host is not host:  # resending the call restarts the transfer
            return None
        host.silent_since = self._now
        if piece is None:
            if call.download is None or call.download.announced != reply.reply:
                call.download = Transfer(number, reply.reply)
            packed = call.download.request()
        elif not piece.data:
            call.is_uploaded = piece.is_last_of(call.payload)
            packed = piece.cut_from(call.payload)
        elif call.download is None or not call.download.add(piece):
            return None
        elif (whole := call.download.result()) is not None:
            call.download = None
            return CallReply(reply.slot, number, whole)
        else:
            packed = call.download.request()
        part = SlotCalls(stream.slot, stream.mark, 0, [without_call(NOTE, PIECE, packed)])
        self._parts.setdefault(host, []).append(part)
        return None

    def _take_call(self, reply: CallReply) -> Call | None:
        """Remove and return the call that a reply belongs to, or None if already answered."""
        stream = self.streams[reply.slot]
        calls = stream.calls
        call = calls.pop(reply.number, None)
        if call is None:
            if reply.number == NOTE:  # see `FIND_RUNS`
                keys = frozenset(pickle.loads(reply.reply))
                self._listener.park([each for each in calls.values() if each.key in keys])
            return None
        call.payload = b""
        # The mark cannot pass an unanswered call, or the store would drop its reply: rule
        # "low-water mark".
        while stream.mark < stream.last and stream.mark + 1 not in calls:
            stream.mark += 1
        size = len(reply.reply)
        stream.unconfirmed_bytes += size
        if size >= CONFIRM_BYTES:
            stream.received.append(reply.number)
        if stream.received or (
            stream.unconfirmed_bytes >= CONFIRM_BYTES and reply.number <= stream.mark
        ):
            self.to_confirm.setdefault(stream, self._now)
        if not calls:
            self.unsent.pop(stream.slot, None)
            self._repeat(stream)  # nothing to resend: this only detaches it from its host
            stream.last_host = None
        return call
