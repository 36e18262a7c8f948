"""Serves reads: linearizable ones on the leader, and session and eventual ones on any citizen.

The leader serves a linearizable read once a majority has confirmed its leadership. It does so
inline if that takes at most `TIME_SLICE_S`, and in a background thread otherwise.
The thread holds the citizen's lock for only `TIME_SLICE_S` at a time and encodes the replies
without it. The replies are delivered on the citizen's next turn. Each query sees a state at least
as recent as the confirmation, so all reads are linearizable.
"""

import threading
import time
from collections.abc import Callable, Iterable, MutableMapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from paxos_ray.client.daemon_threads import DaemonThreads
from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.results import without_digests
from paxos_ray.machines.level import FIRST
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replica.long_answers import LongAnswer, answer_query, limit_size
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import Reply, encode_replies, write_replies
from paxos_ray.machines.values.limits import heft_of
from paxos_ray.serving.pauses import with_pauses
from paxos_ray.system.logs import log
from paxos_ray.wire import messages
from paxos_ray.wire.codec import PickleSink, is_long, reply_version, seal, unseal
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import (
    CallResult,
    ClientAnswer,
    QueryAnswer,
    QueryRequest,
    RelayedCall,
    roster_of,
)

TIME_SLICE_S = 0.02
"""Seconds for which queries may block a citizen's other work. The last query may overrun."""

PAUSE_RATIO = 0.5
"""The length of pauses while encoding replies, as a fraction of the time spent working."""

BACKGROUND_BYTES = 1 << 20
"""Replies above this size in bytes (see `heft_of`) take milliseconds to encode."""

_PAUSE_S = 0.005  # between the steps of a read with many queries

QUERY_GROUP = "looks"
"""A separate Ray concurrency group for local reads, so pulses do not queue behind them."""

QUERY_THREADS = 4
"""The number of threads in `QUERY_GROUP`. One of them never waits for the log."""


@dataclass(slots=True)
class ReadJob:
    """A multi-query read. `answers` holds the replies so far, from states up to `position`."""

    owner: str
    number: int
    queries: Sequence[Operation]
    asked_at: float
    version: int  # the message version for the response
    answers: list[Reply | LongAnswer] = field(default_factory=list)
    position: Position = NOTHING
    level: int = FIRST

    def advance(self, replica: Replica) -> bool:
        """Run more queries for one `TIME_SLICE_S` and return whether all are done.

        The caller must hold the citizen's lock.
        """
        answer_queries(replica, self.queries, self.answers)
        self.position, self.level = replica.applied, replica.level
        return len(self.answers) == len(self.queries)


class ReplicaAccess(NamedTuple):
    """Access to a citizen's application state for serving reads.

    Attributes:
        lock: The citizen's lock.
        replica: Returns the state.
        stateful: Returns whether the state is complete.
        most: The maximum size of a query's reply, in bytes.
    """

    lock: AbstractContextManager[Any]
    replica: Callable[[], Replica]
    stateful: Callable[[], bool]
    most: int


class LeaderReads:
    """Serves linearizable reads on one citizen.

    Results computed in the background are added to `results`, keyed by caller ID.
    """

    def __init__(
        self, state: ReplicaAccess, results: MutableMapping[str, list[CallResult]]
    ) -> None:
        self._state = state
        self._results = results
        self._background = DaemonThreads(1, "answers")
        self.answered = 0  # the number of queries so far

    def read(self, call: RelayedCall, owner: str) -> CallResult:
        """Return a read's result, or the status `WAITS` if it continues in the background.

        Invalid reads are rejected. The caller must hold the lock.
        """
        if not self._state.stateful():
            return CallResult(call.number, messages.RETRY, "")
        try:
            job = ReadJob(owner, call.number, unseal(call.payload), time.monotonic(), call.version)
            self.answered += len(job.queries)
            if job.advance(self._state.replica()) and not takes_long(job.answers):
                return self._result(job)
        except Exception as error:  # noqa: BLE001 - an invalid read must not harm others
            return self._refusal(call.number, error)
        try:
            self._background.submit(self._run_job, job)
        except RuntimeError:  # too many threads, or the program is exiting
            while not job.advance(self._state.replica()):
                pass
            return self._result(job)
        return CallResult(call.number, messages.WAITS, messages.ANSWER_PENDING)

    def close(self) -> None:
        """Stop the thread once it has finished its queued reads."""
        self._background.shutdown(wait=False)

    def _result(self, job: ReadJob) -> CallResult:
        answer = ClientAnswer(
            job.position, encode_answers(job.answers, self._state.most), job.level
        )
        return CallResult(
            job.number, messages.DONE, seal(answer, is_long(answer.replies), job.version)
        )

    def _refusal(self, number: int, error: Exception) -> CallResult:
        if isinstance(error, NotAdmitted):
            return CallResult(number, messages.REFUSED, error)
        log.error("a read could not be answered", exc_info=error)
        return CallResult(number, messages.REFUSED, f"{type(error).__name__}: {error}")

    # -- in the background --------------------------------------------------------------------

    def _run_job(self, job: ReadJob) -> None:
        if time.monotonic() - job.asked_at < messages.PENDING_ANSWER_TIMEOUT_S:
            try:
                result = self._complete(job)
            except Exception as error:  # noqa: BLE001 - the caller must get a response
                result = self._refusal(job.number, error)
            with self._state.lock:
                self._results.setdefault(job.owner, []).append(result)

    def _complete(self, job: ReadJob) -> CallResult:
        finished = len(job.answers) == len(job.queries)
        while not finished:
            time.sleep(_PAUSE_S)
            with self._state.lock:
                if not self._state.stateful():
                    return CallResult(job.number, messages.RETRY, "")
                finished = job.advance(self._state.replica())
        return self._result(job)


