"""Tracks a client's calls to the leader.

This covers the session, pending operations and queries, and when to resend them. The module does no
I/O and has no clock of its own. `Client` makes the calls on Ray, and the simulator makes them in
simulated time.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.client.session import (
    BATCH,
    BATCH_BYTES,
    DISTANT_WINDOW,
    PIPELINE_AT,
    ClientSession,
    WriteBatch,
    deliver_all,
)
from paxos_ray.core.patience import STRETCH_BYTES, Patience
from paxos_ray.core.position import Position
from paxos_ray.machines.errors import OperationFailed
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replica.long_queries import may_be_long
from paxos_ray.machines.replies import GAP, decode_replies
from paxos_ray.retry import Backoff
from paxos_ray.wire import calls
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import OutcomeUnknown
from paxos_ray.wire.messages import PENDING_ANSWER_TIMEOUT_S, ClientAnswer, SessionOpened

OPEN: Final = calls.open.name
WRITE: Final = calls.write.name
READ: Final = calls.read.name

KEEPALIVES = 4
"""How many keepalives an idle client sends per session lifetime."""

TRUSTED_FRACTION = 0.75
"""For how much of its lifetime a session counts as open after it was last renewed."""

CALL_TIMEOUT_S = 20.0
"""How long to wait for a response before retrying a call with twice the timeout.

The coordinator usually gives up sooner.
"""

READ_TIMEOUT_S = CALL_TIMEOUT_S + PENDING_ANSWER_TIMEOUT_S
"""Replaces `CALL_TIMEOUT_S` for reads, whose results may be slow to compute."""

TRANSFER_S = 1.0
"""The extra time that a call is allowed for every `STRETCH_BYTES` of its size."""

RETRY_DELAY_S = 0.02
MAX_RETRY_DELAY_S = 0.5
"""The backoff range after a failed call."""

CONGESTED_ROUND_TRIPS = 4
"""How many round trips a call can be pending before it indicates congestion.

The leader takes a limited number of batches per round, so a large number of small batches would
queue up at the relay. Under congestion, a distant client keeps fewer calls in flight, which makes
its batches larger.
"""

LARGE_BYTES = 16 << 10
"""Operations of this size gain nothing from batching."""

PendingOperation = tuple[Operation, Response[Any]]
"""An operation or query, and its caller's response."""


class Inquiry(NamedTuple):
    """Sealed queries for the leader, with callbacks for the outcome. Never retried."""

    queries: bytes
    done: Callable[[ClientAnswer], None]
    failed: Callable[[Exception], None]


