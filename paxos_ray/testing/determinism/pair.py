"""Applies a log to two copies and compares them after each entry."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.context import Event
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import (
    SEED_BYTES,
    Operation,
    encode_batch,
    encode_clock,
    encode_open,
    encode_pass,
    encode_raise,
)
from paxos_ray.machines.replies import EXPIRED, RAISED, RESULT, Reply
from paxos_ray.machines.replies import deterministic_part as of_reply
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.testing.determinism.diff import Route, ValueView, difference
from paxos_ray.testing.determinism.fork_server import fork_server
from paxos_ray.testing.determinism.replica_process import CopyOutput
from paxos_ray.testing.errors import CopyLost, Diverged
from paxos_ray.testing.local_log import LocalLog

RENEWED_EVERY = 5
"""The number of calls after which one copy is restored from the snapshot of the other."""

FORK_SERVERS = 3
"""How many fork servers take turns creating copies. Each has its own hash seed."""

FOREVER_MS = 1 << 50


class CallDescription(NamedTuple):
    """A call, for the error message if the copies differ."""

    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class PairSession:
    """A client's session: its name in the log, and the sequence number of its last call."""

    def __init__(self, lifetime_ms: int) -> None:
        self.lifetime_ms = lifetime_ms
        self.name: Position | None = None
        self.last = 0


class Pair:
    """Two copies of one object; `object` is the name of its class."""

    def __init__(self, object: str) -> None:
        self.events: list[Event] = []
        """The published events that the test has not fetched yet."""
        self._object = object
        self._lock = threading.RLock()
        self._calls = -1
        self._renewals = 0
        # A call number. If that call is a query, renewal waits for the next write.
        self._renewal_due = RENEWED_EVERY
        self._failed: Exception | None = None
        self._due: int | None = None
        self._digests: dict[str, str] = {}
        self._copies = [fork_server(0).copy(), fork_server(1).copy()]
        self._call = CallDescription("__init__", (), {})
        self._log = LocalLog("citizen")
        self._apply(self._log.founding)
        self._append(encode_raise(LEVEL, ("citizen",)))
        self._append(encode_clock(time.time_ns() // 1_000_000, os.urandom(SEED_BYTES)))

    def close(self) -> None:
        """Stop both copies and re-raise any earlier error."""
        for copy in self._copies:
            copy.close()
        if self._failed is not None:
            raise self._failed
        self._failed = CopyLost(f"the copies of {self._object} are closed")

    def write(self, session: PairSession, operation: Operation, call: CallDescription) -> Reply:
        """Apply one operation and return the reply. Raises `Diverged` or `CopyLost`."""
        with self._calling(call):
            while True:
                if session.name is None:
                    session.name = self._append(encode_open(session.lifetime_ms))[0]
                    session.last = 0
                body = encode_batch(session.name, session.last + 1, session.last, [operation])
                replies = self._append(body)[1].replies
                if replies[-1].status is not EXPIRED:
                    break
                session.name = None
            session.last += 1
            if self._calls >= self._renewal_due:
                self._renewal_due = self._calls + RENEWED_EVERY
                self.renew()
            return replies[-1]

    def read(self, method: str, payload: bytes, call: CallDescription) -> Reply:
        """Run a query and return the reply. Raises `Diverged` or `CopyLost`."""
        with self._calling(call):
            return self._compare(self._both("ask", method, payload)).replies[-1]

    def advance(self, ms: int) -> None:
        """Advance log time. Each timer fires at its scheduled time."""
        with self._calling(CallDescription("advance", (ms,), {}), count=False):
            for _ in self._log.advance(ms, lambda: self._due):
                self._append(encode_pass())

    def renew(self) -> None:
        """Rebuild the second copy from a snapshot of the first."""
        with self._calling(self._call, count=False):
            snapshot = self._copies[0].ask("snapshot")()
            self._copies[1].close()
            self._renewals += 1
            self._copies[1] = fork_server(1 + self._renewals % FORK_SERVERS).copy()
            if self._copies[1].ask("restore", snapshot)() != self._digests:
                self._diverge("the state differs after it was saved and restored", "state")

    # -- the log ------------------------------------------------------------------------------

    @contextmanager
    def _calling(self, call: CallDescription, count: bool = True) -> Iterator[None]:
        """Hold the lock during a call, and re-raise any earlier error.

        After one `CopyLost`, all later calls raise it too.
        """
        with self._lock:
            if self._failed is not None:
                raise self._failed
            self._call = call
            self._calls += count
            try:
                yield
            except CopyLost as error:
                self._failed = error
                raise

    def _append(self, body: bytes) -> tuple[Position, CopyOutput]:
        entry = self._log.append(body)
        return entry.position, self._apply(entry)

    def _apply(self, entry: Entry) -> CopyOutput:
        output = self._compare(self._both("apply", entry))
        self.events += output.events
        return output

    def _both(self, method: str, *arguments: Any) -> tuple[CopyOutput, CopyOutput]:
        first, second = [copy.ask(method, *arguments) for copy in self._copies]
        return first(), second()

    # -- comparing ----------------------------------------------------------------------------

    def _compare(self, outputs: tuple[CopyOutput, CopyOutput]) -> CopyOutput:
        one, other = outputs
        replies, others = [
            [_comparable(reply) for reply in output.replies] for output in (one, other)
        ]
        if replies != others:
            self._diverge("the copies answer differently", "reply")
        if structural_digest(list(one.events)) != structural_digest(list(other.events)):
            self._diverge("the copies publish different events", "", one.events, other.events)
        if one.digests != other.digests:
            self._diverge("the copies are in different states", "state")
        if one.due != other.due:
            self._diverge("the copies are due at different times", "", one.due, other.due)
        for output in outputs:
            if output.error is not None:
                self._failed = output.error
                raise output.error
        self._digests, self._due = one.digests, one.due
        return one

    def _diverge(self, what: str, at: str, first: Any = "", second: Any = "") -> None:
        path, one, other = "", first and str(first), second and str(second)
        if at:
            path, one, other = difference(self._viewer(0, at), self._viewer(1, at))
        self._failed = Diverged(self._object, self._calls, *self._call, what, path, one, other)
        raise self._failed

    def _viewer(self, copy: int, at: str) -> Callable[[Route], ValueView]:
        def view(route: Route) -> ValueView:
            result: ValueView = self._copies[copy].ask("view", at, route)()
            return result

        return view


def _comparable(reply: Reply) -> Reply:
    """Normalize a reply for comparison. This package's error messages may differ."""
    if reply.status in (RESULT, RAISED):
        return of_reply(reply)
    return Reply(reply.status, reply.value[0] if isinstance(reply.value, tuple) else reply.value)
