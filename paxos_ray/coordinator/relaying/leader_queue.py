"""Calls to the leader, kept until there is a result, whichever citizens lead in the meantime."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from ray.exceptions import ActorUnavailableError

from paxos_ray.wire import messages
from paxos_ray.wire.codec import reply_version, seal
from paxos_ray.wire.errors import NotAdmitted, Overloaded, TimedOut
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.messages import CallResult, RelayedCall
from paxos_ray.wire.settings import Limits

CALLS_A_ROUND = 256
BYTES_A_ROUND = 1 << 18
"""The most that a leader gets in one round, beyond a single larger call: one of its pulses writes
no more."""

CALL_BYTES = 1_024
"""Memory for a call beside its contents: its future, and Ray's part of it."""

SAMPLES = 1_000
"""The times of so many writes are remembered."""

FULL_S = 0.03
"""The pause before a leader with a full log is given another entry, and only one."""

_OF_CLIENTS = (messages.WRITE, messages.READ)


class ResultCallback:
    """Passes the result of a call, or its error, to `then` at once. A future would do so only after
    the present callback of the event loop."""

    __slots__ = ("_done", "_then")

    def __init__(self, then: Callable[[Any, Exception | None], None]) -> None:
        self._then = then
        self._done = False

    def done(self) -> bool:
        """Whether there is a result."""
        return self._done

    def set_result(self, result: Any, /) -> None:
        """The call has succeeded."""
        self._done = True
        self._then(result, None)

    def set_exception(self, error: Exception, /) -> None:
        """The call has failed."""
        self._done = True
        self._then(None, error)


ResultSink = asyncio.Future[Any] | ResultCallback
"""Takes the result of a call."""


@dataclass(slots=True, eq=False)
class Pending:
    """A call to the leader without a result. Calls are kept in the order of `number`."""

    number: int
    kind: str
    payload: Any
    future: ResultSink
    asked_at: float
    weight: int  # its memory, in bytes; 0 if it is no client's
    version: int  # of messages, for the answer to a client
    given_to: str = ""  # the leader that has the call
    given_at: float = 0.0
    note: str = ""  # why the result takes longer, as the leader said


