"""Ensures that every voter has all the large values that the island's state references.

Clients send new values to the voters (see `wire.large_values`). When a citizen becomes a voter
later, the coordinator copies its missing values from other citizens. When polled, citizens also
delete values that are no longer referenced. A corrupt copy counts as missing, so it is replaced in
the same way.
"""

import asyncio
import time
from collections.abc import Iterable
from itertools import chain

from ray.exceptions import RayTaskError

from paxos_ray.coordinator.maintenance.lost_values import (
    MAX_NAMED,
    Lacking,
    describe_lost,
    record_lost,
)
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.system.logs import log
from paxos_ray.transport.peer import PendingCall
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import Content

POLL_INTERVAL_S = 5.0
"""How often the citizens are polled when nothing changes, in seconds."""

MIN_INTERVAL_S = 0.5
"""The minimum time between comparisons."""

REPORT_DELAY_S = 5.0
"""How long to wait before reporting lost values, in seconds.

The wait restarts whenever a value turns up or a citizen joins, because a restore sends its values
only once the island has reached its target size.
"""

PARALLEL_PIECES = 4
"""The number of pieces of a value that are copied concurrently."""

_PIECE_TIMEOUT_S = 60.0
_ANSWER_TIMEOUT_S = 10.0


class LargeValueRepair:
    """Copies large values between the citizens of one island."""

    def __init__(self, router: Router) -> None:
        self.copying: dict[str, int] = {}
        """The number of values that each voter still needs to receive."""
        self._router = router
        self._has_values: bool | None = None  # None until known
        self._complete_in = -1  # the number of the last government whose voters had every value
        self._lost: Lacking = {}  # values that no citizen has
        self._reported: Lacking = {}  # the lost values that appear in the log and the status
        self._report_at = 0.0
        self._government_number = -1  # at the last comparison
        self._searched: set[Member] = set()  # the citizens that were asked for the lost values
        self._full: dict[str, str] = {}  # voter ID -> why it cannot store a value

    def can_spare(self, others: bool) -> bool:
        """Return whether a citizen may leave now.

        Always true if there are no large values. Otherwise, every voter must have every value that
        is not lost, and `others` (whether other citizens are leaving) must be false.
        """
        if self._has_values is False:
            return True
        return not others and self._complete_in == self._router.known

    @property
    def lost(self) -> int:
        """The number of values that are known to be lost."""
        return len(self._reported)

    def describe(self) -> list[str]:
        """Return lines for the island's status."""
        lines = [f"{id} gets {count:,} large values" for id, count in self.copying.items()]
        lines += [f"{id} cannot take a large value: {why}" for id, why in self._full.items()]
        return [*lines, describe_lost(self._reported)] if self._reported else lines

    async def run(self) -> None:
        """Run forever, comparing the citizens' values periodically and after each change."""
        seen = -1
        while True:
            try:
                done = await self._compare()
            except Exception:
                log.exception("island %s: copying large values failed", self._router.island)
                done = True
            await asyncio.sleep(MIN_INTERVAL_S)
            if done:
                seen = await self._router.changed.wait(seen, POLL_INTERVAL_S)

    async def _compare(self) -> bool:
        """Compare the citizens' values and copy the missing ones.

        Returns True if no voter was missing any.
        """
        router, government = self._router, self._router.government
        members = [m for m in router.members.values() if m.able and router.has(m)]
        if government is None or not all(m.introduction for m in members):
            return False
        limit = MAX_NAMED + len(self._lost)
        answers = await asyncio.gather(*(self._lacking(member, limit) for member in members))
        reports = {m: answer for m, answer in zip(members, answers, strict=True) if answer}
        voters = [member for member in reports if member.id in government.parliament]
        lacking = {m: reports[m][1] for m in voters if reports[m][1]}
        if members and not reports:
            return False
        self._has_values = any(count for count, _ in reports.values())
        is_launching = len(government.citizens) == 1 < len(router.members)
        if government.number != self._government_number or is_launching:
            self._government_number = government.number
            self._report_at = time.monotonic() + REPORT_DELAY_S
        sources = [*voters, *(member for member in reports if member not in voters)]
        await self._find_lost([reports[voter][1] for voter in voters], sources)
        wanted = {m: [value for value in lacking[m] if value not in self._lost] for m in lacking}
        self.copying = {member.id: len(contents) for member, contents in wanted.items() if contents}
        self._full = {id: why for id, why in self._full.items() if id in self.copying}
        copied = await asyncio.gather(*(self._fill(m, wanted[m], sources) for m in wanted))
        all_named = all(len(contents) < limit for contents in lacking.values())
        if all(copied) and all_named and len(voters) == len(government.parliament):
            self._complete_in = government.number
        self.copying = {}
        return not lacking

    async def _lacking(self, member: Member, limit: int) -> tuple[int, Lacking] | None:
        """Return the number of large values, and up to `limit` that a citizen is missing."""
        call = member.citizen.lacking_values.remote(limit)
        answer = await self._router.citizens.attempt(member, call, _ANSWER_TIMEOUT_S)
        if answer is None:
            return None
        count, contents, keys = answer
        return count, {Content(*fields): each for fields, each in zip(contents, keys, strict=True)}

    async def _find_lost(self, lacking: list[Lacking], members: list[Member]) -> None:
        """Record the values that no citizen in `members` has, given each voter's missing ones."""
        lost: Lacking = {}
        searched = self._lost if self._searched.issuperset(members) else {}
        for content in dict.fromkeys(chain(*lacking)):
            if all(content in values for values in lacking) and (
                content in searched or await self._nobody_has(content, members)
            ):
                lost[content] = max((values[content] for values in lacking), key=len)
        if not self._lost or self._lost.keys() - lost.keys():
            self._report_at = time.monotonic() + REPORT_DELAY_S
        self._lost, self._searched = lost, set(members)
        self._report_lost()

    def _report_lost(self) -> None:
        new = {value: keys for value, keys in self._lost.items() if value not in self._reported}
        if new and time.monotonic() >= self._report_at:
            record_lost(self._router.events, new)
            new = {}
        self._reported = {value: keys for value, keys in self._lost.items() if value not in new}

    async def _nobody_has(self, content: Content, members: Iterable[Member]) -> bool:
        for member in members:
            if await self._has(member, content) is not False:
                return False
        return True

    async def _has(self, member: Member, content: Content) -> bool | None:
        """Return whether a citizen has the value, or None if it does not respond."""
        call = member.citizen.has_value.remote(tuple(content))
        limit_s = _ANSWER_TIMEOUT_S + content.verify_s
        has: bool | None = await self._router.citizens.attempt(member, call, limit_s)
        return has

    async def _fill(self, member: Member, lacking: list[Content], sources: list[Member]) -> bool:
        """Copy these values to a citizen. Returns whether it now has them all."""
        filled = True
        for content in lacking:
            filled &= await self._give(content, member, sources)
            self.copying[member.id] -= 1
        return filled

    async def _give(self, content: Content, member: Member, sources: list[Member]) -> bool:
        """Copy a value to a citizen from the first source with an intact copy."""
        if await self._has(member, content):  # it found a copy on its own disk
            return True
        try:
            for source in sources:
                has = source is not member and await self._has(source, content)
                if has and await self._copy(content, source, member):
                    return True
        except StorageError as error:
            if member.id not in self._full:
                island = self._router.island
                log.warning(
                    "island %s: %s cannot store a large value: %s", island, member.id, error
                )
            self._full[member.id] = str(error)
        return False

    async def _copy(self, content: Content, source: Member, member: Member) -> bool:
        """Copy a value directly between nodes, without passing it through this process.

        Raises `StorageError` if the receiving citizen has no space for it.
        """
        slots, plain = asyncio.Semaphore(PARALLEL_PIECES), tuple(content)
        refusals: list[StorageError] = []

        async def taken(call: PendingCall) -> bool:
            try:
                return bool(await call)
            except RayTaskError as error:
                if not isinstance(error.cause, StorageError):
                    raise
                refusals.append(error.cause)
                return False

        async def copy(number: int) -> bool:
            async with slots:
                if refusals:
                    return False
                stored = taken(member.keep_piece(plain, number, source.read_piece(plain, number)))
                limit_s = _PIECE_TIMEOUT_S + content.verify_s
                return bool(await self._router.citizens.attempt(member, stored, limit_s))

        copied = any(await asyncio.gather(*map(copy, range(content.pieces))))
        if refusals and not copied:
            raise refusals[0]
        return copied
