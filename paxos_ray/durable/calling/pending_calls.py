"""Keeps one process's calls and messages to one group in the order they were made.

This module performs no I/O and never reads a clock. `caller` drives it on a real island, and the
simulator drives it in simulated time.

Calls and messages take different paths. A call goes directly to a host (see `host_calls`), while a
message is posted to the store. Each path preserves its own order. To preserve the order between the
two, a call or message is *postponed* here while its actor has unfinished ones of the other kind.

However, a call can wait behind a run for days, and it must not block the rest of its process, which
may serve many users. A message therefore waits only briefly and then *passes* the calls ahead of
it. The caller first posts a placeholder, which makes the actor handle those calls before the
message. It also posts copies of the calls, because the message outlives this process. See
`host.placeholders`.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.host_calls import HostCalls, Listener
from paxos_ray.durable.calling.streams import Call
from paxos_ray.durable.data import pieces
from paxos_ray.durable.data.protocol import (
    BARRIER,
    FORCE_DELETE,
    HOLD_S,
    STOPPING,
    Done,
    IslandPort,
    Placeholder,
    Repeatable,
    Request,
    WireCall,
)
from paxos_ray.machines.actors.calls import Change, Store, change_of, query_of
from paxos_ray.machines.actors.runs.values import PLACEHOLDER as LARGE_VALUE
from paxos_ray.machines.errors import MachineError, TurnCancelled
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES, BacklogCounts

__all__ = ["Call", "PendingCalls"]

PASS_DELAY_S: Final = 0.05
"""How long a message waits for earlier calls to be answered before it passes them."""

_UNORDERED: Final = ""
"""The pseudo actor key under which concurrent calls and messages are counted."""


class _Pass(NamedTuple):
    """The calls that an actor's next message is about to pass.

    `last` is the number of the *barrier* that follows `calls`. A barrier is a call that does not
    run a method.
    """

    key: str
    calls: dict[int, Call]
    last: int


class PendingCalls:
    """The pending calls and messages to one group.

    Call `flush` after each event, and periodically while `has_work` is true.

    Args:
        name: The group's name.
        exchange: Sends a request to the host with the given ID.
        new_id: Returns a caller ID that is never reused.
        deliver: Completes a response with its encoded reply.
        leave: Reports the weight and number of finished calls to the client's flow control.
        is_crowded: Returns whether the client has used half of its flow control capacity.
        park: Receives the calls that are waiting behind runs when `is_crowded` returns true. See
            `ParkedCalls`.
    """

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
        self._leave = leave
        listener = Listener(
            self._finish, deliver, self._fail, self.end, self._pass_soon, is_crowded, park
        )
        self._calls = HostCalls(name, island, exchange, new_id, listener)
        self._posting: dict[Call, None] = {}  # messages in flight to the store
        self._now = 0.0
        # These are all indexed by actor key. An actor never has open calls and open messages at the
        # same time. Unordered ones are counted under `_UNORDERED`, which can have both.
        self._open_calls: dict[str, int] = {}
        self._open_messages: dict[str, int] = {}
        self._postponed: dict[str, deque[Call]] = {}
        self._postponed_at: dict[str, float] = {}  # when calls started blocking messages
        self._passing: set[str] = set()  # actors whose placeholder is being posted
        self._next_pass_at = 0.0

    @property
    def caller_id(self) -> str | None:
        """The ID by which hosts know this caller, once it is registered."""
        return self._calls.caller

    @property
    def busy(self) -> bool:
        """Whether any call or message is unanswered."""
        return bool(self._open_calls or self._open_messages)

    @property
    def has_work(self) -> bool:
        """Whether the caller is `busy` or has replies to confirm."""
        return bool(self._open_calls or self._open_messages or self._calls.to_confirm)

    @property
    def lacks_host(self) -> bool:
        """Whether any calls are waiting because their slot's owner is unknown."""
        return bool(self._calls.unsent)

    def add(self, call: Call) -> None:
        """Make a call or send a message, ordered after all earlier ones to the same actor."""
        key = _UNORDERED if call.is_concurrent else call.key
        if call.method in STOPPING and key in self._open_calls:
            # A call that stops other calls must not wait for them to finish.
            if call.method == FORCE_DELETE:
                self._cancel_postponed(call.key)
        elif not call.is_concurrent:
            other_kind = self._open_messages if call.operation is None else self._open_calls
            if key in other_kind or key in self._postponed:
                self._postponed.setdefault(key, deque()).append(call)
                return
        if call.operation is None:
            self._open_calls[key] = self._open_calls.get(key, 0) + 1
            self._calls.add(call)
        else:
            self._open_messages[key] = self._open_messages.get(key, 0) + 1
            self._posting[call] = None
            done: Done = partial(self._on_posted, call)
            if call.response.may_repeat is not None:
                done = Repeatable(done, call.response.may_repeat)
            self._island.write(call.operation, 0, done)

    def flush(self, now: float, round_trip_s: float = 0.0) -> float | None:
        """Send everything that is ready and return the time of the next flush if it is soon.

        `round_trip_s` is the network round-trip time to the island.
        """
        self._now = now
        if self._postponed and now >= self._next_pass_at:
            self._pass_calls()
        return self._calls.flush(now, round_trip_s)

    def confirm_all(self) -> bool:
        """See `HostCalls.confirm_all`."""
        return self._calls.confirm_all()

    def session_ended(self) -> None:
        """See `HostCalls.session_ended`."""
        self._calls.session_ended()

    def end(self, error: Exception) -> None:
        """Fail all calls and messages with this error."""
        postponed = [call for calls in self._postponed.values() for call in calls]
        calls = [*self._calls.take_all(), *self._posting, *postponed]
        self._posting = {}
        self._open_calls = {}
        self._open_messages = {}
        self._postponed = {}
        self._postponed_at = {}
        self._leave(sum(call.response.weight for call in calls), len(calls))
        for call in calls:
            if call.on_finished is not None:
                call.on_finished()
            call.response.set_error(error)

    def unanswered(self) -> Iterator[Response[Any]]:
        """Yield the responses of all unanswered calls and messages."""
        return (call.response for call in self.unanswered_calls())

    def awaiting_hosts(self) -> Iterator[Response[Any]]:
        """Yield the responses of `unanswered` that the store cannot provide without a host."""
        return (call.response for call in self.unanswered_calls() if call not in self._posting)

    def unanswered_calls(self) -> Iterator[Call]:
        """Yield all unanswered calls and messages."""
        for calls in (self._calls.unanswered(), self._posting, *self._postponed.values()):
            yield from calls

    # -- finishing calls and messages ---------------------------------------------------------

    def _on_posted(
        self, call: Call, answer: int | tuple[int, str], error: Exception | None
    ) -> None:
        if call not in self._posting:
            return  # `end` already failed the message
        del self._posting[call]
        # A start that may join an open run also returns the ID of its run.
        number, run_id = answer if isinstance(answer, tuple) else (answer, None)
        if error is None:  # the host must read this message before it admits later calls
            stream = self._calls.stream_of(call.key)
            stream.last_message = max(stream.last_message, number)
        self._finish([call])
        if error is None:
            if not number and call.on_duplicate is not None:
                call.on_duplicate()
            call.response.set_result(run_id)
        else:
            call.response.note_refusal(isinstance(error, MachineError))
            call.response.set_error(error)

    def _fail(self, calls: list[Call], error: Exception) -> None:
        self._finish(calls)
        for call in calls:
            call.response.set_error(error)

    def _finish(self, calls: list[Call]) -> None:
        """Mark calls as finished and start any that were waiting for them."""
        weight = 0
        for call in calls:
            weight += call.response.weight
            if call.on_finished is not None:
                call.on_finished()
            key = _UNORDERED if call.is_concurrent else call.key
            counts = self._open_calls if call.operation is None else self._open_messages
            counts[key] -= 1
            if counts[key]:
                continue
            del counts[key]
            if key in self._postponed:
                if call.operation is None:
                    self._postponed_at.pop(key, None)
                self._add_postponed(key)
        if calls:
            self._leave(weight, len(calls))

    def _add_postponed(self, key: str) -> None:
        """Start an actor's postponed calls or messages, up to the first of the other kind."""
        for postponed in self._postponed.pop(key, ()):
            self.add(postponed)
        if key not in self._postponed:
            self._postponed_at.pop(key, None)
        elif key in self._postponed_at:  # the next calls will be blocked like the previous ones
            self._pass_soon()

    def _cancel_postponed(self, key: str) -> None:
        """Fail the postponed calls and messages of an actor that is being forcibly deleted."""
        postponed = self._postponed.pop(key, ())
        self._postponed_at.pop(key, None)
        self._leave(sum(call.response.weight for call in postponed), len(postponed))
        for call in postponed:
            why = f"{call.method} was cancelled: its actor was deleted"
            call.response.set_error(TurnCancelled(why))

    # -- messages that pass calls -------------------------------------------------------------

    def _pass_soon(self) -> None:
        self._next_pass_at = 0.0

    def _pass_calls(self) -> None:
        """Post placeholders for the calls that have held up messages for too long."""
        self._next_pass_at = self._now + PASS_DELAY_S / 2
        overdue = []
        for key in self._postponed:
            if key in self._open_calls and key not in self._passing:
                since = self._postponed_at.setdefault(key, self._now)
                if self._now - since >= PASS_DELAY_S:
                    overdue.append(key)
        caller = self._calls.caller
        if not overdue or caller is None:
            return
        all_know_placeholders = self._calls.probe_hosts(self._now)
        if not all_know_placeholders:
            return
        passes = list(filter(None, map(self._begin_pass, overdue)))
        if passes:  # the backlog shows whether the store has space for copies of the calls
            then = partial(self._post_placeholders, caller, passes)
            self._island.read(query_of(self._name, Store.backlog), then)

    def _begin_pass(self, key: str) -> _Pass | None:
        """Add a barrier after an actor's calls. Returns None if messages must not pass them."""
        stream = self._calls.stream_of(key)
        calls = {number: call for number, call in stream.calls.items() if call.key == key}
        # If a message passed a call that stops others, that call would stop the message too. A
        # repeatable call could be resent under a new caller ID that the placeholder does not name.
        if any(call.method in STOPPING or call.response.may_repeat for call in calls.values()):
            return None
        # The actor would stop at the placeholder, for all of its callers, until an upload ends.
        large = (
            call for call in stream.calls.values() if len(call.payload) > pieces.MAX_WHOLE_BYTES
        )
        if not all(call.is_uploaded for call in large):
            return None
        # The placeholder names a barrier as the last call. The actual last call may be a query, and
        # a new host would find no record in the store that the query was answered.
        last = max(calls)
        if calls[last].method != BARRIER:
            self._open_calls[_UNORDERED] = self._open_calls.get(_UNORDERED, 0) + 1
            self._leave(0, -1)  # flow control never counted it, but is told when it finishes
            self._calls.add(Call(key, BARRIER, b"", Response(), is_concurrent=True))
            last = stream.last
        self._passing.add(key)
        return _Pass(key, calls, last)

    def _post_placeholders(
        self, caller: str, passes: list[_Pass], backlog: BacklogCounts, error: Exception | None
    ) -> None:
        """Tell the store which calls precede the next messages, and store copies of those calls.

        See the rules "placeholders" and "kept calls".
        """
        for key, calls, last in passes:
            done = partial(self._on_placeholder, key, calls)
            unanswered = self._calls.stream_of(key).calls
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
        """Stop holding back messages for these calls once their placeholder is stored."""
        self._passing.remove(key)
        if error is not None:
            if key in self._postponed_at:
                self._postponed_at[key] = self._now + HOLD_S  # delay the next attempt
            return
        unanswered = self._calls.stream_of(key).calls
        for number, call in calls.items():
            if unanswered.get(number) is call and not call.is_concurrent:
                call.is_concurrent = True
                self._open_calls[_UNORDERED] = self._open_calls.get(_UNORDERED, 0) + 1
                self._open_calls[key] -= 1
        if self._open_calls.get(key) == 0:
            del self._open_calls[key]
            self._add_postponed(key)