class LeaderQueue:
    """The calls that wait for the leader, and those that it has been given.

    Calls of clients are refused while those without a result take `limit` bytes.
    """

    def __init__(self, limit: int = Limits().coordinator_bytes) -> None:
        self._loop = asyncio.get_running_loop()
        self._limit = limit
        self._numbers = 0
        # Writes have a queue of their own: a leader with a full log still takes other calls.
        self._writes: deque[Pending] = deque()
        self._others: deque[Pending] = deque()
        self._open: dict[int, Pending] = {}
        self.full = False  # the leader has refused the last entries, as far as is known
        self._full_until = 0.0
        self.held = ""
        """Why no writes are given to the leader; "" if they are."""
        self._room = 0  # bytes of entries for which this round has room
        self.weight = 0  # memory for calls of clients, in bytes
        self.refused = 0  # calls of clients that were refused, so far
        self.asked_at = self._loop.time()  # when a client called last
        self.settled = 0  # how many calls have had a result
        self.answered = dict.fromkeys(_OF_CLIENTS, 0)  # the same for those of clients, by kind
        self.write_s: deque[float] = deque(maxlen=SAMPLES)
        """How long the latest writes took, in seconds. Readers empty it."""
        self._left = False

    def add(self, kind: str, payload: Any, future: ResultSink) -> None:
        """Add a call, whose result is set in `future`. Raises `Overloaded`, and
        `ActorUnavailableError` after `leave`."""
        now = self._loop.time()
        of_client = kind in _OF_CLIENTS
        if of_client:
            if self._left:
                raise _away()
            self.asked_at = now
            if self.weight >= self._limit:
                self.refused += 1
                raise Overloaded(f"{self.weight} bytes wait for the leader, {self._limit} may")
        self._numbers += 1
        weight = CALL_BYTES + len(payload) if of_client else 0
        self.weight += weight
        pending = Pending(self._numbers, kind, payload, future, now, weight, reply_version())
        (self._writes if kind == messages.WRITE else self._others).append(pending)

    @property
    def waits(self) -> bool:
        """Whether calls can be given to the leader now."""
        writes = self._writes and not self.held and self._loop.time() >= self._full_until
        return bool(writes or self._others)

    @property
    def calls(self) -> int:
        """How many calls have no result."""
        return len(self._writes) + len(self._others) + len(self._open)

    @property
    def clients_wait(self) -> bool:
        """Whether the leader has calls of clients."""
        return any(pending.kind in _OF_CLIENTS for pending in self._open.values())

    def take(self, leader: str, version: int = BASELINE_VERSION) -> bytes | None:
        """Take the waiting calls for this round of `leader`, sealed in `version` of messages. None
        if there are none."""
        now = self._loop.time()
        calls: list[RelayedCall] = []
        self._room = 1 if self.full else BYTES_A_ROUND
        while len(calls) < CALLS_A_ROUND and (pending := self._next(now)) is not None:
            if pending.future.done():
                self.weight -= pending.weight
                continue
            pending.given_to, pending.given_at, pending.note = leader, now, ""
            self._open[pending.number] = pending
            calls.append(
                RelayedCall(pending.number, pending.kind, pending.payload, pending.version)
            )
        return seal(calls, False, version) if calls else None

    def _next(self, now: float) -> Pending | None:
        """Remove and return the oldest call that can be given now."""
        writes, others = self._writes, self._others
        may = writes and not self.held and now >= self._full_until and self._room > 0
        if others and not (may and writes[0].number < others[0].number):
            return others.popleft()
        if not may:
            return None
        self._room -= writes[0].weight
        return writes.popleft()

    def again(self, age_s: float = 0.0) -> None:
        """Give all calls that the leader has to the leader again, before newer ones. With `age_s`,
        only those that it has had for so many seconds without saying why they take long."""
        older_than = self._loop.time() - age_s
        given = [p for p in self._open.values() if p.given_at <= older_than]
        self._back([p for p in given if not (age_s and p.note)])

    def _back(self, pendings: Iterable[Pending]) -> None:
        """Put these calls back into the queues, in order."""
        for pending in pendings:
            del self._open[pending.number]
            (self._writes if pending.kind == messages.WRITE else self._others).append(pending)
        self._writes = deque(sorted(self._writes, key=_number))
        self._others = deque(sorted(self._others, key=_number))

    def settle(self, results: Iterable[CallResult], leader: str) -> bool:
        """Process results from `leader`. Returns False if it says that it leads no more."""
        leads = True
        full: list[Pending] = []
        for number, status, value in results:
            pending = self._open.get(number)
            if pending is None:
                continue
            if status == messages.WAITS:
                pending.note = str(value)
            elif status == messages.RETRY:
                leads = leads and pending.given_to != leader
            elif status == messages.FULL:
                pending.note = str(value)
                full.append(pending)
            else:
                self.full = self.full and pending.kind != messages.WRITE
                self._finish(pending, status, value)
        if full:
            self.full, self._full_until = True, self._loop.time() + FULL_S
            self._back(full)
        return leads

    def _finish(self, pending: Pending, status: str, value: bytes | str | NotAdmitted) -> None:
        del self._open[pending.number]
        self.weight -= pending.weight
        self.settled += 1
        if pending.kind in self.answered:
            self.answered[pending.kind] += 1
            if pending.kind == messages.WRITE:
                self.write_s.append(self._loop.time() - pending.asked_at)
        if pending.future.done():
            return
        if isinstance(value, NotAdmitted):
            pending.future.set_exception(value)
        elif status == messages.REFUSED:
            pending.future.set_exception(ValueError(value))
        else:
            pending.future.set_result(value)

    def expire(self, age_s: float, why: Exception | None = None) -> None:
        """Let calls of clients that are older than `age_s` seconds fail, with the error `why`.
        Clients that still wait call again."""
        now = self._loop.time()
        for pending in [*self._writes, *self._others, *self._open.values()]:
            making = why is None and pending.note == messages.ANSWER_PENDING
            limit_s = age_s + (messages.PENDING_ANSWER_TIMEOUT_S if making else 0.0)
            late = pending.kind in _OF_CLIENTS and now - pending.asked_at > limit_s
            if late and not pending.future.done():
                pending.future.set_exception(why or TimedOut("the leader has not answered"))
        self._writes = deque(p for p in self._writes if self._is_needed(p))
        self._others = deque(p for p in self._others if self._is_needed(p))
        self._open = {number: p for number, p in self._open.items() if self._is_needed(p)}

    def leave(self) -> None:
        """Let all calls of clients fail from now on, because this process is about to end."""
        self._left = True
        self.expire(0.0, _away())

    def _is_needed(self, pending: Pending) -> bool:
        """Whether the call still needs a result. Otherwise it is dropped."""
        if pending.future.done():
            self.weight -= pending.weight
            return False
        return True

    def notes(self) -> list[str]:
        """Why calls take longer, as the leader said."""
        pendings = (*self._writes, *self._others, *self._open.values())
        return list(dict.fromkeys(filter(None, (self.held, *(p.note for p in pendings)))))


def _away() -> ActorUnavailableError:
    """Ray's error for an actor that is restarting. Clients of all releases react to it."""
    return ActorUnavailableError("it is restarted", None)


def _number(pending: Pending) -> int:
    return pending.number
