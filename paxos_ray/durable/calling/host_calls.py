"""Brings a process's calls to the hosts of one group, and their replies back.

The caller first registers an id with the store, under which its replies are kept while its session
lasts. It reads the *routes*, which name the owner of each slot, and sends each host a request with
one *part* for each slot that has new calls. A host can say something only in a response, so the
caller keeps a request open at each host that owes it replies.

Requests and responses can be lost, and slots can move. The remedy is always the same: all
unanswered calls of the slot are sent again, to whichever host owns it by then. Their numbers let
the host run each only once: see `streams`.

Like `pending_calls`, which uses it, this does no input or output, and reads no clock.
"""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.call import Call
from paxos_ray.durable.calling.streams import CallStream, KnownHost, without_call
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
"""A host that does not respond within this time gets its calls again. The time doubles with each
such failure, up to `MAX_REQUEST_TIMEOUT_S`, and shrinks while responses are quick."""

MAX_REQUEST_TIMEOUT_S: Final = 160.0

CONFIRM_DELAY_S: Final = 0.1
"""How long large replies wait for another request, before one is made to confirm them."""

MIN_SILENCE_S: Final = 0.1
MAX_SILENCE_S: Final = 1.0
"""The shortest and the longest time between two checks whether a silent host still owns its
slots."""

SILENT_ROUND_TRIPS: Final = 8
"""A healthy host can take this long to reply. An earlier check would only delay its commits."""

NOTE_INTERVAL_S: Final = 0.2
"""A call that is unanswered for this time waits for long. Its slot's host then gets notes at this
interval: see `_add_notes`."""

_ROUTES_BACKOFF_S: Final = (0.004, 0.1)

_Parts = dict[KnownHost, list[SlotCalls]]


class Listener(NamedTuple):
    """The functions by which `HostCalls` reports to its owner."""

    finish: Callable[[list[Call]], None]  # gets answered calls, before `deliver` gets their replies
    deliver: Callable[[Response[Any], bytes], None]
    fail: Callable[[list[Call], Exception], None]
    end: Callable[[Exception], None]  # gets an error after which the group cannot be used
    on_probed: Callable[[], None]  # a host has said whether it knows notes
    is_crowded: Callable[[], bool]  # for this and `park`, see `PendingCalls`
    park: Callable[[list[Call]], None]


