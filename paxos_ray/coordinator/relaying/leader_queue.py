"""Holds calls to the leader until they have a result, even across leader changes."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from ray.exceptions import ActorUnavailableError

from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.values.plain_pickle import loads
from paxos_ray.wire import messages
from paxos_ray.wire.codec import reply_version, seal
from paxos_ray.wire.errors import RELAY_RESTARTING, NoQuorum, NotAdmitted, Overloaded, TimedOut
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.messages import CallResult, RelayedCall
from paxos_ray.wire.settings import PULSE_BYTES, Limits

CALLS_PER_ROUND = 256
BYTES_PER_ROUND = 1 << 18
"""The normal limits for one leader round. The last call may exceed the byte limit.

Applying this many bytes of small calls takes 0.1 s.
"""

EXTRA_VALUES_PER_ROUND = 5_000
"""The total number of values (about 1,000 calls) that a round accepts past `BYTES_PER_ROUND`.

The round is still limited to `PULSE_BYTES`. See `count_values`.
"""

CALL_BYTES = 1_024
"""The memory overhead per call, for its future and Ray's bookkeeping."""

MAX_DURATIONS = 50_000
"""The number of write latencies to keep, which is more than one second's worth."""

FULL_RETRY_DELAY_S = 0.03
"""The delay before retrying a leader with a full log, with a single entry."""

REPEAT_WITHIN_S = 5.0
"""A client that is still waiting for an expired write retries it within this time."""

UNANSWERED = (NoQuorum, Overloaded, TimedOut, ActorUnavailableError)
"""The errors that a read or write raises during a temporary outage.

They occur while the island is starting, busy or without a majority, or while this relay is
restarting. The coordinator retries its own calls silently, since events already report outages.
"""

_CLIENT_KINDS = (messages.WRITE, messages.READ)


class ResultCallback:
    """Passes a call's result or error to `then` synchronously.

    A future would wait until the current event loop callback has returned.
    """

    __slots__ = ("_done", "_then")

    def __init__(self, then: Callable[[Any, Exception | None], None]) -> None:
        self._then = then
        self._done = False

    def done(self) -> bool:
        """Return whether the call has finished."""
        return self._done

    def set_result(self, result: Any, /) -> None:
        """Deliver the call's result."""
        self._done = True
        self._then(result, None)

    def set_exception(self, error: Exception, /) -> None:
        """Deliver the call's error."""
        self._done = True
        self._then(None, error)


ResultSink = asyncio.Future[Any] | ResultCallback
"""Receives the result of a call."""


@dataclass(slots=True, eq=False)
class QueuedCall:
    """A pending call to the leader. Calls are ordered by `number`."""

    number: int
    kind: str
    payload: Any
    future: ResultSink
    asked_at: float
    weight: int  # memory used, in bytes; 0 unless it is a client call
    version: int  # the message version for the client's response
    given_to: str = ""  # the leader that the call was sent to
    given_at: float = 0.0
    note: str = ""  # the leader's reason for a delay