@dataclass(slots=True, eq=False)
class LeaderCall:
    """A call to the coordinator that opens a session, writes a batch or reads.

    Times are in seconds, on the clock used by the caller of `LeaderCalls`.
    """

    method: str
    began: float = 0.0
    limit_s: float = CALL_TIMEOUT_S
    session: ClientSession | None = None
    batch: WriteBatch | None = None
    queries: Sequence[PendingOperation] = ()
    inquiry: Inquiry | None = None
    queue: _QueryQueue | None = None  # the queue that the queries came from
    wall_time: float | None = None  # when a write was sent, unless it checks a doubted session

    @property
    def transfer_s(self) -> float:
        """The time allowed for transferring the call's data, in addition to any timeout."""
        return 0.0 if self.batch is None else TRANSFER_S * (self.batch.weight // STRETCH_BYTES)

    @property
    def responses(self) -> list[Response[Any]]:
        """The responses of the call's operations or queries."""
        return self.batch.responses if self.batch else [response for _, response in self.queries]

    @property
    def arguments(self) -> tuple[bytes, ...]:
        """The arguments to pass to the coordinator's method."""
        if self.session is not None and self.batch is not None:
            return (self.session.encode(self.batch),)
        if self.inquiry is not None:
            return (self.inquiry.queries,)
        return (seal([query for query, _ in self.queries]),) if self.queries else ()


def total_transfer_s(calls: Iterable[LeaderCall]) -> float:
    """Return the time allowed for transferring these calls over a single connection."""
    weights = [call.batch.weight for call in calls if call.batch is not None]
    largest = max(weights, default=0)
    return TRANSFER_S * (largest // STRETCH_BYTES + (sum(weights) - largest) / STRETCH_BYTES)


@dataclass(slots=True)
class _QueryQueue:
    """A queue of queries that are sent in batches.

    Potentially slow queries are sent individually so that they do not delay others.
    """

    batch_size: int
    waiting: deque[PendingOperation] = field(default_factory=deque)
    in_flight: int = 0  # calls in progress


class LeaderCalls:
    """All of one client's calls to the leader.

    `leave` is called with the total weight and the number of completed calls, before their callers
    are woken. For `pipeline_at`, see `ClientSession`. Without a `wall_clock`, no session is ever
    doubted.
    """

    def __init__(
        self,
        leave: Callable[[int, int], None] = lambda weight, calls: None,
        pipeline_at: int = PIPELINE_AT,
        wall_clock: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self.session: ClientSession | None = None
        """The current session, or None before the first write and after a session ends."""
        self.waiting: deque[PendingOperation] = deque()
        """Operations that have not been sent yet. Any thread may append."""
        self.inquiries: deque[Inquiry] = deque()
        """Inquiries that have not been sent yet. Any thread may append."""
        self.open: dict[LeaderCall, None] = {}
        """The calls in progress."""
        self.not_before = 0.0
        """When the next call may be made."""
        self.is_distant = False
        """Whether to send operations and short queries without waiting for earlier responses."""
        self.aligns_keepalives = False
        """Whether to send keepalives early, so that a process's clients share one disk write."""
        self.round_trip_s = inf
        """The network round-trip time to a distant relay."""
        self.stages_large = False
        """Whether an operation that fills a batch waits until its response is `staged`."""
        self.staged: Response[Any] | None = None
        self.renewals: set[Response[Any]] = set()
        """Waiting operations that must not share a response, which may be large, with others."""
        self._window = 2 * DISTANT_WINDOW  # reads and writes in flight: see `_adapt_window`
        self._adapted_at = 0.0
        self._paused_at = 0.0  # when the last backoff started
        self._short, self._long = _QueryQueue(BATCH), _QueryQueue(1)
        self._opening = False
        self._keepalive_s = 0.0
        self._keepalive_at = 0.0
        self._backoff = Backoff(RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        self._patience = Patience(CALL_TIMEOUT_S)
        self._leave = leave
        self._pipeline_at = pipeline_at
        self._wall_clock = wall_clock

    def read(self, query: Operation, response: Response[Any]) -> None:
        """Queue a query."""
        self._queue_for(query).waiting.append((query, response))

    def next(self, now: float) -> LeaderCall | None:
        """Return the next call to make, or None if none is ready at time `now`."""
        if now < self.not_before:
            return None
        if self.is_distant and now - self._adapted_at >= self.round_trip_s:
            self._adapt_window(now)
        call = self._next(now)
        if call is not None:
            call.began = now
            self.open[call] = None
        return call

    def _next(self, now: float) -> LeaderCall | None:
        session = self.session
        overlaps = self.is_distant and len(self.open) < self._window
        is_large = (
            self.is_distant and bool(self.waiting) and self.waiting[0][1].weight >= LARGE_BYTES
        )
        wall_time = self._wall_clock()
        is_doubted = session and wall_time > session.trusted_until and not session.may_hold
        is_unstaged = self.stages_large and self.waiting and self._is_unstaged(self.waiting[0][1])
        must_wait = is_doubted or is_unstaged
        if session is None:
            if self.waiting and not self._opening:
                self._opening = True
                return LeaderCall(OPEN)
        elif batch := (
            session.repeat()
            or (
                None
                if must_wait
                else session.new(self.waiting, overlaps or is_large, self.renewals)
            )
            or self._keepalive(inf if is_doubted else now)
        ):
            session.in_flight += 1
            self._keepalive_at = now + self._keepalive_s
            if self.aligns_keepalives:
                self._keepalive_at -= self._keepalive_at % (self._keepalive_s / 2)
            sent_at = None if is_doubted else wall_time
            return LeaderCall(WRITE, session=session, batch=batch, wall_time=sent_at)
        if self.inquiries:
            return LeaderCall(READ, limit_s=READ_TIMEOUT_S, inquiry=self.inquiries.popleft())
        for queue in (self._short, self._long):
            if queue.waiting and (not queue.in_flight or (overlaps and self._may_overlap(queue))):
                queue.in_flight += 1
                taken = [
                    queue.waiting.popleft()
                    for _ in range(min(len(queue.waiting), queue.batch_size))
                ]
                return LeaderCall(READ, limit_s=READ_TIMEOUT_S, queries=taken, queue=queue)
        return None

    def _is_unstaged(self, response: Response[Any]) -> bool:
        return response.weight > BATCH_BYTES and response is not self.staged

    def overtake(self, now: float, index: int | None = None) -> LeaderCall | None:
        """Return a call that does not wait for earlier ones, or None if there can be none now.

        It contains the operation at `index` in `waiting`, or else is a keepalive that is due.
        """
        session = self.session
        if session is None or session.must_repeat or (index is None and now < self._keepalive_at):
            return None
        if index is None:
            batch = session.keepalive()
        else:
            batch = session.single(*self.waiting[index])
            del self.waiting[index]
        session.in_flight += 1
        self._keepalive_at = now + self._keepalive_s
        call = LeaderCall(WRITE, now, session=session, batch=batch, wall_time=self._wall_clock())
        self.open[call] = None
        return call

    def _adapt_window(self, now: float) -> None:
        """Halve the window under congestion. Otherwise, grow it by one call per round trip."""
        if self._is_congested(now):
            self._window = max(1, min(self._window, len(self.open)) // 2)
        else:
            round_trips = round((now - self._adapted_at) / self.round_trip_s)
            self._window = min(self._window + round_trips, 2 * DISTANT_WINDOW)
        self._adapted_at = now

    def _is_congested(self, now: float) -> bool:
        for call in self.open:  # oldest first
            if call.batch is not None or call.queue is self._short:
                return now - call.began > CONGESTED_ROUND_TRIPS * self.round_trip_s
        return False

    def _may_overlap(self, queue: _QueryQueue) -> bool:
        """Return whether to send another read while some are in flight.

        The leader answers all of a round's reads in one turn, so their total size is limited.
        """
        if queue is self._long or queue.in_flight >= DISTANT_WINDOW:
            return False
        return sum(len(call.queries) for call in self.open) < BATCH

    def _keepalive(self, now: float) -> WriteBatch | None:
        session = self.session
        if session is None or session.in_flight or session.unanswered:
            return None
        return session.keepalive() if now >= self._keepalive_at else None

    def wakeup(self, now: float) -> float | None:
        """Return when `next` may have another call, or None if an event must happen first."""
        if now < self.not_before:
            return self.not_before
        session = self.session
        if session is None or session.in_flight or session.unanswered:
            return None
        return self._keepalive_at

    # -- responses ----------------------------------------------------------------------------

    def opened(self, call: LeaderCall, name: Position, lifetime_ms: int) -> None:
        """Record that a session was opened."""
        self._succeeded(call)
        self._opening = False
        self._keepalive_s = lifetime_ms / 1000 / KEEPALIVES
        self._keepalive_at = call.began + self._keepalive_s
        self.session = ClientSession(name, self._pipeline_at)
        self.session.lifetime_s = lifetime_ms / 1000
        self.session.trusted_until = self._wall_clock() + TRUSTED_FRACTION * lifetime_ms / 1000

    def answered(self, call: LeaderCall, answer: ClientAnswer) -> None:
        """Handle the response to a write or a read.

        Raises `Malformed`, or `ValueError` if the number of replies is wrong. In either case, no
        state has changed and the call counts as failed.
        """
        if call.inquiry is not None:
            call.inquiry.done(answer)
            self._succeeded(call)
            return
        replies = decode_replies(answer.replies)
        if call.queue is not None:
            read = list(zip(call.responses, replies, strict=True))
            self._succeeded(call)
            call.queue.in_flight -= 1
            self._leave(sum(response.weight for response, _ in read), len(read))
            deliver_all(read)
            return
        session, batch = call.session, call.batch
        assert session is not None and batch is not None
        answered = session.answer(batch, replies) if session is self.session else []
        self._succeeded(call)
        session.in_flight -= 1
        if answered is None:
            self.session = None
            self.waiting.extendleft(reversed(session.take_repeatable()))
            what = "the session has ended; the operation was applied once or not at all"
            session.end(OutcomeUnknown(what))
        elif call.began > session.renewed_at:
            session.renewed_at = call.began
        # A check counts from its response, or else a slow island would never get another write.
        trusted_from = call.wall_time or self._wall_clock()
        session.trusted_until = trusted_from + TRUSTED_FRACTION * session.lifetime_s
        self._leave(*session.dropped())
        deliver_all(answered or ())  # done last, because waiting callers resume immediately

    def _succeeded(self, call: LeaderCall) -> None:
        del self.open[call]
        self._backoff.reset()

    def failed(self, call: LeaderCall, error: Exception, now: float, pauses: bool = True) -> None:
        """Queue a failed call for a retry, with a backoff if `pauses` is true.

        Inquiries fail with `error` instead.
        """
        del self.open[call]
        if pauses and self.is_new_failure(call):
            self._paused_at = now
            self.not_before = now + self._backoff.next_s()
        if call.method == OPEN:
            self._opening = False
        elif call.inquiry is not None:
            call.inquiry.failed(error)
        elif call.session is not None:
            call.session.in_flight -= 1
            call.session.must_repeat = True
        elif call.queue is not None:
            call.queue.waiting.extendleft(reversed(call.queries))
            call.queue.in_flight -= 1

    def is_new_failure(self, call: LeaderCall) -> bool:
        """Return whether this call's failure counts as another failed attempt.

        One fault fails all the calls in flight to a distant relay, and must not increase the
        backoff for each of them.
        """
        return not self.is_distant or call.began >= self._paused_at

    def refused(self, call: LeaderCall, error: Exception) -> None:
        """Handle a call whose queries the leader cannot answer.

        If there are several, they are resent individually so that only the offending query fails.
        """
        assert call.queue is not None
        del self.open[call]
        call.queue.in_flight -= 1
        if len(call.queries) > 1:
            self._long.waiting.extend(call.queries)
        else:
            (response,) = call.responses
            self._leave(response.weight, 1)
            response.set_error(OperationFailed(f"the query cannot be answered: {error}"))

    def repetition_of(
        self, late: LeaderCall, answer: ClientAnswer | SessionOpened, now: float
    ) -> LeaderCall | None:
        """Find the in-flight call that can use the response to the abandoned call `late`.

        The two calls must have exactly the same operations or queries, because the response could
        be stale for a newer query.
        """
        if isinstance(answer, SessionOpened):
            if now - late.began >= answer.lifetime_ms / 1000 / KEEPALIVES:
                return None  # the session could expire before its first use
        elif not late.responses or decode_replies(answer.replies)[-1].status is GAP:
            return None  # the gap may have been closed since
        alike = (c for c in self.open if c.method == late.method and c.session is late.session)
        return next((call for call in alike if call.responses == late.responses), None)

    def overdue(self, now: float) -> list[LeaderCall]:
        """Return the in-flight calls that have timed out. Their retries get a longer timeout."""
        stretch = self._patience.stretch
        overdue = [c for c in self.open if now - c.began >= c.limit_s * stretch + c.transfer_s]
        if overdue:
            self._patience.failed(now)
        elif not self._backoff.failures:
            self._patience.succeeded(0.0, now)
        return overdue

    # -- shutdown -----------------------------------------------------------------------------

    def leave_session(self) -> ClientSession | None:
        """Abandon the current session so that later writes open a new one.

        Returns the abandoned session, or None if there is no session or it is in use.
        """
        session = self.session
        if session is None or session.in_flight or self.writing:
            return None
        self.session = None
        session.end_grants(None)
        return session

    def end(self, error: Exception) -> None:
        """Fail all calls with this error."""
        calls, self.open = self.open, {}
        for call in calls:
            for _, response in call.queries:
                response.set_error(error)
            if call.inquiry is not None:
                call.inquiry.failed(error)
        while self.inquiries:
            self.inquiries.popleft().failed(error)
        if self.session is not None:
            self.session.end(error)
            self.session = None
        for queue in (self.waiting, self._short.waiting, self._long.waiting):
            while queue:  # other threads may append concurrently
                queue.popleft()[1].set_error(error)

    @property
    def has_waiting(self) -> bool:
        """Whether another call may be waiting to be sent."""
        return bool(
            self.waiting
            or self.inquiries
            or self._short.waiting
            or self._long.waiting
            or (self.session is not None and self.session.must_repeat)
        )

    @property
    def writing(self) -> bool:
        """Whether any operation is pending."""
        session = self.session
        return bool(self.waiting) or (session is not None and bool(session.unanswered))

    def unanswered(self) -> Iterator[Response[Any]]:
        """Yield the responses of all in-flight and queued calls."""
        for call in self.open:
            for _, response in call.queries:
                yield response
        yield from self.unanswered_writes()
        for queue in (self._short.waiting, self._long.waiting):
            for _, response in tuple(queue):
                yield response

    def unanswered_writes(self) -> Iterator[Response[Any]]:
        """Yield the responses of all in-flight and queued operations."""
        if self.session is not None:
            for batch in self.session.unanswered:
                if not batch.answered:
                    yield from batch.responses
        for _, response in tuple(self.waiting):
            yield response

    def _queue_for(self, query: Operation) -> _QueryQueue:
        return self._long if may_be_long(query) else self._short