def answer_queries(
    replica: Replica, queries: Sequence[Operation], answers: list[Reply | LongAnswer]
) -> None:
    """Run the remaining `queries` in order and append their replies to `answers`.

    No new query is started after `TIME_SLICE_S` seconds.
    """
    end = time.monotonic() + TIME_SLICE_S
    with without_digests():
        while len(answers) < len(queries):
            answers.append(answer_query(replica, queries[len(answers)]))
            if time.monotonic() > end:
                break


def takes_long(answers: Iterable[Reply | LongAnswer]) -> bool:
    """Return whether these replies are large enough to be encoded in the background."""
    left = BACKGROUND_BYTES
    for answer in answers:
        if isinstance(answer, LongAnswer):
            return True
        if type(answer.value) is not int:  # most replies are integers
            left -= heft_of(answer.value, left)
            if left < 0:
                return True
    return False


def encode_answers(answers: Iterable[Reply | LongAnswer], max_bytes: int) -> bytes:
    """Encode the replies incrementally so that other threads can run in between.

    A reply larger than `max_bytes` is replaced with a `TooLarge` error.
    """
    replies = [
        with_pauses(answer.encode(max_bytes), PAUSE_RATIO)
        if isinstance(answer, LongAnswer)
        else limit_size(answer, max_bytes)
        for answer in answers
    ]
    if all(type(reply.value) is int for reply in replies):
        return encode_replies(replies)
    sink = PickleSink()
    write_replies(replies, sink)
    return sink.getvalue()


class ReplicaQueries:
    """Serves session and eventual reads on one citizen.

    `government` returns the latest government that the citizen knows of.
    """

    def __init__(self, state: ReplicaAccess, government: Callable[[], Government | None]) -> None:
        self._state = state
        self._government = government
        self._applied = threading.Condition()
        self._waiting = 0
        self.answered = 0  # the number of queries so far

    def applied(self) -> None:
        """Wake queries that are waiting for the log. Call this after applying entries."""
        if self._waiting:
            with self._applied:
                self._applied.notify_all()

    def answer(self, sealed: bytes) -> bytes:
        """Answer a `QueryRequest` with a `QueryAnswer`, both encoded."""
        request = from_fields(QueryRequest, unseal(sealed))
        queries = unseal(request.queries)
        if self._state.replica().applied < request.since:
            self._await_position(request.since, request.wait_s)
        answers: list[Reply | LongAnswer] = []
        with self._state.lock:
            government, replica = self._government(), self._state.replica()
            position = replica.applied if self._state.stateful() else None
            ready = position is not None and position >= request.since
            if ready:
                answer_queries(replica, queries, answers)
                self.answered += len(answers)
        roster = None
        if government is not None and government.number > request.known:
            roster = roster_of(government)
        # Encoding needs no lock, because later state changes do not affect the replies.
        replies = encode_answers(answers, self._state.most) if ready else None
        return seal(tuple(QueryAnswer(position, replies, roster)), version=reply_version())

    def _await_position(self, since: Position, limit_s: float) -> None:
        """Wait up to `limit_s` seconds for the state to reach position `since`."""
        with self._applied:
            if self._waiting >= QUERY_THREADS - 1:
                return
            self._waiting += 1  # before the state is checked, so that no wake-up is missed
            try:
                self._applied.wait_for(lambda: self._state.replica().applied >= since, limit_s)
            finally:
                self._waiting -= 1
