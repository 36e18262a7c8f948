"""Gives an embedded island's real citizen a frozen clock like a test island's."""

import os
import time
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import SEED_BYTES, encode_clock, encode_pass
from paxos_ray.testing.local.server import LocalServer
from paxos_ray.testing.local_log import LocalLog
from paxos_ray.wire import messages


class FrozenClock(TimeoutClock):
    """A clock that is frozen from the island's creation, so log time always starts at 0."""

    def now(self) -> int:
        self.stands_still = lambda: True
        return super().now()


class FrozenServer:
    """Freezes the wall clock of an island that uses a `FrozenClock`.

    Implements the parts of `LocalServer` needed to advance time and to let `WatchedHosts` wait.
    """

    query = LocalServer.query
    _has_work_left = LocalServer._has_work_left
    _next_due = LocalServer._next_due

    def __init__(self, server: Any) -> None:
        self._server = server
        self._citizen = citizen = server.citizen
        self._lock = citizen.state.lock
        self._seen_sessions: set[Position] = set()
        self._open_writes: list[None] = []
        self._submit = server.thread.submit
        self._tick = citizen._tick
        self._has_set_clock = False
        with self._lock:
            self._began_ms = time.time_ns() // 1_000_000
            citizen._wall_clock.correct = self._set_clock
            citizen._tick = self._tick_again
            citizen._ticked_at = -inf
        server.thread.submit = self._submit_counted
        now_ms = property(lambda _: self._began_ms + self._replica.last_stamp)
        server.__class__ = type("EmbeddedServer", (type(server),), {"now_ms": now_ms})

    @property
    def running(self) -> bool:
        return self._server.running

    @property
    def now_ms(self) -> int:
        return self._server.now_ms

    @property
    def top(self) -> Position:
        return self._replica.applied

    @property
    def is_idle(self) -> bool:
        """Whether all writes are answered, and the citizen has no entry of its own to add."""
        with self._lock:
            due = self._replica.due()
            is_due = due is not None and due <= self._replica.last_stamp
            is_applied = self._citizen.state.legislator.top == self.top
            return is_applied and not (is_due or self._open_writes)

    def advance(self, ms: int, settle: Callable[[], int | None]) -> None:
        """See `LocalServer.advance`."""
        stop_ms = settle()
        log = LocalLog(self._server.citizen_id)
        log._stamp = before = self._replica.last_stamp
        steps = log.advance(ms, lambda: self._next_due(stop_ms))
        while True:
            with self._lock:
                if (stamp := next(steps, None)) is None:
                    return
                for name in sorted(self._live_sessions()):  # in place of keepalives
                    self._replica._sessions.use(name, stamp)
                self._citizen.state.clock._latest += stamp - before
            before = stamp
            self._pass()
            stop_ms = settle()

    def note_sessions(self) -> set[Position]:
        """Record and return the current clients' sessions. Each expires after its client exits."""
        sessions = {session.name for client in self._server.clients if (session := client.session)}
        self._seen_sessions |= sessions
        return sessions

    def _live_sessions(self) -> set[Position]:
        """Return the live sessions, including those their clients may not know about yet."""
        return self.note_sessions() | (self._replica._sessions._open.keys() - self._seen_sessions)

    @property
    def _replica(self) -> Any:
        return self._citizen.state.applied_log.replica

    def _pass(self) -> None:
        self._server.call("write", (encode_pass(),)).wait()

    # -- replacements for the citizen's own methods -------------------------------------------

    def _tick_again(self) -> None:
        """Force a tick. Normally, a citizen ticks only after its clock has advanced."""
        self._citizen._ticked_at = -inf
        self._tick()

    def _set_clock(self, now: int, level: int) -> bool:
        if self._has_set_clock:
            return False
        state = self._citizen.state
        body = encode_clock(self._began_ms, os.urandom(SEED_BYTES))
        receipt = state.legislator.enqueue(now, state.identity.republic, body)
        self._has_set_clock = receipt.ticket is not None
        return self._has_set_clock

    def _submit_counted(
        self, kind: str, payload: bytes, done: Any, *rest: Any, **more: Any
    ) -> None:
        if kind == messages.WRITE:
            self._open_writes.append(None)
            done = partial(self._answer, done)
        self._submit(kind, payload, done, *rest, **more)

    def _answer(self, done: Any, result: Any, error: Exception | None) -> None:
        """Respond to a write only after all its follow-up work is done, as a test island does."""
        if error is None and self._server.thread.error is None:
            with self._lock:
                has_work_left = self._has_work_left()
            if has_work_left:
                again = partial(self._answer, done, result, None)
                self._submit(messages.WRITE, encode_pass(), lambda *_: again())
                return
        done(result, error)
        self._open_writes.pop()