class LeaderQueue:
    """The calls that are queued for the leader or already sent to it.

    New client calls are rejected while pending ones use `limit` bytes or more.
    """

    def __init__(self, limit: int = Limits().coordinator_bytes) -> None:
        self._loop = asyncio.get_running_loop()
        self._limit = limit
        self._last_number = 0
        # Writes have their own queue, because a leader with a full log still accepts other calls.
        self._writes: deque[QueuedCall] = deque()
        self._others: deque[QueuedCall] = deque()
        self._open: dict[int, QueuedCall] = {}
        self.full = False  # whether the leader is known to have rejected the latest entries
        self._full_until = 0.0
        self.pause_reason = ""
        """Why writes are being withheld from the leader, or "" if they are not."""
        self._room = 0  # bytes of entries that still fit in this round
        self._extra_bytes = 0  # how far cheap writes may overdraw `_room`
        self._extra_values = 0  # how many more values those writes may contain
        self.weight = 0  # memory used by client calls, in bytes
        self.refused = 0  # client calls rejected so far
        self.asked_at = self._loop.time()  # when a client last called
        self.settled = 0  # the number of completed calls
        self.answered = dict.fromkeys(_CLIENT_KINDS, 0)  # completed client calls, by kind
        self.write_s: deque[float] = deque(maxlen=MAX_DURATIONS)
        """The latencies of recent writes, in seconds. Readers drain it."""
        self._expired_since: float | None = None  # see `take_waiting_since`
        self._written_at = float("-inf")  # when a write was last answered
        self._stall = (0.0, float("-inf"))  # (stall start, last write expiry during the stall)
        self.on_write_ended: Callable[[float, bool], None] | None = None
        """Called with a write's arrival time, and True if answered or False if expired."""
        self._left = False

    def add(self, kind: str, payload: Any, future: ResultSink) -> None:
        """Queue a call whose result will be set on `future`.

        Raises `Overloaded` if the queue is full, and `ActorUnavailableError` after `leave`.
        """
        now = self._loop.time()
        is_client_call = kind in _CLIENT_KINDS
        if is_client_call:
            if self._left:
                raise _restarting_error()
            self.asked_at = now
            if self.weight >= self._limit:
                self.refused += 1
                raise Overloaded(
                    f"the coordinator's queue is full: {self.weight} of {self._limit} bytes"
                )
        self._last_number += 1
        weight = CALL_BYTES + len(payload) if is_client_call else 0
        self.weight += weight
        call = QueuedCall(self._last_number, kind, payload, future, now, weight, reply_version())
        (self._writes if kind == messages.WRITE else self._others).append(call)

    @property
    def waits(self) -> bool:
        """Whether any calls are ready to be sent to the leader."""
        writes = self._writes and not self.pause_reason and self._loop.time() >= self._full_until
        return bool(writes or self._others)

    @property
    def calls(self) -> int:
        """The number of pending calls."""
        return len(self._writes) + len(self._others) + len(self._open)

    @property
    def clients_wait(self) -> bool:
        """Whether any client calls are in flight at the leader."""
        return any(call.kind in _CLIENT_KINDS for call in self._open.values())

    @property
    def has_writes(self) -> bool:
        """Whether any write is pending."""
        return bool(self._writes) or any(c.kind == messages.WRITE for c in self._open.values())

    def take(
        self, leader: str, version: int = BASELINE_VERSION, capacity_bytes: int = 0
    ) -> bytes | None:
        """Take the queued calls for this round of `leader`, or return None if there are none.

        The calls are sealed with the given message `version`. `capacity_bytes` is the largest pulse
        that the network allows.
        """
        now = self._loop.time()
        calls: list[RelayedCall] = []
        self._room = 1 if self.full else BYTES_PER_ROUND
        self._extra_bytes = min(capacity_bytes, PULSE_BYTES) - BYTES_PER_ROUND
        # A leader with a backlog gets nothing extra.
        self._extra_values = 0 if self.full or self._open else EXTRA_VALUES_PER_ROUND
        while len(calls) < CALLS_PER_ROUND and (call := self._next(now)) is not None:
            if call.future.done():
                self.weight -= call.weight
                continue
            call.given_to, call.given_at, call.note = leader, now, ""
            self._open[call.number] = call
            calls.append(RelayedCall(call.number, call.kind, call.payload, call.version))
        return seal(calls, False, version) if calls else None

    def _next(self, now: float) -> QueuedCall | None:
        """Remove and return the oldest call that can be sent now."""
        writes, others = self._writes, self._others
        may_write = writes and not self.pause_reason and now >= self._full_until
        if others and not (may_write and writes[0].number < others[0].number):
            return others.popleft()
        if not may_write:
            return None
        if self._room <= 0:
            self._charge_extra(writes[0])
            if self._extra_values <= 0:
                return others.popleft() if others else None
        self._room -= writes[0].weight
        return writes.popleft()

    def _charge_extra(self, write: QueuedCall) -> None:
        """Deduct a write from `_extra_values`, or zero it if the write does not fit the round."""
        if write.weight > self._room + self._extra_bytes:
            self._extra_values = 0
        elif self._extra_values > 0:
            self._extra_values -= count_values(write.payload, self._extra_values)

    def resend(self, age_s: float = 0.0) -> None:
        """Requeue all in-flight calls ahead of newer ones.

        With `age_s`, requeues only the calls that the leader has held that long without giving a
        reason for the delay.
        """
        older_than = self._loop.time() - age_s
        given = [call for call in self._open.values() if call.given_at <= older_than]
        self._requeue([call for call in given if not (age_s and call.note)])

    def _requeue(self, calls: Iterable[QueuedCall]) -> None:
        """Put these calls back into the queues, in order."""
        for call in calls:
            del self._open[call.number]
            (self._writes if call.kind == messages.WRITE else self._others).append(call)
        self._writes = deque(sorted(self._writes, key=attrgetter("number")))
        self._others = deque(sorted(self._others, key=attrgetter("number")))

    def take_results(self, results: Iterable[CallResult], leader: str) -> bool:
        """Process results from `leader`. Returns False if it reports that it no longer leads."""
        leads = True
        full: list[QueuedCall] = []
        for number, status, value in results:
            call = self._open.get(number)
            if call is None:
                continue
            if status == messages.WAITS:
                call.note = str(value)
            elif status == messages.RETRY:
                leads = leads and call.given_to != leader
            elif status == messages.FULL:
                call.note = str(value)
                full.append(call)
            else:
                self.full = self.full and call.kind != messages.WRITE
                self._finish(call, status, value)
        if full:
            self.full, self._full_until = True, self._loop.time() + FULL_RETRY_DELAY_S
            self._requeue(full)
        return leads

    def _finish(self, call: QueuedCall, status: str, value: bytes | str | NotAdmitted) -> None:
        del self._open[call.number]
        self.weight -= call.weight
        self.settled += 1
        if call.kind in self.answered:
            self.answered[call.kind] += 1
            if call.kind == messages.WRITE:
                self._written_at = self._loop.time()
                self.write_s.append(self._written_at - call.asked_at)
                if self.on_write_ended is not None:
                    self.on_write_ended(call.asked_at, True)
        if call.future.done():
            return
        if isinstance(value, NotAdmitted):
            call.future.set_exception(value)
        elif status == messages.REFUSED:
            # Only this package's errors keep their type when they reach a client.
            refusal = Malformed if call.kind == messages.READ else ValueError
            call.future.set_exception(refusal(value))
        else:
            call.future.set_result(value)

    def expire(self, age_s: float, why: Exception | None = None) -> None:
        """Fail client calls that are older than `age_s` seconds with the error `why`.

        Clients that are still waiting retry.
        """
        now = self._loop.time()
        stalled_since = now - self.stalled_s
        for call in [*self._writes, *self._others, *self._open.values()]:
            is_being_answered = why is None and call.note == messages.ANSWER_PENDING
            limit_s = age_s + (messages.PENDING_ANSWER_TIMEOUT_S if is_being_answered else 0.0)
            late = call.kind in _CLIENT_KINDS and now - call.asked_at > limit_s
            if late and not call.future.done():
                call.future.set_exception(why or TimedOut("the leader did not respond"))
                if call.kind == messages.WRITE:
                    self._stall = stalled_since, now
                    self._expired_since = min(call.asked_at, self._expired_since or now)
                    if self.on_write_ended is not None:
                        self.on_write_ended(call.asked_at, False)
        self._writes = deque(call for call in self._writes if self._is_needed(call))
        self._others = deque(call for call in self._others if self._is_needed(call))
        self._open = {number: call for number, call in self._open.items() if self._is_needed(call)}

    @property
    def stalled_s(self) -> float:
        """How long writes have been waiting without any being answered.

        The time keeps counting when writes expire and are retried.
        """
        now, calls = self._loop.time(), (*self._writes, *self._open.values())
        since = min((call.asked_at for call in calls if call.kind == messages.WRITE), default=now)
        began, expired_at = self._stall
        if self._written_at < expired_at and since - expired_at < REPEAT_WITHIN_S:
            since = began
        return now - max(since, self._written_at)

    def take_waiting_since(self) -> float | None:
        """Return the arrival time of the oldest pending write, or None if there is none.

        Writes that expired since the last call to this method also count.
        """
        calls = (*self._writes, *self._open.values())
        times = [call.asked_at for call in calls if call.kind == messages.WRITE]
        if self._expired_since is not None:
            times.append(self._expired_since)
        self._expired_since = None
        return min(times, default=None)

    def leave(self) -> None:
        """Fail all current and future client calls, because this process is about to exit."""
        self._left = True
        self.expire(0.0, _restarting_error())

    def _is_needed(self, call: QueuedCall) -> bool:
        """Return whether the call still needs a result. If not, release its weight."""
        if call.future.done():
            self.weight -= call.weight
            return False
        return True

    def notes(self) -> list[str]:
        """Return the leader's reasons for delaying calls."""
        calls = (*self._writes, *self._others, *self._open.values())
        notes = self.pause_reason, *(call.note for call in calls)
        return list(dict.fromkeys(filter(None, notes)))


def _restarting_error() -> ActorUnavailableError:
    """Return the error that makes clients switch relays and retry."""
    return ActorUnavailableError(RELAY_RESTARTING, None)


def count_values(body: bytes, limit: int) -> int:
    """Count the values in a log entry, at any depth. A simple call consists of about five.

    The count estimates the work of applying a write, to decide whether it fits into a large pulse.
    Size is a poor estimate: one 100 KB value is applied much faster than 100 KB of increments. So
    is the number of top-level calls, because a transaction or a host's commit contains many others.

    Stops as soon as the count exceeds `limit`. A malformed entry always exceeds it.
    """
    try:
        values = [loads(body)]
    except Malformed, MemoryError:
        return limit + 1
    for value in values:
        if isinstance(value, dict):
            values += value.items()
        elif isinstance(value, (list, tuple, set, frozenset)):
            values += value
        if len(values) > limit:
            break
    return len(values)
