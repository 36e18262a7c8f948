"""One process's calls and messages to one group of durable actors.

It does no input or output, and reads no clock: `caller` drives it on a real island, and the
simulator in simulated time. Calls to a slot are numbered without gaps. Whenever something may have
been lost, all that are not confirmed are sent again, to whichever host owns the slot by then.

A call can wait for days behind a run, and must not hold up the rest of its process, which may serve
many users. So later messages pass it behind a placeholder, and a receipt confirms later replies.
The store then keeps the call, since these messages outlast the process.
"""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.placeholders import kept_calls, posting
from paxos_ray.durable.data.protocol import (
    BARRIER,
    CONFIRM_BYTES,
    FIND_RUNS,
    FORCE_DELETE,
    HOLD_S,
    NOTE,
    PROBE,
    PROBE_KNOWN,
    RECEIPT,
    STOPPING,
    CallReply,
    Done,
    HostResponse,
    IslandPort,
    Keyed,
    Origin,
    Placeholder,
    Repeatable,
    Request,
    SlotCalls,
    WireCall,
)
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.actors.schema.keys import SLOTS, slot_of
from paxos_ray.machines.actors.schema.receipts import NO_RECEIPT, Receipt
from paxos_ray.machines.actors.schema.rows import named
from paxos_ray.machines.errors import InvalidClass, IslandHeld, TurnCancelled
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.standard.backlog import BacklogCounts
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

PASS_DELAY_S: Final = 0.05
"""How long a message waits for the answers to earlier calls, before it passes them."""

NOTE_INTERVAL_S: Final = 0.2
"""A slot whose low-water mark lags by this time gets notes at this interval."""

_UNORDERED: Final = ""  # in place of a key, for counting calls that nothing waits for
_UNORDERED_MESSAGES: Final = "-"  # likewise; no encoded key begins with this
_ROUTES_BACKOFF_S: Final = (0.004, 0.1)


@dataclass(slots=True, eq=False)
class Call:
    """A call, or a message if it has the `operation` that posts it. No message waits for a call
    that `is_concurrent`: one that keeps no order, or a call that has a placeholder. The store has a
    copy of one that `is_kept`. A message that `is_concurrent` waits for no call."""

    key: str
    method: str
    payload: bytes
    response: Response[Any]
    keyed: Keyed | None = None
    origin: Origin | None = None
    operation: Operation | None = None
    is_concurrent: bool = False
    is_kept: bool = False
    lost_hosts: int = 0
    on_finished: Callable[[], None] | None = None


@dataclass(slots=True, eq=False)
class _Stream:
    """The unanswered `calls` to one slot. Of the numbers up to `last`, all up to `mark` are
    answered, and those up to `sent` are at `host`."""

    slot: int
    calls: dict[int, Call] = field(default_factory=dict)
    last: int = 0
    mark: int = 0
    sent: int = 0
    last_message: int = 0
    unconfirmed_bytes: int = 0  # of the replies that its host keeps, as it does not know the mark
    received: list[int] = field(default_factory=list)  # large replies above the mark, likewise
    host: _Host | None = None
    # The host that got the calls up to `last_sent` most recently, unless it has declined them. If
    # they then go to another one, they may have killed it.
    last_host: str | None = None
    last_sent: int = 0
    last_checked: int = 0  # `last`, when notes were last due
    receipt: Receipt = NO_RECEIPT  # the latest that was sent

    @property
    def needs_receipt(self) -> bool:
        """Whether a new receipt is worth its size, which grows with the unanswered calls."""
        answered = self.last - len(self.calls)
        return answered - max(self.mark, self.receipt.size) > len(self.calls) // 8


@dataclass(slots=True, eq=False)
class _Host:
    """A host, with the streams that have unanswered calls there."""

    id: str
    streams: dict[int, _Stream] = field(default_factory=dict)
    requests: dict[int, float] = field(default_factory=dict)  # open ones, and when they were sent
    serial: int = 0
    silent_since: float = 0.0
    knows_notes: bool | None = None  # None until it has answered a `PROBE`
    probed_at: float = float("-inf")


class _Pass(NamedTuple):
    """The `calls` that the next message to an actor is to pass, and the number of their barrier."""

    key: str
    calls: dict[int, Call]
    last: int


