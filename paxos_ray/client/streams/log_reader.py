"""Reads an island's log from its citizens, in order and without gaps.

Entries come directly from a citizen, preferably not the leader, and never pass through the
coordinator. Once the reader has caught up, the coordinator reports which citizens have new entries
as soon as there are any. While the coordinator is lost, its deputy does that. If neither is
available, the reader polls the citizens instead.
"""

import asyncio
import random
from concurrent.futures import Future

from paxos_ray.client.citizen_directory import CitizenDirectory, result_of
from paxos_ray.client.event_loop import Waker, in_thread, shared_loop
from paxos_ray.client.interfaces import CallFailed, Link, ProcessEnded
from paxos_ray.client.streams.cursor import MAX_RETRY_DELAY_S, RETRY_DELAY_S, Cursor
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import ABSENT, GONE
from paxos_ray.procession import EMPTY, Absent
from paxos_ray.retry import Backoff
from paxos_ray.wire import calls
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import (
    EntryGone,
    InvalidArgument,
    NotAdmitted,
    RayNotInitialised,
    shut_down_error,
)
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import UNKNOWN, ClientAnswer, LogExtract, Record, record_weight

MAX_ENTRIES = 1_000
MAX_BYTES = 1 << 20
"""The maximum entries and bytes requested per call. A single larger entry is still sent."""

LONG_POLL_S = 2.0
"""How long the coordinator waits for new entries, and the timeout for a citizen's response."""


