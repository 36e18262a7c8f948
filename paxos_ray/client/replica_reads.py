"""Reads that any citizen can serve. The client sends them directly to citizens, round-robin.

`session` reads use a state that is at least as recent as every response this client has received.
`eventual` reads can use any state, with one exception: if a citizen that lags behind this client
does not know the object, the read is retried as a `session` read.

A call costs the same however many reads it contains, so queued reads are batched into one call to
the next citizen with no call in flight. Reads have no side effects, so if a citizen does not
respond, the client tries another.

The client fetches the list of citizens from the coordinator once, and again only if none remain
available. Otherwise, responses carry the new list whenever the government changes.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.client.event_loop import Waker
from paxos_ray.client.interfaces import ProcessEnded, ProcessLost
from paxos_ray.client.outages import timed_out
from paxos_ray.client.read_batches import (
    BatchCall,
    Consistency,
    Read,
    ReadBatch,
    ReadQueue,
    ReadReplica,
    ReadReplicas,
    is_unknown,
)
from paxos_ray.client.response import Response
from paxos_ray.client.session import BATCH, deliver
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replica.long_queries import may_be_long
from paxos_ray.machines.replies import Reply, decode_replies
from paxos_ray.retry import Backoff, spawn
from paxos_ray.system.logs import log
from paxos_ray.wire import calls
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import NoQuorum, RayNotInitialised
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import ClientAnswer, QueryAnswer, ReplicaRoster

CATCH_UP_S = 0.1
"""How long a lagging citizen waits to catch up before it responds."""

CALL_TIMEOUT_S = 0.5
"""How long to wait for a citizen before trying another. Doubles with each attempt."""

LONG_CALL_TIMEOUT_S = 20.0
"""Replaces `CALL_TIMEOUT_S` for queries that may have large results. See `may_be_long`.