class PendingCalls:
    """The calls to the actors called `name`. Call `flush` after each event, and regularly while it
    `has_work`.

    `exchange` sends a request to a host. `new_id` returns an id that is never used again. `deliver`
    gives a response its encoded reply. `leave` gets the weight and number of finished calls.
    While the client `is_crowded`, `park` gets the calls that wait behind runs."""

    def __init__(
        self,
        name: str,
        island: IslandPort,
        exchange: Callable[[str, Request, Done], None],
        new_id: Callable[[], str],
        deliver: Callable[[Response[Any], bytes], None],
        leave: Callable[[int, int], None] = lambda weight, calls: None,
        is_crowded: Callable[[], bool] = lambda: False,
        park: Callable[[list[Call]], None] = lambda calls: None,
    ) -> None:
        self._name = name
        self._island = island
        self._exchange = exchange
        self._new_id = new_id
        self._deliver = deliver
        self._leave = leave
        self._is_crowded = is_crowded
        self._park = park
        self._now = 0.0
        self._caller: str | None = None
        self._registering = False
        self._new: deque[Call] = deque()  # until the caller is registered
        self._streams: dict[int, _Stream] = {}
        self._unsent: dict[int, _Stream] = {}  # by slot, those with calls that no host has
        self._hosts: dict[str, _Host] = {}
        self._requests = 0
        self._timeout_s = REQUEST_TIMEOUT_S
        self._to_confirm: dict[_Stream, float] = {}  # and since when
        self._routes = [""] * SLOTS  # the id of each slot's host; empty if that is not known
        self._reading_routes = False
        self._routes_read_at = float("-inf")
        self._next_routes_at = float("-inf")
        self._backoff = Backoff(*_ROUTES_BACKOFF_S)
        # Calls and messages take different ways. So one waits in `_postponed` while the actor has
        # unfinished ones of the other kind: `_open` counts calls upwards, and messages downwards.
        self._open: dict[str, int] = {}
        self._postponed: dict[str, deque[Call]] = {}
        self._posting: dict[Call, None] = {}
        self._postponed_at: dict[str, float] = {}  # by key, since when calls have held up messages
        self._passing: set[str] = set()  # the keys whose placeholders are being posted
        self._next_pass_at = 0.0
        self._next_notes_at = 0.0

    @property
    def busy(self) -> bool:
        """Whether anything is unanswered."""
        return bool(self._open)

    @property
    def has_work(self) -> bool:
        """Whether it is `busy`, or has replies to confirm."""
        return bool(self._open or self._to_confirm)

    @property
    def lacks_host(self) -> bool:
        """Whether calls wait because the owner of their slot is not known."""
        return bool(self._unsent)

    def add(self, call: Call) -> None:
        """Make a call, or send a message, after all earlier ones to its actor."""
        key = _unordered_key(call) if call.is_concurrent else call.key
        count = self._open.get(key, 0)
        has_open_calls = count > 0
        has_open_messages = count < 0
        if has_open_calls and call.method == FORCE_DELETE:
            self._cancel_postponed(call.key)
        # A call that stops other calls must not wait for their end.
        overtakes = has_open_calls and call.method in STOPPING
        if count and not overtakes:
            is_other_kind_open = has_open_messages if call.operation is None else has_open_calls
            if is_other_kind_open or key in self._postponed:
                self._postponed.setdefault(call.key, deque()).append(call)
                return
        if call.operation is not None:
            self._open[key] = count - 1
            self._posting[call] = None
            done: Done = partial(self._on_posted, call)
            if call.response.may_repeat is not None:
                done = Repeatable(done, call.response.may_repeat)
            self._island.write(call.operation, 0, done)
        else:
            self._open[key] = count + 1
            if self._caller is None:
                self._new.append(call)
            else:
                self._number(call)

    def flush(self, now: float) -> float | None:
        """Send what can be sent. Returns when to call it again, if that is soon."""
        self._now = now
        if self._new and not self._registering:
            self._register()
        parts: dict[_Host, list[SlotCalls]] = {}
        if self._postponed and now >= self._next_pass_at:
            self._pass_calls(parts)
        routed = [stream for stream in self._unsent.values() if self._routes[stream.slot]]
        for stream in routed:
            part = self._take_part(stream)
            assert stream.host is not None
            parts.setdefault(stream.host, []).append(part)
        if now >= self._next_notes_at:
            self._add_notes(parts)
        if self._to_confirm:
            self._add_confirmations(parts)

        read_routes_at = self._next_routes_at if self._unsent or self._new else float("inf")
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
                pause_s = min(max(silence_s / 2, MIN_SILENCE_S), MAX_SILENCE_S)
                last_news_at = max(host.silent_since, self._routes_read_at)
                read_routes_at = min(read_routes_at, last_news_at + pause_s)
            elif host in parts:  # there are only confirmations for it
                self._send(host, parts[host])

        if now >= read_routes_at and not self._reading_routes:
            self._reading_routes = True
            self._island.read(query_of(self._name, Store.routes), self._on_routes)
        if self._unsent and not self._reading_routes:
            return self._next_routes_at
        return None

    def confirm_all(self) -> None:
        """Have the small replies confirmed, too, so that the store drops them."""
        for stream in self._streams.values():
            if stream.unconfirmed_bytes:
                self._to_confirm.setdefault(stream, float("-inf"))

    def session_ended(self) -> None:
        """The session has ended, and with it the replies. Later calls use a new caller id."""
        self._caller = None
        unknown = []
        for call in self._take_numbered():
            may_repeat = call.response.may_repeat
            if may_repeat is not None and may_repeat():
                self._new.append(call)
            else:
                unknown.append(call)
        what = "the session has ended; the call was applied once or not at all"
        self._fail(unknown, OutcomeUnknown(what))

    def end(self, error: Exception) -> None:
        """Fail all calls and messages with this error."""
        postponed = [call for calls in self._postponed.values() for call in calls]
        numbered = self._take_numbered()
        calls = [*numbered, *self._new, *self._posting, *postponed]
        self._caller = None
        self._new = deque()
        self._posting = {}
        self._open = {}
        self._postponed = {}
        self._postponed_at = {}
        self._leave(sum(call.response.weight for call in calls), len(calls))
        for call in calls:
            if call.on_finished is not None:
                call.on_finished()
            call.response.set_error(error)

    def unanswered(self) -> Iterator[Response[Any]]:
        """The responses of all calls and messages."""
        streams = (stream.calls.values() for stream in self._streams.values())
        for calls in (*streams, self._new, self._posting, *self._postponed.values()):
            yield from (call.response for call in calls)

    # -- sending ------------------------------------------------------------------------------

    def _register(self) -> None:
        self._registering = True
        # Each attempt has a new id: one whose outcome is unknown may belong to a past session.
        caller = self._new_id()
        registration = change_of(self._name, Store.register, caller)
        self._island.write(registration, 0, partial(self._on_registered, caller))

    def _cancel_postponed(self, key: str) -> None:
        """Fail the calls and messages that wait here for an actor that is deleted by force."""
        postponed = self._postponed.pop(key, ())
        self._postponed_at.pop(key, None)
        self._leave(sum(call.response.weight for call in postponed), len(postponed))
        for call in postponed:
            why = f"{call.method} was cancelled: its actor was deleted"
            call.response.set_error(TurnCancelled(why))

    def _stream_of(self, key: str) -> _Stream:
        slot = slot_of(key)
        stream = self._streams.get(slot)
        if stream is None:
            stream = _Stream(slot)
            self._streams[slot] = stream
        return stream

    def _number(self, call: Call) -> None:
        """Give a call the next number of its slot: rule "numbered calls"."""
        stream = self._stream_of(call.key)
        stream.last += 1
        stream.calls[stream.last] = call
        self._unsent[stream.slot] = stream

    def _take_part(self, stream: _Stream) -> SlotCalls:
        """The calls of a stream that its host does not have yet."""
        id = self._routes[stream.slot]
        host = self._hosts.get(id) or self._hosts.setdefault(id, _Host(id))
        stream.host = host
        if not host.streams:
            host.silent_since = self._now
        host.streams[stream.slot] = self._unsent.pop(stream.slot)
        # If another host had these calls and has not declined them, they may have killed it.
        lost_until = 0 if stream.last_host in (None, id) else stream.last_sent
        first = max(stream.sent, stream.mark) + 1
        stream.sent = stream.last
        stream.last_host = id
        stream.last_sent = stream.sent
        rows: list[tuple[Any, ...]] = []
        numbers: Iterable[int] = range(first, stream.last + 1)
        if first <= stream.receipt.last and host.knows_notes is not False:
            rows.append(_renew_receipt(stream))  # there may be millions of gaps
            numbers = stream.calls
        for number in numbers:
            call = stream.calls.get(number)
            if call is None:
                rows.append(_without_call(number))
                continue
            if number <= lost_until:
                call.lost_hosts += 1
            key = call.key
            rows.append(
                (number, key, call.method, call.payload, call.lost_hosts, call.keyed, call.origin)
            )
        calls = self._confirm(stream) + named(WireCall, rows)
        return SlotCalls(stream.slot, stream.mark, stream.last_message, calls)

    def _add_confirmations(self, parts: dict[_Host, list[SlotCalls]]) -> None:
        """Add parts without calls. If one is lost, the replies stay until the slot's next call."""
        for stream, since in list(self._to_confirm.items()):
            host = self._hosts.get(self._routes[stream.slot])
            if host is None:
                self._confirm(stream)
                continue
            gets_request_anyway = host in parts or (host.streams and not host.requests)
            if gets_request_anyway or self._now - since >= CONFIRM_DELAY_S:
                part = SlotCalls(
                    stream.slot, stream.mark, last_message=0, calls=self._confirm(stream)
                )
                parts.setdefault(host, []).append(part)

    def _confirm(self, stream: _Stream) -> list[WireCall]:
        """The stream's mark is about to be sent. Returns the large replies that it cannot cover."""
        if stream.mark + len(stream.calls) == stream.last:  # the mark covers all replies
            stream.unconfirmed_bytes = 0
        if stream not in self._to_confirm:
            return []
        del self._to_confirm[stream]
        numbers = stream.received
        stream.received = []
        return [_without_call(number) for number in numbers if number > stream.mark]

    def _send(self, host: _Host, parts: list[SlotCalls]) -> None:
        assert self._caller is not None
        self._requests += 1
        host.requests[self._requests] = self._now
        done = partial(self._on_response, host, self._requests)
        self._exchange(host.id, Request(self._caller, parts), done)

    def _repeat(self, stream: _Stream) -> None:
        """Send all unconfirmed calls of a stream again."""
        if stream.host is not None:
            stream.host.streams.pop(stream.slot, None)
        stream.host = None
        stream.sent = 0
        if stream.calls:
            self._unsent[stream.slot] = stream

    def _give_up(self, host: _Host) -> None:
        """Send nothing more to a host until the routes have been read again."""
        del self._hosts[host.id]
        self._routes = ["" if id == host.id else id for id in self._routes]
        for stream in list(host.streams.values()):
            self._repeat(stream)

    # -- calls that wait for long -------------------------------------------------------------

    def _probe_hosts(self, parts: dict[_Host, list[SlotCalls]]) -> bool:
        """Ask the hosts whether they know notes and placeholders. Returns whether all have said
        so: any of them may get the slot of one that dies."""
        ids = filter(None, dict.fromkeys(self._routes))
        hosts = [self._hosts.setdefault(id, _Host(id)) for id in ids]
        for host in hosts:
            if host.knows_notes is None and self._now - host.probed_at >= HOLD_S:
                host.probed_at = self._now
                parts.setdefault(host, []).append(SlotCalls(PROBE, 0, 0, []))
        return bool(hosts) and all(host.knows_notes for host in hosts)

    def _pass_calls(self, parts: dict[_Host, list[SlotCalls]]) -> None:
        """Post placeholders for the calls that have held up messages for too long."""
        self._next_pass_at = self._now + PASS_DELAY_S / 2
        overdue = []
        for key in self._postponed:
            if self._open[key] > 0 and key not in self._passing:
                since = self._postponed_at.setdefault(key, self._now)
                if self._now - since >= PASS_DELAY_S:
                    overdue.append(key)
        if overdue and self._caller is not None:
            are_known = self._probe_hosts(parts)
            passes = list(filter(None, map(self._begin_pass, overdue))) if are_known else []
            if passes:
                then = partial(self._post_placeholders, self._caller, passes)
                self._island.read(query_of(self._name, Store.backlog), then)

    def _begin_pass(self, key: str) -> _Pass | None:
        """End the calls of an actor with a barrier, unless no message may pass them."""
        stream = self._stream_of(key)
        calls = {number: call for number, call in stream.calls.items() if call.key == key}
        # One would stop the later messages, too. The other may be sent again under another id.
        if any(call.method in STOPPING or call.response.may_repeat for call in calls.values()):
            return None
        # It names a barrier, because the store has no trace of a query that was answered.
        last = max(calls)
        if calls[last].method != BARRIER:
            self._open[_UNORDERED] = self._open.get(_UNORDERED, 0) + 1
            self._leave(0, -1)  # it is counted when it finishes, like any call
            self._number(Call(key, BARRIER, b"", Response(), is_concurrent=True))
            last = stream.last
        self._passing.add(key)
        return _Pass(key, calls, last)

    def _post_placeholders(
        self, caller: str, passes: list[_Pass], backlog: BacklogCounts, error: Exception | None
    ) -> None:
        """Let the store know that calls precede the next messages, and keep those calls: rules
        "placeholders" and "kept calls"."""
        for key, calls, last in passes:
            done = partial(self._on_placeholder, key, calls)
            unanswered = self._stream_of(key).calls
            left = {n: call for n, call in calls.items() if unanswered.get(n) is call}
            if error is not None or not left:
                done(0, error)
                continue
            new = [_on_wire(number, call) for number, call in left.items() if not call.is_kept]
            for number, kept in kept_calls(self._name, caller, new, backlog).items():
                self._island.write(*kept, partial(_on_kept, left[number]))
            self._island.write(*posting(self._name, key, Placeholder(caller, last)), done)

    def _on_placeholder(
        self, key: str, calls: dict[int, Call], _: int, error: Exception | None
    ) -> None:
        self._passing.remove(key)
        if error is not None:
            if key in self._postponed_at:
                self._postponed_at[key] = self._now + HOLD_S  # a pause before the next attempt
            return
        unanswered = self._stream_of(key).calls
        for number, call in calls.items():
            if unanswered.get(number) is call and not call.is_concurrent:
                call.is_concurrent = True
                self._open[_UNORDERED] = self._open.get(_UNORDERED, 0) + 1
                self._open[key] -= 1
        if self._open.get(key) == 0:
            del self._open[key]
            self._add_postponed(key)

    def _add_postponed(self, key: str) -> None:
        for postponed in self._postponed.pop(key, ()):
            self.add(postponed)
        if key not in self._postponed:
            self._postponed_at.pop(key, None)
        elif key in self._postponed_at:  # its next calls will be held up like the last
            self._next_pass_at = 0.0

    def _add_notes(self, parts: dict[_Host, list[SlotCalls]]) -> None:
        """Add receipts for the slots in which a call waits for long, and ask for their runs."""
        self._next_notes_at = self._now + NOTE_INTERVAL_S
        lagging = []
        for host in self._hosts.values():
            for stream in host.streams.values():
                if stream.mark < stream.last_checked:
                    lagging.append((host, stream))
                stream.last_checked = stream.last
        if not lagging:
            return
        # After a receipt, a new host gets no gaps filled unless its answer asks for that.
        is_needed = any(each.needs_receipt or each.mark < each.receipt.last for _, each in lagging)
        are_known = is_needed and self._probe_hosts(parts)
        is_crowded = self._is_crowded()
        for host, stream in lagging:
            notes = []
            if are_known and stream.needs_receipt:
                notes.append(_renew_receipt(stream))
            if is_crowded:
                keys = {call.key: None for call in stream.calls.values() if call.response.weight}
                notes.append(_without_call(NOTE, FIND_RUNS, pickle.dumps(list(keys), 5)))
            if notes:
                parts.setdefault(host, []).append(SlotCalls(stream.slot, stream.mark, 0, notes))

    def _on_probed(self, host: _Host, knows_notes: bool) -> None:
        host.knows_notes = knows_notes
        self._next_pass_at = 0.0
        for stream in list(host.streams.values()):
            if stream.mark < stream.receipt.last and not knows_notes:  # it needs the gaps filled
                self._repeat(stream)

    # -- answers ------------------------------------------------------------------------------

    def _on_registered(self, caller: str, _: None, error: Exception | None) -> None:
        self._registering = False
        if error is None:
            self._caller = caller
            while self._new:
                self._number(self._new.popleft())
        elif isinstance(error, IslandHeld):  # messages are accepted meanwhile
            refused = list(self._new)
            self._new = deque()
            self._fail(refused, error)
        elif not isinstance(error, OutcomeUnknown):  # after that one, `flush` registers again
            self.end(error)

    def _on_routes(self, routes: list[str], error: Exception | None) -> None:
        self._reading_routes = False
        self._routes_read_at = self._now
        self._next_routes_at = self._now + self._backoff.next_s()
        if isinstance(error, InvalidClass):
            # No host has seen a call, so the numbers can begin again. Messages are still stored.
            self._fail(self._take_numbered(), error)
            return
        if error is not None:
            self.end(error)
            return
        self._routes = routes
        for host in list(self._hosts.values()):
            for stream in list(host.streams.values()):
                if routes[stream.slot] != host.id:
                    self._repeat(stream)
            if host.id not in routes:
                del self._hosts[host.id]

    def _on_response(
        self, host: _Host, request: int, response: HostResponse, error: Exception | None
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
        self._finish([call for call, _ in answered])
        for call, reply in answered:
            self._deliver(call.response, reply)
        if response.session_has_ended:
            self.session_ended()

    def _take_call(self, reply: CallReply) -> Call | None:
        """Remove and return the call of a reply; None if it was answered before."""
        stream = self._streams[reply.slot]
        calls = stream.calls
        call = calls.pop(reply.number, None)
        if call is None:
            if reply.number == NOTE:  # see `FIND_RUNS`
                keys = frozenset(pickle.loads(reply.reply))
                self._park([each for each in calls.values() if each.key in keys])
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
            self._to_confirm.setdefault(stream, self._now)
        if not calls:
            self._unsent.pop(stream.slot, None)
            self._repeat(stream)  # there is nothing to repeat: this only frees it from its host
            stream.last_host = None
        return call

    def _on_posted(self, call: Call, number: int, error: Exception | None) -> None:
        if call not in self._posting:
            return  # `end` has failed it
        del self._posting[call]
        if error is None:
            stream = self._stream_of(call.key)
            stream.last_message = max(stream.last_message, number)
        self._finish([call])
        if error is None:
            call.response.set_result(None)
        else:
            call.response.set_error(error)

    def _take_numbered(self) -> list[Call]:
        """Remove and return the unanswered calls of all streams, and forget all hosts."""
        calls = [call for stream in self._streams.values() for call in stream.calls.values()]
        # The next caller id numbers its calls from 1, but they must not overtake earlier messages.
        self._streams = {
            slot: _Stream(slot, last_message=stream.last_message)
            for slot, stream in self._streams.items()
        }
        self._unsent = {}
        self._hosts = {}
        self._to_confirm = {}
        self._routes = [""] * SLOTS
        return calls

    def _fail(self, calls: list[Call], error: Exception) -> None:
        self._finish(calls)
        for call in calls:
            call.response.set_error(error)

    def _finish(self, calls: list[Call]) -> None:
        """Count these as finished, and begin those that have waited for them."""
        weight = 0
        for call in calls:
            weight += call.response.weight
            if call.on_finished is not None:
                call.on_finished()
            key = _unordered_key(call) if call.is_concurrent else call.key
            if call.operation is None:
                count = self._open[key] - 1
            else:  # messages are counted downwards
                count = self._open[key] + 1
            if count:
                self._open[key] = count
                continue
            del self._open[key]
            if key in self._postponed:
                if call.operation is None:
                    self._postponed_at.pop(key, None)
                self._add_postponed(key)
        if calls:
            self._leave(weight, len(calls))


def _unordered_key(call: Call) -> str:
    return _UNORDERED if call.operation is None else _UNORDERED_MESSAGES


def _on_kept(call: Call, _: int, error: Exception | None) -> None:
    call.is_kept = error is None  # its host notices a call that is not


def _on_wire(number: int, call: Call) -> WireCall:
    return WireCall(number, call.key, call.method, call.payload, 0, call.keyed, call.origin)


def _without_call(number: int, method: str = "", payload: bytes = b"") -> WireCall:
    """A note, or the entry that stands for an answered call."""
    return WireCall(number, "", method, payload, lost_hosts=0, keyed=None, origin=None)


def _renew_receipt(stream: _Stream) -> WireCall:
    """A note that confirms all replies that a stream has got."""
    stream.receipt = Receipt(stream.last, tuple(stream.calls))
    return _without_call(NOTE, RECEIPT, stream.receipt.pack())
