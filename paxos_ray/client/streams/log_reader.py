"""Reads an island's log from its citizens, in order and without gaps.

Entries come directly from the citizens, preferably not the leader, and never through the
coordinator. When there is nothing new, the coordinator tells which citizens have new entries as
soon as there are any. If it is away, the citizens are polled instead.
"""

from __future__ import annotations

import asyncio
import random

from paxos_ray.client.citizen_directory import CitizenDirectory, Pause, TrimSearch, result_of
from paxos_ray.client.interfaces import CallFailed, Link, ProcessEnded
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import ABSENT, GONE
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import (
    EntryGone,
    InvalidArgument,
    NotAdmitted,
    RayNotInitialised,
    shut_down_error,
)
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import UNKNOWN, ClientAnswer, LogExtract, Record

ENTRIES = 1_000
BYTES = 1 << 20
"""The most entries, and bytes, requested in one call. A single larger entry is sent all the
same."""

WAIT_S = 2.0
"""How long the coordinator waits for new entries, and how long to wait for a citizen's answer, in
seconds."""


class LogReader:
    """A reader's position in the log. Used in an event loop, by one task."""

    def __init__(self, link: Link, since: Position | None) -> None:
        self.position = since
        """The position of the last entry read; None until the starting position is known."""
        self._link = link
        self._citizens = CitizenDirectory(link)
        self._citizen: str | None = None  # the id of the citizen to read from
        self.search = TrimSearch()
        """Whether a citizen has trimmed the next entries, and which were asked for them."""
        self._looked = False  # whether `_look` was called since the last entry
        self._pause = Pause()

    async def begin(self) -> None:
        """Find out where the log ends, and start there unless a position was given. Raises
        `InvalidArgument` for a position after the end; `IslandShutDown`, `RayNotInitialised`."""
        answer: ClientAnswer | None = None
        while answer is None:
            try:
                asked = result_of(self._link.coordinator, "read", seal([]), limit_s=5 * WAIT_S)
                answer = unseal(await asked)
            except Exception as error:  # noqa: BLE001 - `_failed` decides
                await self._failed(error)
        if self.position is None:
            self.position = answer.position
        elif self.position > answer.position:
            raise InvalidArgument(
                f"the log ends at {answer.position}: {self.position} is not in it"
            )

    async def read(self, wait_s: float = WAIT_S) -> tuple[Record, ...]:
        """The next entries; none if there were none within `wait_s` seconds, or no citizen
        answered.

        Raises `EntryGone`, `InvalidArgument` for a position that no entry has, `IslandShutDown`,
        `RayNotInitialised`.
        """
        assert self.position is not None, "begin comes first"
        if self._citizen is None:
            await self._look(wait_s)
        id, asked = self._citizen, (self.position, ENTRIES, BYTES)
        if id is None:
            return ()
        try:
            sealed = await self._citizens.result_of(id, "extract", *asked, limit_s=WAIT_S)
            extract = from_fields(LogExtract, unseal(sealed))
        except (CallFailed, TimeoutError, ValueError, RayNotInitialised):
            self._link.check()
            self._avoid(id)
            return ()
        if extract.records:
            self.search.found()
            self._pause.over()
            self._looked = False
            self.position = extract.records[-1].position
        elif extract.verdict == UNKNOWN:
            raise InvalidArgument(f"no entry of the log has the position {self.position}")
        elif extract.verdict == GONE:
            await self._gone(id, extract.earliest)
        elif extract.verdict == ABSENT:
            self._avoid(id)
        else:
            if self._looked:  # the coordinator was wrong, and may be wrong again
                await self._rest()
            await self._look(wait_s)
        return extract.records

    # -- choosing a citizen --------------------------------------------------------------------

    async def _look(self, wait_s: float) -> None:
        """Wait until some citizen has new entries, and choose one: the same as before, if
        possible."""
        self._looked = True
        asked, limit_s = (self.position, self._citizen, wait_s), wait_s + WAIT_S
        holders: tuple[str, ...]
        try:
            holders = await result_of(self._link.coordinator, "holders", *asked, limit_s=limit_s)
        except Exception as error:  # noqa: BLE001 - `_failed` decides
            await self._failed(error)
            holders = await self._citizens.ids()
        if self._citizen is not None and self._citizen in holders:
            return
        self._citizen = None
        able = self._citizens.able(holders)
        fresh = self.search.left(able) or able
        if fresh:
            # The coordinator names the leader last. Avoid it, as it has the most work.
            self._citizen = random.choice(fresh[:-1] or fresh)
        elif holders:
            await self._rest()

    def _avoid(self, id: str) -> None:
        self._citizens.avoid(id)
        self._citizen = None

    async def _gone(self, id: str, earliest: Position) -> None:
        """This citizen has trimmed the next entries; another may still have them."""
        self.search.gone(id, earliest)
        self._citizen = None
        all_ids = await self._citizens.ids()
        if self.search.in_vain(all_ids):
            assert self.position is not None
            raise EntryGone(self.position, self.search.earliest)
        able = self._citizens.able(self.search.left(all_ids))
        if able:
            self._citizen = able[0]
        else:
            await self._rest()

    # -- when something fails -----------------------------------------------------------------

    async def _failed(self, error: Exception) -> None:
        """Raises the error if it ends all reading. Other errors may pass: waits a little."""
        self._link.check()
        if isinstance(error, NotAdmitted):
            raise error
        if isinstance(error, ProcessEnded):
            raise shut_down_error(self._link.island) from None
        await self._rest()

    async def _rest(self) -> None:
        """Wait a little, longer each time until an entry is read."""
        await asyncio.sleep(self._pause.next_s())
