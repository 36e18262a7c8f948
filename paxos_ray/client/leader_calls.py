"""What a client knows of its calls to the leader: the session, the unanswered operations and
queries, and when to send them again.

It does no input or output, and reads no clock. `Client` moves its calls on Ray, and the simulator
in simulated time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.client.session import BATCH, ENOUGH, ClientSession, WriteBatch, tell
from paxos_ray.core.position import Position
from paxos_ray.machines import Operation, decode_replies
from paxos_ray.machines.replica.long_queries import may_be_long
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import OutcomeUnknown
from paxos_ray.wire.messages import PENDING_ANSWER_TIMEOUT_S, ClientAnswer

OPEN: Final = "open"
WRITE: Final = "write"
READ: Final = "read"

KEEPALIVES = 4
"""How many keep-alives an idle client sends in the lifetime of a session."""

CALL_LIMIT_S = 20.0
"""After this time without an answer, a call is made again. A coordinator gives up earlier."""

READ_LIMIT_S = CALL_LIMIT_S + PENDING_ANSWER_TIMEOUT_S
"""The same for a read, as its answer may take long to make."""

RETRY_S = 0.02
RETRY_MOST_S = 0.5
"""The pause after a failure, in seconds. It doubles with each further one, up to this."""

Asked = tuple[Operation, Response[Any]]
"""An operation or query, and the response for whoever made it."""


class Inquiry(NamedTuple):
    """Sealed queries for the leader, whose answer or failure is passed on. It is not repeated."""

    queries: bytes
    done: Callable[[ClientAnswer], None]
    failed: Callable[[Exception], None]


@dataclass(slots=True, eq=False)
class LeaderCall:
    """A call of a method of the coordinator: to open a session, to write a batch, or to read.

    Times are in seconds, of the clock of the caller of `LeaderCalls`."""

    method: str
    began: float = 0.0
    limit_s: float = CALL_LIMIT_S
    session: ClientSession | None = None
    batch: WriteBatch | None = None
    queries: Sequence[Asked] = ()
    inquiry: Inquiry | None = None

    @property
    def arguments(self) -> tuple[bytes, ...]:
        """The arguments of the method."""
        if self.session is not None and self.batch is not None:
            return (self.session.encode(self.batch),)
        if self.inquiry is not None:
            return (self.inquiry.queries,)
        return (seal([query for query, _ in self.queries]),) if self.queries else ()


@dataclass(slots=True)
class _Queries:
    """The queries that are sent together. Those that may take long are sent one by one, so that
    they delay no others."""

    most: int
    waiting: deque[Asked] = field(default_factory=deque)
    asking: bool = False  # whether a call with them is in progress


class LeaderCalls:
    """All calls of one client to the leader. `leave` is told the total weight and the number of
    those that were answered, before their callers are. For `pipeline_at` see `ClientSession`."""

    def __init__(
        self,
        leave: Callable[[int, int], None] = lambda weight, calls: None,
        pipeline_at: int = ENOUGH,
    ) -> None:
        self.session: ClientSession | None = None
        """The present session; None before the first write, and after a session has ended."""
        self.waiting: deque[Asked] = deque()
        """Operations that were not sent yet. Any thread may append."""
        self.inquiries: deque[Inquiry] = deque()
        """The same."""
        self.open: dict[LeaderCall, None] = {}
        """The calls in progress."""
        self.not_before = 0.0
        """When the next call may be made."""
        self._short, self._long = _Queries(BATCH), _Queries(1)
        self._opening = False
        self._keepalive_s = 0.0
        self._used_at = 0.0
        self._failures = 0
        self._leave = leave
        self._pipeline_at = pipeline_at

    def read(self, query: Operation, response: Response[Any]) -> None:
        """Have a query answered."""
        self._kind_of(query).waiting.append((query, response))

    def next(self, now: float) -> LeaderCall | None:
        """The next call to make. None if there is none at the time `now`."""
        if now < self.not_before:
            return None
        call = self._next(now)
        if call is not None:
            call.began = now
            self.open[call] = None
        return call

    def _next(self, now: float) -> LeaderCall | None:
        session = self.session
        if session is None:
            if self.waiting and not self._opening:
                self._opening = True
                return LeaderCall(OPEN)
        elif batch := (session.repeat() or session.new(self.waiting) or self._keepalive(now)):
            session.under_way += 1
            self._used_at = now
            return LeaderCall(WRITE, session=session, batch=batch)
        if self.inquiries:
            return LeaderCall(READ, limit_s=READ_LIMIT_S, inquiry=self.inquiries.popleft())
        for kind in (self._short, self._long):
            if kind.waiting and not kind.asking:
                kind.asking = True
                taken = [kind.waiting.popleft() for _ in range(min(len(kind.waiting), kind.most))]
                return LeaderCall(READ, limit_s=READ_LIMIT_S, queries=taken)
        return None

    def _keepalive(self, now: float) -> WriteBatch | None:
        session = self.session
        if session is None or session.under_way or session.unanswered:
            return None
        return session.keepalive() if now - self._used_at >= self._keepalive_s else None

    def wakeup(self, now: float) -> float | None:
        """When `next` may have another call, if nothing happens before; None: not without that."""
        if now < self.not_before:
            return self.not_before
        session = self.session
        if session is None or session.under_way or session.unanswered:
            return None
        return self._used_at + self._keepalive_s

    # -- answers ------------------------------------------------------------------------------

    def opened(self, call: LeaderCall, name: Position, lifetime_ms: int) -> None:
        """A session was opened."""
        self._succeeded(call)
        self._opening = False
        self._keepalive_s = lifetime_ms / 1000 / KEEPALIVES
        self._used_at = call.began
        self.session = ClientSession(name, self._pipeline_at)

    def answered(self, call: LeaderCall, answer: ClientAnswer) -> None:
        """A write or a read was answered. Raises `Malformed`, and `ValueError` if the number of
        replies is wrong; then nothing has changed, and the call has failed."""
        if call.inquiry is not None:
            call.inquiry.done(answer)
            self._succeeded(call)
            return
        replies = decode_replies(answer.replies)
        if call.session is None:
            read = list(zip([response for _, response in call.queries], replies, strict=True))
            self._succeeded(call)
            self._kind_of(call.queries[0][0]).asking = False
            self._leave(sum(response.weight for response, _ in read), len(read))
            tell(read)
            return
        session, batch = call.session, call.batch
        assert batch is not None
        told = session.answer(batch, replies) if session is self.session else []
        self._succeeded(call)
        session.under_way -= 1
        if told is None:
            self.session = None
            what = "the session has ended; the operation was applied once or not at all"
            session.end(OutcomeUnknown(what))
        self._leave(*session.dropped())
        tell(told or ())  # last, as whoever waits goes on at once

    def _succeeded(self, call: LeaderCall) -> None:
        del self.open[call]
        self._failures = 0

    def failed(self, call: LeaderCall, error: Exception, now: float, pauses: bool = True) -> None:
        """A call has no answer: it is made again, after a pause if it `pauses`. Inquiries fail with
        `error`."""
        del self.open[call]
        if pauses:
            self.not_before = now + min(RETRY_S * 2**self._failures, RETRY_MOST_S)
            self._failures += 1
        if call.method == OPEN:
            self._opening = False
        elif call.inquiry is not None:
            call.inquiry.failed(error)
        elif call.session is not None:
            call.session.under_way -= 1
            call.session.again = True
        else:
            kind = self._kind_of(call.queries[0][0])
            kind.waiting.extendleft(reversed(call.queries))
            kind.asking = False

    def late(self, now: float) -> list[LeaderCall]:
        """The calls in progress whose time is up."""
        return [call for call in self.open if now - call.began >= call.limit_s]

    # -- the end ------------------------------------------------------------------------------

    def leave_session(self) -> ClientSession | None:
        """Use another session from now on. Returns the present one; None if there is none, or it
        is in use."""
        session = self.session
        if session is None or session.under_way or self.writing:
            return None
        self.session = None
        return session

    def end(self, error: Exception) -> None:
        """Let all calls fail with this error."""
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
            while queue:  # other threads may append meanwhile
                queue.popleft()[1].set_error(error)

    @property
    def waits(self) -> bool:
        """Whether there may be another call to make."""
        return bool(
            self.waiting
            or self.inquiries
            or self._short.waiting
            or self._long.waiting
            or (self.session is not None and self.session.again)
        )

    @property
    def writing(self) -> bool:
        """Whether an operation is unanswered."""
        session = self.session
        return bool(self.waiting) or (session is not None and bool(session.unanswered))

    def unanswered(self) -> Iterator[Response[Any]]:
        """The responses of all calls in progress, and of all that wait."""
        for call in self.open:
            for _, response in call.queries:
                yield response
        if self.session is not None:
            for batch in self.session.unanswered:
                if not batch.answered:
                    yield from batch.responses
        for queue in (self.waiting, self._short.waiting, self._long.waiting):
            for _, response in tuple(queue):
                yield response

    def _kind_of(self, query: Operation) -> _Queries:
        return self._long if may_be_long(query) else self._short
