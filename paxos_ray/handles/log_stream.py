"""Reading the log of an island: iterate over its entries."""

from __future__ import annotations

import asyncio
import os
import weakref
from typing import Any

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import Link
from paxos_ray.client.live_iterator import OWN, LiveIterator, Notifier, Own
from paxos_ray.client.streams.log_reader import WAIT_S, LogReader
from paxos_ray.core.position import Position
from paxos_ray.machines import LogEntry, read_entry
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.procession import EMPTY, END, Absent, Throttle
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument, IslandShutDown, RayNotInitialised
from paxos_ray.wire.messages import Record, record_weight

AHEAD_BYTES = 4 << 20
"""Default limit of the entries that are fetched ahead, in bytes."""


class Stream(LiveIterator[LogEntry]):
    """Iterates over the committed entries of an island's log, in order, each once. Created by
    `Island.log`.

    It works with `for` and `async for`, and continues when the government changes or a citizen is
    lost. It ends when it is closed, or the island is shut down or recovered. Errors are raised
    after the entries before them:

    - `EntryGone`: the reader was too slow, and the next entries were trimmed.
    - `IslandShutDown`: the island was shut down before the stream began.
    - `InvalidArgument`: no log entry has the position `since`.
    - `TimedOut`: there was no entry within `timeout_s`. You can continue afterwards.
    - `RayNotInitialised`: Ray was shut down in this process.

    Used as a context manager, it first waits until its starting position is known: it then returns
    the entries of all later calls.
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
        ahead_bytes = integer("ahead_bytes", ahead_bytes, least=1)
        super().__init__(Notifier(), timeout_s)
        self._link = link
        self._pid = os.getpid()  # a forked child has no event loop that fetches
        self._position = since
        self._pump = _Pump(LogReader(link, since), ahead_bytes, self._calls)
        self._end = weakref.finalize(self, self._pump.close)  # also if it is garbage collected
        self._end.atexit = False  # see `program_end`

    def __repr__(self) -> str:
        return f"Stream(the log of island {self._link.island!r}, at {self.position})"

    def __reduce__(self) -> Any:
        raise TypeError("a stream cannot be pickled: pass the island and stream.position instead")

    @property
    def position(self) -> Position | None:
        """The position of the last entry returned, or the starting position. Pass it as `since` to
        continue from here with another stream. None until the starting position is known."""
        return self._pump.began_at if self._position is None else self._position

    def get(self, timeout_s: Duration | Own | None = OWN) -> LogEntry | None:
        """The next entry, or None if the stream has ended. Waits at most `timeout_s` seconds (None:
        no limit; by default, the limit given to `Island.log`). Raises the errors of the stream, and
        `InvalidArgument`."""
        return self._next(timeout_s)

    async def get_async(self, timeout_s: Duration | Own | None = OWN) -> LogEntry | None:
        """Async version of `get`. Cancelling it loses no entry."""
        return await self._next_async(timeout_s)

    def close(self) -> None:
        """Stop reading. Entries that were fetched but not returned are dropped. Further calls do
        nothing."""
        self._end()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return not self._end.alive

    def _take(self) -> LogEntry | Absent:
        if self._pid != os.getpid():
            self._link.check()
        if self.closed:
            return END
        record = self._pump.take()
        if isinstance(record, Absent):
            return record
        entry = read_entry(*record)
        self._position = record.position
        return entry

    def _poll_start(self) -> Absent | None:
        return self._pump.stand()


class _Pump:
    """Fetches entries ahead, in the event loop of the clients. It has no reference to its stream,
    so that the stream can be garbage collected."""

    def __init__(self, reader: LogReader, ahead_bytes: int, calls: Notifier) -> None:
        self.began_at: Position | None = None
        self.stands = False
        """Whether the starting position is known, or fetching has failed."""
        self._reader = reader
        self._calls = calls
        self._error: Exception | None = None
        self._throttle: Throttle[Record] = Throttle(record_weight, ahead_bytes)
        self._outlet = self._throttle.shifter()
        self._fetching = asyncio.run_coroutine_threadsafe(self._fetch(), shared_loop())

    async def _fetch(self) -> None:
        """Fetch entries until closed or an error occurs."""
        try:
            await self._reader.begin()
            self.began_at = self._reader.position
            while True:
                records = await self._reader.read(WAIT_S if self.stands else 0.0)
                if not self.stands and not self._reader.search.on:
                    self.stands = True
                    self._calls.ring()
                for record in records:
                    await self._throttle.enqueue_async(record)
                    self._calls.ring()
        except IslandShutDown as error:
            if self.began_at is None:
                self._error = error
        except Exception as error:  # noqa: BLE001 - it is raised in the reader
            self._error = error
        except SystemExit:  # raised by Ray in threads that wait for it during its shutdown
            self._error = RayNotInitialised("Ray was shut down in this process")
        self._throttle.end()
        self.stands = True
        self._calls.ring()

    def take(self) -> Record | Absent:
        """The next entry that was fetched. After the last one, raises the error that ended the
        fetching."""
        found = self._outlet.shift()
        if found is END and self._error is not None:
            raise self._error
        return found

    def stand(self) -> Absent | None:
        """`EMPTY` until the starting position is known. Raises the error that prevents it."""
        if self._error is not None and not len(self._throttle):
            raise self._error
        return None if self.stands else EMPTY

    def close(self) -> None:
        """Stop fetching."""
        self._fetching.cancel()
        self.stands = True
        self._calls.ring()


keep_names(__name__)