class HostCalls:
    """The calls to the hosts of the actors called `name`. `PendingCalls` explains `exchange` and
    `new_id`."""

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
        """The id that is registered in the present session, if any."""
        self.streams: dict[int, CallStream] = {}
        """By slot."""
        self.unsent: dict[int, CallStream] = {}
        """The streams with calls that no host has."""
        self.to_confirm: dict[CallStream, float] = {}
        """The streams whose replies are worth a request to confirm them, and since when."""
        self._now = 0.0
        self._registering = False
        self._new: deque[Call] = deque()  # they get numbers once the caller is registered
        self._hosts: dict[str, KnownHost] = {}
        self._parts: _Parts = {}  # for the requests of the next `flush`
        self._requests = 0
        self._timeout_s = REQUEST_TIMEOUT_S
        self._routes = [""] * SLOTS  # the id of each slot's host; empty if that is not known
        self._reading_routes = False
        self._routes_read_at = -inf
        self._next_routes_at = -inf
        self._backoff = Backoff(*_ROUTES_BACKOFF_S)
        self._next_notes_at = 0.0

    def add(self, call: Call) -> None:
        """Give a call the next number of its slot: rule "numbered calls"."""
        if self.caller is None:
            self._new.append(call)
            return
        slot = slot_of(call.key)
        stream = self.streams.get(slot) or self.stream_of(call.key)
        stream.last += 1
        stream.calls[stream.last] = call
        self.unsent[slot] = stream

    def stream_of(self, key: str) -> CallStream:
        """The stream of the slot that has the actor with this key."""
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
                # A silent host may have lost its slots. The longer it is silent, the less often
                # that is checked.
                silence_s = now - host.silent_since
                usual_s = SILENT_ROUND_TRIPS * round_trip_s
                pause_s = min(max(silence_s / 2, usual_s, MIN_SILENCE_S), MAX_SILENCE_S)
                last_news_at = max(host.silent_since, self._routes_read_at)
                read_routes_at = min(read_routes_at, last_news_at + pause_s)
            elif host in parts:  # there are only confirmations for it
                self._send(host, parts[host])

        if now >= read_routes_at and not self._reading_routes:
            self._reading_routes = True
            self._island.read(query_of(self._name, Store.routes), self._on_routes)
        if self.unsent and not self._reading_routes:
            return self._next_routes_at
        return None

    def confirm_all(self) -> bool:
        """Confirm the small replies too, so that the store drops them. Returns whether there are
        any. This reads the routes first, because an idle caller does not notice a new host."""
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
        """Fail the calls that were sent, unless they are safe to repeat. The store has dropped
        their replies with the session, so nothing shows which have run. Later calls use a new
        id."""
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
        """All calls."""
        for stream in self.streams.values():
            yield from stream.calls.values()
        yield from self._new

    def take_all(self) -> list[Call]:
        """Remove and return all calls. Later ones use a new id."""
        calls = [*self._take_numbered(), *self._new]
        self.caller = None
        self._new = deque()
        return calls

    def _take_numbered(self) -> list[Call]:
        """Remove and return the unanswered calls of all streams, and forget all hosts."""
        calls = [call for stream in self.streams.values() for call in stream.calls.values()]
        # The next caller id numbers its calls from 1, but they must not overtake earlier messages.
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
        # Each attempt has a new id: one whose outcome is unknown may belong to a past session.
        caller = self._new_id()
        registration = change_of(self._name, Store.register, caller)
        self._island.write(registration, 0, partial(self._on_registered, caller))

    def _take_part(self, stream: CallStream) -> SlotCalls:
        """Make the part with the calls that a stream's host lacks, and count them as sent."""
        id = self._routes[stream.slot]
        host = self._hosts.get(id) or self._hosts.setdefault(id, KnownHost(id))
        stream.host = host
        if not host.streams:
            host.silent_since = self._now
        host.streams[stream.slot] = self.unsent.pop(stream.slot)
        # If another host had these calls and has not declined them, they may have killed it.
        lost_until = 0 if stream.last_host in (None, id) else stream.last_sent
        first = max(stream.sent, stream.mark) + 1
        stream.sent = stream.last
        stream.last_host = id
        stream.last_sent = stream.sent
        rows: list[tuple[Any, ...]] = []
        numbers: Iterable[int] = range(first, stream.last + 1)
        # Each answered call needs an entry that fills its gap. There may be millions of these
        # behind a call that waits for long, so a receipt takes their place if the host may know
        # receipts.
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
            key = call.key
            rows.append(
                (number, key, call.method, call.payload, call.lost_hosts, call.keyed, call.origin)
            )
        calls = self._confirm(stream) + named(WireCall, rows)
        return SlotCalls(stream.slot, stream.mark, stream.last_message, calls)

    def _add_confirmations(self, parts: _Parts) -> None:
        """Add parts that only confirm replies. If one is lost, these stay until the next call."""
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
        """Note that a stream's mark is about to be sent. Returns the entries that confirm the large
        replies above it."""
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
        """Have all unanswered calls of a stream sent again."""
        if stream.host is not None:
            stream.host.streams.pop(stream.slot, None)
        stream.host = None
        stream.sent = 0
        if stream.calls:
            self.unsent[stream.slot] = stream

    def _give_up(self, host: KnownHost) -> None:
        """Send nothing more to a host until the routes have been read again."""
        del self._hosts[host.id]
        self._routes = ["" if id == host.id else id for id in self._routes]
        for stream in list(host.streams.values()):
            self._repeat(stream)

    # -- calls that wait for long -------------------------------------------------------------

    def probe_hosts(self, now: float) -> bool:
        """Have the next `flush` ask the hosts whether they know notes and placeholders. Returns
        whether all have said so: any of them may get the slot of one that dies."""
        ids = filter(None, dict.fromkeys(self._routes))
        hosts = [self._hosts.setdefault(id, KnownHost(id)) for id in ids]
        for host in hosts:
            if host.knows_notes is None and now - host.probed_at >= HOLD_S:
                host.probed_at = now
                self._parts.setdefault(host, []).append(SlotCalls(PROBE, 0, 0, []))
        return bool(hosts) and all(host.knows_notes for host in hosts)

    def _add_notes(self, parts: _Parts) -> None:
        """Add notes for the slots in which a call waits for long: a receipt, and in a crowded
        client the question which of their actors have runs."""
        self._next_notes_at = self._now + NOTE_INTERVAL_S
        lagging = []
        for host in self._hosts.values():
            for stream in host.streams.values():
                if stream.mark < stream.last_checked:
                    lagging.append((host, stream))
                stream.last_checked = stream.last
        if not lagging:
            return
        # Only hosts that know notes get new receipts. A stream that has sent one needs the probe,
        # too: its next host gets that receipt in place of the entries for answered calls. If that
        # host is of release 0.13, it waits for these entries until `_on_probed` has them sent.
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

    # -- answers ------------------------------------------------------------------------------

    def _on_registered(self, caller: str, _: None, error: Exception | None) -> None:
        self._registering = False
        if error is None:
            self.caller = caller
            while self._new:
                self.add(self._new.popleft())
        elif isinstance(error, IslandHeld):  # messages are accepted meanwhile
            refused = list(self._new)
            self._new = deque()
            self._listener.fail(refused, error)
        elif not isinstance(error, OutcomeUnknown):  # after that one, `flush` registers again
            self._listener.end(error)

    def _on_routes(self, routes: list[str], error: Exception | None) -> None:
        self._reading_routes = False
        self._routes_read_at = self._now
        self._next_routes_at = self._now + self._backoff.next_s()
        if isinstance(error, InvalidClass):
            # No host has seen a call, so the numbers can begin again. Messages are still stored.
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
            return  # its calls were sent again, or have failed
        took_s = self._now - host.requests.pop(request)
        if error is not None:
            self._give_up(host)
            return
        is_quick = 4 * took_s < self._timeout_s
        if response.replies and is_quick:
            self._timeout_s = max(self._timeout_s / 2, REQUEST_TIMEOUT_S)
        answered = []
        for each in response.replies:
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
                host.streams[slot].last_host = None  # it has declined the calls, so it is not lost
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

    def _take_call(self, reply: CallReply) -> Call | None:
        """Remove and return the call of a reply; None if it was answered before."""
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
            self._repeat(stream)  # there is nothing to repeat: this only frees it from its host
            stream.last_host = None
        return call