Reading a million map entries takes seconds. A citizen's death is still detected immediately.
"""

NO_QUORUM_AFTER_S = 2.0
"""If no citizen responds within this time, the caller gets `NoQuorum`."""

_CHECK_INTERVAL_S = 0.05  # for overdue calls
_ROSTER_INTERVAL_S = 1.0  # between roster requests
_ROUND_BACKOFF = Backoff(first_s=0.05, max_s=1.0)  # after every citizen has been tried


class ReadAccess(NamedTuple):
    """The parts of a client that `ReplicaReads` uses on its event loop.

    Attributes:
        fetch_roster: Returns the current citizens, or None if they cannot be listed right now.
        citizens: The directory used to call them.
        ask_leader: Sends sealed queries to the leader and calls one of its two callbacks.
        leave: Called with the total weight and the number of completed reads.
    """

    fetch_roster: Callable[[], Awaitable[ReplicaRoster | None]]
    citizens: CitizenDirectory
    ask_leader: Callable[[bytes, Callable[[ClientAnswer], None], Callable[[Exception], None]], None]
    leave: Callable[[int, int], None]


class ReplicaReads:
    """Handles a client's `session` and `eventual` reads, and tracks the latest position seen.

    Everything except `read` runs on the event loop.
    """

    def __init__(self, island: str, access: ReadAccess, loop: asyncio.AbstractEventLoop) -> None:
        self.is_distant = False
        """Whether the network is slow. See `ReadReplicas.choose`."""
        self.seen = NOTHING
        """The latest position reflected in any response to this client."""
        self.is_awaiting_worker: Callable[[], bool] = bool
        """Returns whether an embedded island's worker is away, and reads should wait for it."""
        self._island = island
        self._access = access
        self._loop = loop
        self._queues = {name: ReadQueue(name) for name in ("session", "eventual")}
        self._replicas = ReadReplicas(access.citizens)
        self._fetching_roster = False
        self._tried_roster = False  # whether a roster request has finished, successfully or not
        self._roster_not_before = 0.0
        self._calls: dict[int, BatchCall] = {}
        self._count = 0
        self._at_leader: ReadBatch | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._closed: Exception | None = None
        self._wake = Waker(loop, self._dispatch)

    def saw(self, position: Position) -> None:
        """Record that a response reflects `position`. Called before the response is delivered."""
        if position > self.seen:
            self.seen = position

    def read(self, query: Operation, response: Response[Any], consistency: Consistency) -> None:
        """Send the query. Can be called from any thread."""
        self._queues[consistency].waiting.append(Read(query, response))
        self._wake()

    def waiting_for_leader(self) -> list[Response[Any]]:
        """Return the responses of the reads that no citizen could serve."""
        batches = [batch for batch in self._queues["session"].retries if batch.rounds]
        batches += () if self._at_leader is None else (self._at_leader,)
        return [read.response for batch in batches for read in batch.reads]

    def start_over(self) -> None:
        """Forget all failures, which say nothing about an embedded island's new owner."""
        self._replicas.forget_failures()
        batches = [call.batch for call in self._calls.values()]
        for batch in (*batches, *self._queues["eventual"].retries):
            batch.began = batch.not_before = self._loop.time()

    def close(self, error: Exception) -> None:
        """Fail all pending and future reads with `error`."""
        self._closed = error
        batches = [call.batch for call in self._calls.values()]
        batches += () if self._at_leader is None else (self._at_leader,)
        for queue in self._queues.values():
            batches += queue.retries
            queue.retries.clear()
            while queue.waiting:  # other threads may append concurrently
                batches.append(ReadBatch([queue.waiting.popleft()]))
        for batch in batches:
            for read in batch.reads:
                if not read.answered:
                    read.answered = True
                    read.response.set_error(error)

    # -- sending ------------------------------------------------------------------------------

    def _dispatch(self) -> None:
        """Retry overdue calls and send every read that is ready."""
        if self._closed is not None:
            self.close(self._closed)
            return
        now = self._loop.time()
        self._replicas.refresh()
        may_fetch = not self._fetching_roster and now >= self._roster_not_before
        if may_fetch and not self._replicas.available:
            self._fetching_roster, self._roster_not_before = True, now + _ROSTER_INTERVAL_S
            spawn(self._fetch_roster())
        if self._tried_roster:
            self._check_overdue(now)
            for queue in self._queues.values():
                self._send(queue, now)
        if self._timer is not None:
            self._timer.cancel()
        if self._calls or any(queue.retries or queue.waiting for queue in self._queues.values()):
            self._timer = self._loop.call_at(now + _CHECK_INTERVAL_S, self._dispatch)

    def _send(self, queue: ReadQueue, now: float) -> None:
        """Send every call in this queue that is ready."""
        for _ in range(len(queue.retries)):
            batch = queue.retries.popleft()
            batch.reads = [read for read in batch.reads if not read.answered]
            if batch.reads:
                self._ask(queue, batch, now)
        # Spread the reads evenly across the idle citizens.
        share = -(-len(queue.waiting) // max(1, self._replicas.free(queue.name)))
        while queue.waiting:
            replica, free_later = self._replicas.choose(
                queue.name, (), self._since(queue), self.is_distant
            )
            if replica is None and (free_later or queue.retries):
                return
            self._ask(queue, ReadBatch(self._take(queue, share), began=now), now)

    def _take(self, queue: ReadQueue, limit: int) -> list[Read]:
        """Dequeue the next batch of reads. A potentially slow query is sent alone."""
        taken = [queue.waiting.popleft()]
        if not may_be_long(taken[0].query):
            for _ in range(min(len(queue.waiting), queue.batch_size - 1, limit - 1)):
                if may_be_long(queue.waiting[0].query):
                    break
                taken.append(queue.waiting.popleft())
        return taken

    def _ask(self, queue: ReadQueue, batch: ReadBatch, now: float) -> None:
        """Send a batch, or requeue it if it must wait."""
        if batch.not_before <= now:
            since = self._since(queue)
            replica, free_later = self._replicas.choose(
                queue.name, batch.tried, since, self.is_distant
            )
            if replica is not None:
                self._call(queue, batch, replica, since, now)
                return
            if not free_later and queue.name == "session" and self._at_leader is None:
                self._at_leader = batch
                self._ask_leader(queue, batch)
                return
            if not free_later and queue.name == "eventual":
                self._postpone(batch, now)
        queue.retries.append(batch)

    def _since(self, queue: ReadQueue) -> Position:
        return self.seen if queue.name == "session" else NOTHING

    def _call(
        self, queue: ReadQueue, batch: ReadBatch, replica: ReadReplica, since: Position, now: float
    ) -> None:
        self._count += 1
        limit_s = CALL_TIMEOUT_S * 2 ** len(batch.tried)
        if may_be_long(batch.reads[0].query):
            limit_s = max(limit_s, LONG_CALL_TIMEOUT_S)
        call = BatchCall(self._count, replica, queue, batch, batch.reads, now + limit_s)
        self._calls[call.number] = call
        replica.last_call = replica.busy[queue.name] = call.number
        queries = seal([read.query for read in call.reads])
        request = seal((since, CATCH_UP_S, self._replicas.number, queries))
        self._access.citizens.ask(replica.id, calls.look(request), partial(self._on_answer, call))

    def _ask_leader(self, queue: ReadQueue, batch: ReadBatch) -> None:
        reads = batch.reads

        def done(answer: ClientAnswer) -> None:
            answered = list(zip(reads, decode_replies(answer.replies), strict=True))
            self._at_leader = None
            self._deliver(answered)
            self._wake()

        def failed(error: Exception) -> None:
            self._at_leader = None
            self._postpone(batch, self._loop.time())
            queue.retries.append(batch)
            self._wake()

        self._access.ask_leader(seal([read.query for read in reads]), done, failed)

    def _postpone(self, batch: ReadBatch, now: float) -> None:
        """Start over with exponential backoff after every citizen has been tried."""
        batch.tried = []
        batch.not_before = now + _ROUND_BACKOFF.delay_s(batch.rounds)
        batch.rounds += 1

    # -- responses ----------------------------------------------------------------------------

    def _on_answer(self, call: BatchCall, sealed: Any, error: Exception | None) -> None:
        replica, queue = call.replica, call.queue
        in_time = self._calls.pop(call.number, None) is not None
        if replica.busy.get(queue.name) == call.number:
            del replica.busy[queue.name]
        unanswered = call.reads
        try:
            if error is not None:
                raise error
            unanswered = self._process_answer(call, sealed, in_time)
        except Exception as failure:  # noqa: BLE001 - malformed data can raise nearly anything
            self._on_failure(replica, failure)
        if in_time and len(unanswered) < len(call.reads):
            queue.waiting.extendleft(reversed(unanswered))
            queue.batch_size = (
                len(call.reads) - len(unanswered)
                if unanswered
                else min(2 * queue.batch_size, BATCH)
            )
        elif in_time and unanswered:
            self._retry(call, unanswered)
        self._dispatch()

    def _process_answer(self, call: BatchCall, sealed: Any, in_time: bool) -> list[Read]:
        """Record a response's roster and position, and deliver its replies.

        Returns the reads that got no reply. Decoding errors are raised before any state changes.
        """
        answer = from_fields(QueryAnswer, unseal(sealed))
        replies = None if answer.replies is None else decode_replies(answer.replies)
        if answer.roster is not None and answer.roster.number > self._replicas.number:
            self._replicas.update(answer.roster)
        self._replicas.answered(call.replica, answer.position)
        if answer.position is None or replies is None:
            return call.reads
        answered = list(zip(call.reads, replies, strict=False))
        # An object unknown to this citizen may have been created since.
        if answer.position < self.seen:
            premature = [read for read, reply in answered if is_unknown(reply)]
            answered = [(read, reply) for read, reply in answered if not is_unknown(reply)]
            if in_time:
                self._queues["session"].waiting.extend(premature)
        self.saw(answer.position)
        self._deliver(answered)
        return call.reads[len(replies) :]

    def _retry(self, call: BatchCall, unanswered: list[Read]) -> None:
        """Resend these reads ahead of later ones."""
        call.batch.tried.append(call.replica.id)
        call.batch.reads = unanswered
        call.queue.retries.appendleft(call.batch)

    def _on_failure(self, replica: ReadReplica, error: Exception) -> None:
        if isinstance(error, ProcessEnded):
            self._access.citizens.forget(replica.id)  # on a stored island, it may restart
            self._replicas.avoid(replica, silent=True)
            return
        if not isinstance(error, ProcessLost | RayNotInitialised):
            log.warning("island %s, citizen %s: %s", self._island, replica.id, error)
        self._replicas.avoid(replica, silent=False)

    def _deliver(self, replies: list[tuple[Read, Reply]]) -> None:
        """Deliver the replies to the reads that are still pending."""
        first = [(read, reply) for read, reply in replies if not read.answered]
        for read, reply in first:
            read.answered = True
            deliver(read.response, reply)
        if first:
            self._access.leave(sum(read.response.weight for read, _ in first), len(first))

    # -- the citizens -------------------------------------------------------------------------

    async def _fetch_roster(self) -> None:
        """Fetch the list of citizens from the coordinator when none is available."""
        try:
            roster = await self._access.fetch_roster()
            if roster is not None:
                self._replicas.update(roster)
        except Exception:
            log.exception("island %s: cannot list its citizens", self._island)
        finally:
            self._tried_roster, self._fetching_roster = True, False
            self._dispatch()

    def _check_overdue(self, now: float) -> None:
        """Retry the reads in overdue calls, and interrupt reads that have waited too long."""
        for call in [call for call in self._calls.values() if call.deadline <= now]:
            del self._calls[call.number]
            call.replica.busy.pop(call.queue.name, None)
            self._replicas.avoid(call.replica, silent=True)
            self._retry(call, call.reads)
        for batch in self._queues["eventual"].retries:
            if batch.rounds and self.is_awaiting_worker():
                batch.began = now
            elif batch.rounds and now - batch.began > NO_QUORUM_AFTER_S:
                for read in batch.reads:
                    read.response.interrupt(
                        timed_out(f"no citizen of island {self._island!r} is responding", NoQuorum)
                    )
