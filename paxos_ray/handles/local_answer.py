"""The answer of a query in this process, which follows the object by itself."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Generic, TypeVar

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.response import Response
from paxos_ray.core.position import Position
from paxos_ray.handles.follower import Follower, Following
from paxos_ray.handles.log_stream import Stream
from paxos_ray.machines import LogEntry
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import IslandShutDown, TimedOut

T = TypeVar("T")

START_S = 30.0
"""How long to wait for the first answer, in seconds."""

LOOK_S = 1.0
"""How often to ask again if no call has changed the object, in seconds: timers may have."""

_ANSWER_S = 30.0
_AT_ONCE = 10_000  # entries that are read together


class LocalAnswer(Following, Generic[T]):
    """What a query returns, kept up to date in this process: `value` is read without a call.
    Created by the method `local_copy` of a query.

    It follows the object's calls, usually within milliseconds, and its timers within a second. For
    that, this process reads the log of the island. Answers are shared between readers: do not
    change them. While the island does not answer, the value stays as it is. Use it in a `with`, or
    end it with `close`.
    """

    def __init__(
        self, client: Client, object: str, ask: Callable[[], Response[T]], limit_s: float | None
    ) -> None:
        self._follower = _Follower(client, object, ask)
        self._begin(self._follower, object)
        try:
            self._until(lambda: self._follower.answers > 0, limit_s)
        except BaseException:
            self.close()
            raise

    @property
    def value(self) -> T:
        """The latest answer. Raises the error of the query instead, such as `UnknownObject` after
        the object was deleted; and `IslandShutDown`."""
        answer: T = self._follower.value()
        return answer

    def wait_for(self, told: Callable[[T], object], timeout_s: Duration | None = None) -> T:
        """Wait until `told` is true for the value, at most `timeout_s` seconds, and return the
        value. Raises `TimedOut`, and what `value` raises."""
        found: list[T] = []

        def look() -> bool:
            found[:] = [self._follower.value()]
            return bool(told(found[0]))

        self._until(look, limit_of(timeout_s))
        return found[0]

    def _until(self, look: Callable[[], bool], limit_s: float | None) -> None:
        self._await(self._follower, look, limit_s, "the value was not there in time")


class _Follower(Follower):
    """Keeps the answer up to date."""

    def __init__(self, client: Client, object: str, ask: Callable[[], Response[Any]]) -> None:
        super().__init__()
        self.answers = 0
        self._answer: Response[Any] = Response()
        self._client, self._object, self._ask = client, object, ask

    def value(self) -> Any:
        """The latest answer. Raises the error of the query, or the one that has ended the copy."""
        if self.ended is not None:
            raise self.ended
        return self._answer.result()

    # -- in the thread -----------------------------------------------------------------------

    def _open(self) -> Stream:
        return Stream(self._client.link.pinned(), None, _ANSWER_S)

    def _follow(self, stream: Stream) -> None:
        self._read(stream.position)
        while not stream.closed:
            due, touched = time.monotonic() + LOOK_S, False
            while not touched and (left_s := due - time.monotonic()) > 0:
                with suppress(TimedOut):
                    entry = stream.get(left_s)
                    if entry is None:
                        return
                    touched = self._touches(entry)
            with suppress(TimedOut):  # what is there already needs one answer
                for _ in range(_AT_ONCE):
                    stream.get(0)
            if not self._closed:
                self._read(stream.position)

    def _touches(self, entry: LogEntry) -> bool:
        """Whether the entry may have changed the object: it calls it, or has its name among the
        arguments."""
        return any(
            each.object == self._object
            or any(type(value) is str and value == self._object for value in each.arguments)
            for each in entry.operations
        )

    def _read(self, position: Position | None) -> None:
        """Ask for an answer that reflects this position at least."""
        if position is not None:
            shared_loop().call_soon_threadsafe(self._client.replica_reads.saw, position)
        answer = self._ask()
        with suppress(Exception):  # the reader gets it
            answer.result(_ANSWER_S)
        if not answer.done():
            raise TimedOut("the island does not answer")
        if isinstance(answer.error, IslandShutDown):
            raise answer.error
        with self.changed:
            self._answer, self.problem = answer, None
            self.answers += 1
            self.changed.notify_all()


keep_names(__name__)