def _on_kept(call: Call, _: int, error: Exception | None) -> None:
    call.is_kept = error is None  # without the copy, the host does not confirm the placeholder


def _on_wire(number: int, call: Call) -> WireCall:
    return WireCall(number, call.key, call.method, call.payload, 0, call.keyed, call.origin)


class Posting(NamedTuple):
    """The `change` that adds a message, and the message's `size`."""

    change: Change[int]
    size: int


def posting(group: str, key: str, placeholder: Placeholder) -> Posting:
    """Build the message for a placeholder or a kept call. See `durable.host.placeholders`."""
    payload = placeholder.pack()
    size = len(payload)
    return Posting(change_of(group, Store.deliver, key, BARRIER, payload, 0, size), size)


def kept_calls(
    group: str, caller: str, calls: Iterable[WireCall], backlog: BacklogCounts
) -> dict[int, Posting]:
    """Build the messages that store copies of these calls, indexed by call number.

    Adds the messages to the counts in `backlog`. Returns no messages if they would bring the
    group's backlog above half of its limit.
    """
    postings = {
        call.number: posting(group, call.key, Placeholder(caller, call.number, call))
        for call in calls
        if call.method != BARRIER
        # Large arguments are available only while their caller is alive.
        and len(call.payload) <= pieces.MAX_WHOLE_BYTES
        and not call.payload.startswith(LARGE_VALUE)
    }
    count = backlog["waiting"] + backlog["dead"] + len(postings)
    size = backlog["bytes"] + sum(each.size for each in postings.values())
    if 2 * count > backlog["max_waiting"] or 2 * size > MAX_WAITING_BYTES:
        return {}
    backlog["waiting"] += len(postings)
    backlog["bytes"] = size
    return postings
