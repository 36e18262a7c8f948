"""The result of a query, kept up to date in this process."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.core.position import Position
from paxos_ray.handles.follower import CopyFollower, LocalView
from paxos_ray.handles.log_stream import Stream
from paxos_ray.machines.replica.log_entries import LogEntry
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import IslandShutDown, TimedOut

FIRST_ANSWER_TIMEOUT_S = 30.0
"""The default timeout for the first result, in seconds."""

REFRESH_INTERVAL_S = 1.0
"""The polling interval while no call changes the object, since its timers may still change it."""

_ANSWER_TIMEOUT_S = 30.0
_BATCH_ENTRIES = 10_000  # log entries read per batch


class LocalAnswer[T](LocalView):
    """A query result that is kept up to date in this process.

    A query's `local_copy` method returns this object. Reading `value` does not call the island.

    The value usually reflects calls to the object within milliseconds, and its timers within a
    second. This process reads the island's log to detect changes. Results are shared between
    readers, so do not modify them. While the island is not responding, the value stays unchanged.
    Use this object in a `with` block, or call `close` when you are done.
    """

    def __init__(
        self,
        client: Client,
        object: str,
        send_query: Callable[[], Response[T]],
        limit_s: float | None,
    ) -> None:
        self._follower = _AnswerFollower(client, object, send_query)
        self._start(self._follower, object)
        try:
            self._wait_for(lambda: self._follower.answers > 0, limit_s)
        except BaseException:
            self.close()
            raise

    @property
    def value(self) -> T:
        """The latest result.

        If the query failed, reading this property raises its error, such as `UnknownObject` after
        the object is deleted.

        Raises:
            IslandShutDown: The island was shut down.
        """
        answer: T = self._follower.value()
        return answer

    def wait_for(self, told: Callable[[T], object], timeout_s: Duration | None = None) -> T:
        """Wait until the value satisfies a predicate and return the value.

        This method can also raise the same errors as `value`.

        Args:
            told: The predicate, which is called with the value.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The predicate did not become true in time.
        """
        latest: list[T] = []

        def predicate() -> bool:
            latest[:] = [self._follower.value()]
            return bool(told(latest[0]))

        self._wait_for(predicate, limit_of(timeout_s))
        return latest[0]

    def _wait_for(self, predicate: Callable[[], bool], limit_s: float | None) -> None:
        self._wait_until(
            self._follower, predicate, limit_s, "the expected value did not arrive in time"
        )


class _AnswerFollower(CopyFollower):
    """Keeps the query result up to date."""

    def __init__(
        self, client: Client, object: str, send_query: Callable[[], Response[Any]]
    ) -> None:
        super().__init__()
        self.answers = 0
        self._answer: Response[Any] = Response()
        self._client, self._object, self._send_query = client, object, send_query

    def value(self) -> Any:
        """Return the latest result, or raise the query's error or the one that ended the copy."""
        if self.ended is not None:
            raise self.ended.with_traceback(None)
        return self._answer.result()

    # -- in the follower thread --------------------------------------------------------------

    def _open(self) -> Stream:
        return Stream(self._client.link.pinned(), None, _ANSWER_TIMEOUT_S)

    def _follow(self, stream: Stream) -> None:
        self._refresh(stream.position)
        while not stream.closed:
            next_refresh, touched = Deadline(REFRESH_INTERVAL_S), False
            while not touched and (left_s := next_refresh.left_s()) > 0:
                with suppress(TimedOut):
                    entry = stream.get(left_s)
                    if entry is None:
                        return
                    touched = self._touches(entry)
            with suppress(TimedOut):  # one query covers all entries received so far
                for _ in range(_BATCH_ENTRIES):
                    stream.get(0)
            if not self._closed:
                self._refresh(stream.position)

    def _touches(self, entry: LogEntry) -> bool:
        """Return whether the entry may have changed the object.

        It may have if it calls the object or has the object's name among its arguments.
        """
        return any(
            operation.object == self._object
            or any(type(value) is str and value == self._object for value in operation.arguments)
            for operation in entry.operations
        )

    def _refresh(self, position: Position | None) -> None:
        """Fetch a result that is at least as recent as the given position."""
        if position is not None:
            shared_loop().call_soon_threadsafe(self._client.replica_reads.saw, position)
        answer = self._send_query()
        with suppress(Exception):  # re-raised to the reader
            answer.result(_ANSWER_TIMEOUT_S)
        if not answer.done():
            raise timed_out("the island is not responding")
        if isinstance(answer.error, IslandShutDown):
            raise answer.error
        with self.changed:
            self._answer, self.last_error = answer, None
            self.answers += 1
            self.changed.notify_all()


keep_names(__name__)
