"""Answers linearizable reads at the leader, after a majority has confirmed its leadership.

A read is answered at once if that takes at most `AT_ONCE_S`. Otherwise a background thread answers
it. The thread holds the citizen's lock only for `AT_ONCE_S` at a time, and encodes the replies
without it. They are delivered with the citizen's next turn. Each query is answered from a state
that is not older than the confirmation, so all reads are linearizable.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, MutableMapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from queue import SimpleQueue
from typing import Any, NamedTuple

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines import FIRST, Operation, Replica, Reply
from paxos_ray.machines.classes.results import without_digests
from paxos_ray.machines.replica.event_buffer import heft_of
from paxos_ray.machines.replica.long_answers import LongAnswer, answer_query, limit_size
from paxos_ray.machines.replies import encode_replies, write_replies
from paxos_ray.serving.pauses import with_pauses
from paxos_ray.wire import messages
from paxos_ray.wire.codec import PickleSink, is_long, seal, unseal
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.messages import CallResult, ClientAnswer, RelayedCall

log = logging.getLogger("paxos_ray")

AT_ONCE_S = 0.02
"""How long queries may keep a citizen from its other work, in seconds. The last one may take
longer."""

PAUSES = 0.5
"""How long the pauses are while replies are encoded, as a fraction of that time."""

LONG = 1 << 20
"""Replies above this size in bytes (see `heft_of`) take milliseconds to encode."""

_PAUSE_S = 0.005  # between the steps of a read with many queries


@dataclass(slots=True)
class Job:
    """A read with several queries. `found` has the replies so far, from states up to `position`."""

    owner: str
    number: int
    queries: Sequence[Operation]
    asked_at: float
    version: int  # the version of messages for the answer
    found: list[Reply | LongAnswer] = field(default_factory=list)
    position: Position = NOTHING
    level: int = FIRST

    def go_on(self, replica: Replica) -> bool:
        """Answer some more queries, for `AT_ONCE_S`. Returns whether all are answered. The caller
        must hold the citizen's lock."""
        answer_queries(replica, self.queries, self.found)
        self.position, self.level = replica.applied, replica.level
        return len(self.found) == len(self.queries)


class ReplicaAccess(NamedTuple):
    """The application's state at a citizen, as needed to answer reads.

    - `lock`: the lock of the citizen.
    - `replica`, `stateful`: return the state, and whether it is complete.
    - `most`: the largest reply to a query, in bytes.
    """

    lock: AbstractContextManager[Any]
    replica: Callable[[], Replica]
    stateful: Callable[[], bool]
    most: int


class LeaderReads:
    """Answers the reads at one citizen. `results` gets the answers that were made in the
    background, by the id of the caller."""

    def __init__(
        self, state: ReplicaAccess, results: MutableMapping[str, list[CallResult]]
    ) -> None:
        self._state = state
        self._results = results
        self._jobs: SimpleQueue[Job] = SimpleQueue()
        self._thread: threading.Thread | None = None

    def read(self, call: RelayedCall, owner: str) -> CallResult:
        """The answer to a read, or a note that it is being made in the background. An invalid read
        is refused. The caller must hold the lock."""
        if not self._state.stateful():
            return CallResult(call.number, messages.RETRY, "")
        try:
            job = Job(owner, call.number, unseal(call.payload), time.monotonic(), call.version)
            if job.go_on(self._state.replica()) and not takes_long(job.found):
                return self._done(job)
        except Exception as error:  # noqa: BLE001 - an invalid read must not harm others
            return self._refused(call.number, error)
        self._jobs.put(job)
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name="answers", daemon=True)
            self._thread.start()
        return CallResult(call.number, messages.WAITS, messages.ANSWER_PENDING)

    def _done(self, job: Job) -> CallResult:
        answer = ClientAnswer(job.position, encode_answers(job.found, self._state.most), job.level)
        return CallResult(
            job.number, messages.DONE, seal(answer, is_long(answer.replies), job.version)
        )

    def _refused(self, number: int, error: Exception) -> CallResult:
        if isinstance(error, NotAdmitted):
            return CallResult(number, messages.REFUSED, error)
        log.error("a read could not be answered", exc_info=error)
        return CallResult(number, messages.REFUSED, f"{type(error).__name__}: {error}")

    # -- in the background --------------------------------------------------------------------

    def _work(self) -> None:
        while True:
            job = self._jobs.get()
            if time.monotonic() - job.asked_at < messages.PENDING_ANSWER_TIMEOUT_S:
                try:
                    result = self._make(job)
                except Exception as error:  # noqa: BLE001 - later reads must still be answered
                    result = self._refused(job.number, error)
                with self._state.lock:
                    self._results.setdefault(job.owner, []).append(result)

    def _make(self, job: Job) -> CallResult:
        whole = len(job.found) == len(job.queries)
        while not whole:
            time.sleep(_PAUSE_S)
            with self._state.lock:
                if not self._state.stateful():
                    return CallResult(job.number, messages.RETRY, "")
                whole = job.go_on(self._state.replica())
        return self._done(job)


def answer_queries(
    replica: Replica, queries: Sequence[Operation], found: list[Reply | LongAnswer]
) -> None:
    """Answer further `queries` in order, and append their replies to `found`. Begins no further
    query after `AT_ONCE_S` seconds."""
    end = time.monotonic() + AT_ONCE_S
    with without_digests():
        while len(found) < len(queries):
            found.append(answer_query(replica, queries[len(found)]))
            if time.monotonic() > end:
                break


def takes_long(found: Iterable[Reply | LongAnswer]) -> bool:
    """Whether these replies take so long to encode that it should be done in the background."""
    left = LONG
    for each in found:
        if isinstance(each, LongAnswer):
            return True
        if type(each.value) is not int:  # most replies are integers
            left -= heft_of(each.value, left)
            if left < 0:
                return True
    return False


def encode_answers(found: Iterable[Reply | LongAnswer], most: int) -> bytes:
    """The replies as bytes. They are encoded in steps, so that other threads can run in between. A
    reply above `most` bytes becomes the error `TooLarge`."""
    replies = [
        with_pauses(each.encode(most), PAUSES)
        if isinstance(each, LongAnswer)
        else limit_size(each, most)
        for each in found
    ]
    if all(type(reply.value) is int for reply in replies):
        return encode_replies(replies)
    sink = PickleSink()
    write_replies(replies, sink)
    return sink.getvalue()
