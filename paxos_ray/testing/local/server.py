"""A test island's server: one replica that applies each write immediately."""

import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, override

from paxos_ray.client.interfaces import ConnectionLost, RemoteCall, ValueStores
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.local.server import CompletedCall, IslandServer
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import (
    SEED_BYTES,
    Batch,
    Operation,
    decode,
    encode_batch,
    encode_clock,
    encode_close,
    encode_open,
    encode_pass,
    encode_raise,
)
from paxos_ray.machines.replica.long_answers import LongAnswer
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import Reply
from paxos_ray.machines.values.digest import run_steps
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.serving.log_tail import LogTail
from paxos_ray.serving.reads import ReplicaAccess, ReplicaQueries, answer_queries, encode_answers
from paxos_ray.testing.local_log import LocalLog
from paxos_ray.wire import calls
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.errors import IslandShutDown, NoQuorum
from paxos_ray.wire.large_values import Content, parts_of
from paxos_ray.wire.messages import ClientAnswer, SessionOpened
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.requests import ArchiveValue, Handlers, ReadLimits, ReadValueParts
from paxos_ray.wire.settings import Limits, Settings, TargetSize

CITIZEN = "local"
"""The ID of the only citizen."""


class LocalValueStores(ValueStores):
    """The large values of an island in this process.

    Holds large values in memory. Only packs are ever deleted.
    """

    def __init__(self, citizen: str) -> None:
        self._citizens = (citizen,)
        self._pieces: dict[str, dict[int, bytes]] = {}

    @override
    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        return self._citizens, self._citizens

    @override
    def keep(
        self, ids: Sequence[str], content: Content, number: int, piece: bytes
    ) -> dict[str, RemoteCall]:
        self._pieces.setdefault(content.id, {})[number] = piece
        return {id: self.has(id, content) for id in ids}

    @override
    def has(self, id: str, content: Content) -> RemoteCall:
        return CompletedCall(len(self._pieces.get(content.id, ())) == content.pieces)

    @override
    def read(self, id: str, content: Content, number: int) -> RemoteCall:
        return CompletedCall(self._pieces.get(content.id, {}).get(number))

    @override
    def ask(self, id: str, request: ReadValueParts | ArchiveValue) -> RemoteCall:
        if isinstance(request, ArchiveValue):
            return CompletedCall(ArchiveValue.NO_ARCHIVE)
        content = Content(*request.content)
        pieces = self._pieces.get(content.id)
        return CompletedCall(parts_of(content, request.spans, pieces.__getitem__) if pieces else [])

    def delete(self, digest: str) -> None:
        """Delete a value."""
        self._pieces.pop(digest, None)


