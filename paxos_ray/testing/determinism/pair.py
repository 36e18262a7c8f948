"""Applies a log to two copies, and compares them after each entry."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from paxos_ray.core.changes import found
from paxos_ray.core.government import Citizen
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines import (
    EXPIRED,
    LEVEL,
    RAISED,
    RESULT,
    Event,
    Operation,
    Reply,
    encode_batch,
    encode_open,
    encode_pass,
    encode_raise,
)
from paxos_ray.machines.operations import SEED_BYTES, encode_clock
from paxos_ray.machines.pickling.structural_digest import structural_digest
from paxos_ray.machines.replies import deterministic_part as of_reply
from paxos_ray.testing.determinism.diff import Route, View, difference
from paxos_ray.testing.determinism.fork_server import nursery
from paxos_ray.testing.determinism.replica_process import Told
from paxos_ray.testing.errors import CopyLost, Diverged
from paxos_ray.testing.time_steps import Moments

RENEWED_EVERY = 5
"""After this many calls, one copy is replaced by a new one made from the snapshot of the other."""

NURSERIES = 3
"""New copies come from this many nurseries in turn. Each has a different hash seed."""

FOR_EVER_MS = 1 << 50


class Call(NamedTuple):
    """A call, for the error message if the copies differ."""

    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Session:
    """A client's session: its name in the log, and the sequence number of its last call."""

    def __init__(self, lifetime_ms: int) -> None:
        self.lifetime_ms = lifetime_ms
        self.name: Position | None = None
        self.last = 0


class Pair:
    """Two copies of one object; `name` is that of its class."""

    def __init__(self, object: str) -> None:
        self.stamp = 0
        """Log time, ms."""
        self.events: list[Event] = []
        """What was published since that was last asked."""
        self._object = object
        self._lock = threading.RLock()
        self._calls = -1
        self._newcomers = 0
        self._failed: Exception | None = None
        self._due: int | None = None
        self._digests: dict[str, str] = {}
        self._copies = [nursery(0).copy(), nursery(1).copy()]
        self._call = Call("__init__", (), {})
        self._top = NOTHING
        government = found(Citizen(id="citizen", properties={}, cookie=0))
        self._write(government.position, government)
        self._append(encode_raise(LEVEL, ("citizen",)))
        self._append(encode_clock(time.time_ns() // 1_000_000, os.urandom(SEED_BYTES)))

    def close(self) -> None:
        """End both copies. Raises the error that has occurred before, if any."""
        for copy in self._copies:
            copy.close()
        if self._failed is not None:
            raise self._failed
        self._failed = CopyLost(f"the test of {self._object} is closed")

    def write(self, session: Session, operation: Operation, call: Call) -> Reply:
        """Apply one operation of a session. Returns the reply. Raises `Diverged` and `CopyLost`."""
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
            if self._calls and self._calls % RENEWED_EVERY == 0:
                self.renew()
            return replies[-1]

    def read(self, method: str, payload: bytes, call: Call) -> Reply:
        """Make a query. Returns the reply. Raises `Diverged` and `CopyLost`."""
        with self._calling(call):
            return self._compare(self._both("ask", method, payload)).replies[-1]

    def advance(self, ms: int) -> None:
        """Let log time pass, with everything that becomes due, at its time."""
        with self._calling(Call("advance", (ms,), {}), count=False):
            target = self.stamp + ms
            moments = Moments(target)
            while True:
                self.stamp = moments.next(self.stamp, self._due)
                self._append(encode_pass())
                if self.stamp == target:
                    return

    def renew(self) -> None:
        """Replace the second copy by a new one made from the snapshot of the first."""
        with self._calling(self._call, count=False):
            snapshot = self._copies[0].ask("snapshot")()
            self._copies[1].close()
            self._newcomers += 1
            self._copies[1] = nursery(1 + self._newcomers % NURSERIES).copy()
            if self._copies[1].ask("restore", snapshot)() != self._digests:
                self._differ("what a newcomer makes of the snapshot is another state", "state")

    # -- the log ------------------------------------------------------------------------------

    @contextmanager
    def _calling(self, call: Call, count: bool = True) -> Iterator[None]:
        """Hold the lock during a call. Raises the error that has occurred before, if any: after a
        `CopyLost`, all later calls raise it, too."""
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

    def _append(self, body: object) -> tuple[Position, Told]:
        position = Position(self._top.government, self._top.entry + 1)
        return position, self._write(position, body)

    def _write(self, position: Position, body: object) -> Told:
        entry = Entry(position, self._top, self.stamp, body)
        told = self._compare(self._both("apply", entry))
        self._top = position
        self.events += told.events
        return told

    def _both(self, verb: str, *arguments: Any) -> tuple[Told, Told]:
        first, second = [copy.ask(verb, *arguments) for copy in self._copies]
        return first(), second()

    # -- comparing ----------------------------------------------------------------------------

    def _compare(self, told: tuple[Told, Told]) -> Told:
        one, other = told
        replies, others = [[_comparable(reply) for reply in each.replies] for each in (one, other)]
        if replies != others:
            self._differ("the copies answer differently", "reply")
        if structural_digest(list(one.events)) != structural_digest(list(other.events)):
            self._differ("the copies publish different events", "", one.events, other.events)
        if one.digests != other.digests:
            self._differ("the copies are in different states", "state")
        if one.due != other.due:
            self._differ("the copies are due at different times", "", one.due, other.due)
        for each in told:
            if each.wrong is not None:
                self._failed = each.wrong
                raise each.wrong
        self._digests, self._due = one.digests, one.due
        return one

    def _differ(self, what: str, at: str, first: Any = "", second: Any = "") -> None:
        path, one, other = "", first and str(first), second and str(second)
        if at:
            path, one, other = difference(self._looking(0, at), self._looking(1, at))
        self._failed = Diverged(self._object, self._calls, *self._call, what, path, one, other)
        raise self._failed

    def _looking(self, copy: int, at: str) -> Callable[[Route], View]:
        def look(route: Route) -> View:
            seen: View = self._copies[copy].ask("look", at, route)()
            return seen

        return look


def _comparable(reply: Reply) -> Reply:
    """The reply as replicas are compared. The text of errors of this package may differ."""
    if reply.status in (RESULT, RAISED):
        return of_reply(reply)
    return Reply(reply.status, reply.value[0] if isinstance(reply.value, tuple) else reply.value)
