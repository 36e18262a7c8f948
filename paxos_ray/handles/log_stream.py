"""Iterates over the entries in an island's log."""

import os
import weakref
from typing import Any

from paxos_ray.client.interfaces import Link
from paxos_ray.client.live_iterator import OWN, LiveIterator, Own
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.log_entries import LogEntry, read_entry
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.procession import Absent
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument

AHEAD_BYTES = 4 << 20
"""The default limit on prefetched entries, in bytes."""


class Stream(LiveIterator[LogEntry]):
    """An iterator over an island's committed log entries, returned by `Island.log`.

    It yields each entry once, in order, and supports `for` and `async for`. It continues across
    government changes and the loss of a citizen. It ends when it is closed or when the island is
    shut down or recovered. An error is raised only after all earlier entries have been returned.

    Entering the stream as a context manager waits until its starting position is known, so the
    stream includes the entries for all later calls.

    Streams are distributed across the citizens, with the leader used least. Each stream prefetches
    up to `ahead_bytes` (default: 4 MiB).

    Raises:
        EntryGone: The reader was too slow, and the next entries were trimmed.
        IslandShutDown: The island was shut down before the stream started.
        InvalidArgument: There is no log entry at the position `since`.
        TimedOut: No entry arrived within `timeout_s`. You can keep iterating.
        RayNotInitialised: Ray was shut down in this process.
    """

    def __init__(
        self,
        link: Link,
        since: Position | None,
        timeout_s: Duration | None,
        ahead_bytes: int = AHEAD_BYTES,
    ) -> None:
        if since is not None and type(since) is not Position:
            raise InvalidArgument(f"since must be a Position, not {since!r}")
        from paxos_ray.client.streams.log_reader import LogReader

        ahead_bytes = integer("ahead_bytes", ahead_bytes, least=1)
        self._reader = LogReader(link, since, ahead_bytes)
        super().__init__(self._reader.cursor.notifier, timeout_s)
        self._link = link
        self._pid = os.getpid()  # a forked child has no event loop to fetch entries
        self._reader.start()
        self._end = weakref.finalize(self, self._reader.close)  # also runs on garbage collection
        self._end.atexit = False  # see `program_end`

    def __repr__(self) -> str:
        return f"Stream(the log of island {self._link.island!r}, at {self.position})"

    def __reduce__(self) -> Any:
        raise TypeError("a stream cannot be pickled: pass the island and stream.position instead")

    @property
    def position(self) -> Position | None:
        """The position of the last entry returned, or else the starting position.

        Pass it as `since` to resume from here in another stream. It is None until the starting
        position is known.
        """
        return self._reader.cursor.position

    def get(self, timeout_s: Duration | Own | None = OWN) -> LogEntry | None:
        """Return the next entry, or None if the stream has ended.

        This method can also raise the errors listed for `Stream`.

        Args:
            timeout_s: Maximum time to wait, in seconds, or None to wait forever. Defaults to the
                timeout passed to `Island.log`.

        Raises:
            InvalidArgument: `timeout_s` is invalid.
        """
        return self._next(timeout_s)

    async def get_async(self, timeout_s: Duration | Own | None = OWN) -> LogEntry | None:
        """Async version of `get`. No entry is lost if the call is cancelled.

        Args:
            timeout_s: Maximum time to wait, in seconds, or None to wait forever. Defaults to the
                timeout passed to `Island.log`.
        """
        return await self._next_async(timeout_s)

    def close(self) -> None:
        """Stop reading and discard prefetched entries. Safe to call more than once."""
        self._end()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return not self._end.alive

    def _take(self) -> LogEntry | Absent:
        if self._pid != os.getpid():
            self._link.check()
        record = self._reader.cursor.take()
        return record if isinstance(record, Absent) else read_entry(*record)

    def _poll_start(self) -> Absent | None:
        return self._reader.poll_start()


keep_names(__name__)
