"""Serves session and eventual reads from any citizen's local state."""

import threading
from collections.abc import Callable

from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.long_answers import LongAnswer
from paxos_ray.machines.replies import Reply
from paxos_ray.serving.leader_reads import ReplicaAccess, answer_queries, encode_answers
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import QueryAnswer, QueryRequest, roster_of

QUERY_GROUP = "looks"
"""A separate Ray concurrency group for local reads, so pulses do not queue behind them."""

QUERY_THREADS = 4
"""The number of threads in `QUERY_GROUP`. One of them never waits for the log."""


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