class LogReader:
    """Fills one log stream's cursor, prefetching up to `ahead_bytes` bytes.

    The reader holds no reference to the stream, so that the stream can be garbage collected.
    """

    def __init__(self, link: Link, since: Position | None, ahead_bytes: int = MAX_BYTES) -> None:
        self.cursor: Cursor[Record] = Cursor(since, ahead_bytes)
        self._link = link
        self._citizens = CitizenDirectory(link)
        self._backoff = Backoff(RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        self._asked_holders = False  # whether the coordinator was asked since the last entry
        self._asks_deputy = False  # from a failed call until the deputy has no answer
        self._started = False  # whether the first read has shown that the next entries exist
        self._fetching: Future[None] | None = None

    # -- for the stream -----------------------------------------------------------------------

    def start(self) -> None:
        """Fetch entries on the clients' event loop until `close` is called or an error occurs."""
        self._fetching = asyncio.run_coroutine_threadsafe(self._run(), shared_loop())

    def poll_start(self) -> Absent | None:
        """Return `EMPTY` until the starting position is known and confirmed not to be trimmed.

        Raises any error that prevents the stream from starting.
        """
        settled = self._started or self.cursor.over  # read first: an error may arrive at any time
        self.cursor.poll_start()
        return None if settled else EMPTY

    def close(self) -> None:
        """Stop fetching and close the cursor."""
        if self._fetching is not None:
            self._fetching.cancel()
        self.cursor.close()

    # -- fetching -----------------------------------------------------------------------------

    async def _run(self) -> None:
        try:
            await self.begin()
            await self._fill()
        except Exception as error:  # noqa: BLE001 - re-raised in the stream
            self.cursor.end(error)
        except SystemExit:  # Ray raises this in threads that are waiting on it when it shuts down
            self.cursor.end(RayNotInitialised("Ray was shut down in this process"))

    async def _fill(self) -> None:
        cursor, has_room = self.cursor, asyncio.Event()
        cursor.on_room = Waker(asyncio.get_running_loop(), has_room.set)
        while not cursor.over:
            records = await self.read(LONG_POLL_S if self._started else 0.0)
            if not self._started and not cursor.search.active:
                self._started = True
                cursor.notifier.notify()
            for record in records:
                while not cursor.offer(record, record_weight(record)):
                    has_room.clear()
                    await has_room.wait()

    async def begin(self) -> None:
        """Find the end of the log, and start there unless a position was given.

        A position beyond the end fails the cursor. Raises `IslandShutDown` or `RayNotInitialised`.
        """
        answer: ClientAnswer | None = None
        read = calls.read(seal([]))
        call = result_of(self._link.coordinator, read, limit_s=LONG_POLL_S)
        while answer is None:
            try:
                answer = unseal(await call)
            except Exception as error:  # noqa: BLE001 - `_raise_or_back_off` decides
                await self._raise_or_back_off(error)
                # The coordinator may be lost. A query reaches its deputy, but needs a thread.
                call = in_thread(lambda: self._link.query(read).wait(5 * LONG_POLL_S))
        self.cursor.begin(answer.position)
        self.cursor.check(answer.position)

    async def read(self, wait_s: float = LONG_POLL_S) -> tuple[Record, ...]:
        """Return the entries after the position the cursor has reached, without buffering them.

        Returns no entries if none arrive within `wait_s` seconds or no citizen responds.

        Raises `EntryGone`, `IslandShutDown`, `RayNotInitialised`, or `InvalidArgument` if no entry
        has that position.
        """
        cursor, since = self.cursor, self.cursor.reached
        assert since is not None, "call begin first"
        if cursor.citizen is None:
            await self._choose_citizen(wait_s)
        id, call = cursor.citizen, calls.extract(since, MAX_ENTRIES, MAX_BYTES)
        if id is None:
            return ()
        try:
            sealed = await self._citizens.result_of(id, call, limit_s=LONG_POLL_S)
            extract = from_fields(LogExtract, unseal(sealed))
        except CallFailed, TimeoutError, ValueError, RayNotInitialised:
            self._link.check()
            self._drop(id)
            return ()
        if extract.records:
            cursor.search.found()
            self._backoff.reset()
            self._asked_holders = False
        elif extract.verdict == UNKNOWN:
            raise InvalidArgument(f"no log entry has the position {since}")
        elif extract.verdict == GONE:
            cursor.search.trimmed(id, extract.earliest)
            await self._search(since)
        elif extract.verdict == ABSENT:
            self._drop(id)
        else:
            if self._asked_holders:  # the coordinator was wrong, and may be wrong again
                await self._back_off()
            await self._choose_citizen(wait_s)
        return extract.records

    # -- choosing a citizen --------------------------------------------------------------------

    async def _choose_citizen(self, wait_s: float) -> None:
        """Wait until a citizen has new entries and choose it, preferring the current one."""
        self._asked_holders = True
        cursor = self.cursor
        holders = await self._await_holders(wait_s)
        if cursor.citizen is not None and cursor.citizen in holders:
            return
        cursor.citizen = None
        available = self._citizens.available(holders)
        candidates = cursor.search.candidates(available) or available
        if candidates:
            # The coordinator lists the leader last. Avoid it, because it is the busiest.
            cursor.citizen = random.choice(candidates[:-1] or candidates)
        elif holders:
            await self._back_off()
        else:
            self._link.check()  # an in-process island still responds after it has stopped

    async def _await_holders(self, wait_s: float) -> tuple[str, ...]:
        """Return the citizens with new entries, or all citizens if no relay can tell."""
        link, since = self._link, self.cursor.reached
        assert since is not None
        query = calls.holders(since, self.cursor.citizen, wait_s)
        limit_s = wait_s + LONG_POLL_S
        holders: tuple[str, ...] | None = None
        if self._asks_deputy:
            holders = await link.ask_deputy(query, limit_s=limit_s)
            self._asks_deputy = holders is not None
        if holders is None:
            try:
                holders = await result_of(link.coordinator, query, limit_s=limit_s)
            except Exception as error:  # noqa: BLE001 - `_raise_or_back_off` decides
                await self._raise_or_back_off(error)
                self._asks_deputy = True
                holders = await self._citizens.ids()
        return holders

    def _drop(self, id: str) -> None:
        self._citizens.drop(id)
        self.cursor.citizen = None

    async def _search(self, since: Position) -> None:
        """Choose a citizen that may still have the entries after `since`, or raise `EntryGone`."""
        cursor = self.cursor
        cursor.citizen = None
        all_ids = await self._citizens.ids()
        if cursor.search.exhausted(all_ids):
            raise EntryGone(since, cursor.search.earliest)
        candidates = self._citizens.available(cursor.search.candidates(all_ids))
        if candidates:
            cursor.citizen = candidates[0]
        else:
            await self._back_off()

    # -- failures -----------------------------------------------------------------------------

    async def _raise_or_back_off(self, error: Exception) -> None:
        """Raise the error if it is fatal. Otherwise, it may be transient, so back off."""
        self._link.check()
        if isinstance(error, NotAdmitted):
            raise error
        if isinstance(error, ProcessEnded):
            raise shut_down_error(self._link.island) from None
        await self._back_off()

    async def _back_off(self) -> None:
        """Sleep, with exponential backoff until an entry is read."""
        await asyncio.sleep(self._backoff.next_s())