class LocalServer(IslandServer):
    """Implements the coordinator and citizen methods that clients call. Thread-safe."""

    has_real_time = False

    immediate_methods = frozenset({calls.extract, calls.progress, calls.request})

    def __init__(self, session_ms: int, limits: Limits) -> None:
        super().__init__(CITIZEN)
        self._lock = threading.RLock()
        self._grown = threading.Condition(self._lock)
        self._limits = limits
        self.handlers = Handlers(ReadLimits.handler(lambda _: limits))
        self._session_ms = session_ms
        self._began_ms = time.time_ns() // 1_000_000  # the wall clock at log time 0
        self._log = LocalLog(CITIZEN)
        self._replica = Replica()
        self._meter = self._replica.new_meter()
        tail, event_feed = LogTail(limits.stream_bytes), EventFeed(limits.event_bytes)
        self._applied = AppliedLog(self._replica, tail, event_feed, lambda: None)
        self.government = self._log.government
        state = ReplicaAccess(self._lock, lambda: self._replica, lambda: True, limits.answer_bytes)
        self._queries = ReplicaQueries(state, lambda: self.government)
        self.value_stores = self._values = LocalValueStores(CITIZEN)
        self._unused_sessions: set[Position] = set()  # their clients may not know them yet
        self.has_quorum = True
        """Whether writes and linearizable reads are served."""
        self.loses_answer = False
        """Whether to drop the next write's response and end its session."""
        self._apply(self._log.founding)
        self.append(encode_raise(LEVEL, (CITIZEN,)))

    # -- the log ------------------------------------------------------------------------------

    def append(self, body: bytes) -> ClientAnswer:
        """Append an entry to the log and apply it."""
        with self._lock:
            answer = self._apply(self._log.append(body))
            while self._has_work_left():  # a real leader writes these entries immediately
                self._apply(self._log.append(encode_pass()))
            if self._replica.quota.limit is not None:
                self._watch_quota()
            return answer

    def _has_work_left(self) -> bool:
        router = self._replica._objects.messages  # noqa: SLF001 - the only replica
        stamp = self._replica.last_stamp
        # Other overdue timers wait for `advance`, since each could set another one indefinitely.
        return not router.is_held and any(
            store.has_work_left or store.has_overdue_run(stamp) for store in router.stores.values()
        )

    def _watch_quota(self) -> None:
        """Measure the state now, so that a test always hits the quota at the same call."""
        run_steps(self._meter.measuring())
        while (deployed := self._meter.take_uncertain()) is not None:
            deployed.renew()
        run_steps(self._meter.measuring())
        if (verdict := self._meter.verdict()) is not None:
            self._apply(self._log.append(verdict))

    def _apply(self, entry: Entry) -> ClientAnswer:
        with self._lock:
            replies = self._applied.store(entry, self._replica.apply(entry))
            while self._replica.freed_packs:
                self._values.delete(self._replica.freed_packs.popleft())
            self._grown.notify_all()
            self._queries.applied()
            return ClientAnswer(entry.position, replies or b"", self._replica.level)

    def advance(self, ms: int, settle: Callable[[], int | None]) -> None:
        """Advance log time, keeping clients' sessions alive.

        Each timer fires at its scheduled time, and `settle` waits for its effects. `settle` may
        return an additional wall clock time to stop at.
        """
        stop_ms = settle()
        steps = self._log.advance(ms, lambda: self._next_due(stop_ms))
        while True:
            with self._lock:
                if (stamp := next(steps, None)) is None:
                    return
                sessions = sorted(self._live_sessions())
                for name in sessions:  # in place of all keepalives but the last
                    self._replica._sessions.use(name, stamp)  # noqa: SLF001 - the only replica
                self.append(encode_pass())
                for name in sessions:  # the clients' thread may be using the sequence numbers
                    self.append(encode_batch(name, 1, 0, []))
            stop_ms = settle()

    def _live_sessions(self) -> set[Position]:
        known = {session.name for client in self.clients if (session := client.session) is not None}
        return known | self._unused_sessions

    def _next_due(self, stop_ms: int | None) -> int | None:
        """Return `Replica.due`, ignoring the expiry of sessions that will be renewed."""
        sessions, objects = self._replica._sessions._open, self._replica._objects  # noqa: SLF001
        ends = [sessions[name].deadline + 1 for name in sessions.keys() - self._live_sessions()]
        stop = None if stop_ms is None else stop_ms - self._began_ms
        return min((due for due in (objects.due(), stop, *ends) if due is not None), default=None)

    def end_watches(self) -> None:
        """Unblock the threads that wait for events by permanently dropping all events."""
        with self._lock:
            self._applied.event_feed.restart(Position(self.top.government + 1, 0))

    @property
    def top(self) -> Position:
        """The end of the log."""
        return self._log.top

    @override
    def end(self, island: str) -> Exception | None:
        return None if self.running else IslandShutDown(f"island {island!r} has ended")

    @property
    @override
    def now_ms(self) -> int:
        """The island's wall clock. It moves with log time."""
        return self._began_ms + self._replica.last_stamp

    @property
    def is_full(self) -> bool:
        """Whether the state has reached its quota."""
        return self._replica.quota.is_full

    def query(self, name: str, method: str, *arguments: Any) -> Any:
        """Query a standard object or the registry."""
        with self._lock:
            return self._replica.query(name, method, arguments)

    # -- methods of the coordinator -----------------------------------------------------------

    def open(self) -> bytes:
        """Open a session."""
        self._check_quorum()
        with self._lock:
            answer = self.append(encode_open(self._session_ms))
            self._unused_sessions.add(answer.position)
        return seal(
            SessionOpened(answer.position, self._session_ms, answer.level), version=reply_version()
        )

    def write(self, body: bytes) -> bytes:
        """Write an entry. Returns the sealed `ClientAnswer`."""
        self._check_quorum()
        with self._lock:
            if self._replica.clock is None and self._replica.needs_clock(body):
                self.append(encode_clock(self._began_ms, os.urandom(SEED_BYTES)))
            answer = self.append(body)
            batch = decode(body)
            if isinstance(batch, Batch):
                self._unused_sessions.discard(batch.session)
                if self.loses_answer and batch.operations:
                    self.loses_answer = False
                    self.close_session(batch.session)
                    raise ConnectionLost
            return seal(answer, version=reply_version())

    def read(self, queries: bytes) -> bytes:
        """Answer sealed queries. Returns the sealed `ClientAnswer`."""
        self._check_quorum()
        operations: Sequence[Operation] = unseal(queries)
        replies: list[Reply | LongAnswer] = []
        with self._lock:
            while len(replies) < len(operations):
                answer_queries(self._replica, operations, replies)
            position, level = self._replica.applied, self._replica.level
        return seal(
            ClientAnswer(position, encode_answers(replies, self._limits.answer_bytes), level),
            long=True,
        )

    def _check_quorum(self) -> None:
        if not self.has_quorum:
            raise NoQuorum("there is no majority inside `without_quorum`")

    def progress(self) -> Progress:
        """Return the island's shape, which never changes."""
        target = TargetSize(1, 1)
        return Progress("", Settings(), target, True, self.government, (CITIZEN,), (), 0)

    def holders(self, since: Position, _: str | None, limit_s: float) -> tuple[str, ...]:
        """Wait until there are entries after `since`. Returns the citizens that have them."""
        with self._lock:
            has_grown = self._grown.wait_for(lambda: self._log.top > since, limit_s)
        return (CITIZEN,) if has_grown else ()

    # -- methods of the citizen ---------------------------------------------------------------

    def look(self, request: bytes) -> bytes:
        """Answer a read from the replica, like `ReplicaQueries.answer`."""
        return self._queries.answer(request)

    def watch(self, watcher: str, wants: bytes, limit_s: float) -> bytes:
        """Wait for events, like `AppliedLog.watch`."""
        return self._applied.watch(watcher, wants, limit_s)

    def extract(self, since: Position, entries: int, size: int) -> bytes:
        """Return entries of the log, like `AppliedLog.extract`."""
        with self._lock:
            return self._applied.extract(since, entries, size)

    def close_session(self, session: Position) -> None:
        """End a session, as if its client had been silent for too long."""
        self.append(encode_close(session))
