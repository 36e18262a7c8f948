"""Determines which voters are responding and whether a majority can accept writes."""

import asyncio
import contextlib
import math
from collections.abc import Collection, Mapping

from ray.exceptions import RayError

from paxos_ray.coordinator.outages import DISK_ADVICE, advice_without_majority
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.core.government import Government
from paxos_ray.retry import spawn
from paxos_ray.transport.ray_internals import actor_record
from paxos_ray.wire.errors import NoQuorum
from paxos_ray.wire.settings import Settings

GRACE_S = 2.0
"""How long a majority must be missing before clients see `NoQuorum` instead of just a pause."""

RESTART_GRACE_S = 20.0
"""The grace period for a stored island, whose citizens restart on their own."""


class Quorum:
    """Detects that a majority is missing. `check` must be called regularly."""

    def __init__(self, island: str, settings: Settings) -> None:
        self._island = island
        self._settings = settings
        self._grace_s = GRACE_S if settings.storage is None else RESTART_GRACE_S
        self._lacking_since: float | None = None
        self.lacked_at = -math.inf
        """When `check` last found no majority."""

    def missing_s(self, now: float) -> float:
        """Return how long a majority has been missing, as of the last `check`."""
        return 0.0 if self._lacking_since is None else now - self._lacking_since

    def check(
        self,
        government: Government | None,
        members: Mapping[str, Member],
        now: float,
        unknown: Collection[str] = (),
    ) -> NoQuorum | None:
        """Return the error for clients that are waiting for a write.

        Returns None if there is a majority, or was one within the grace period. Citizens
        in `unknown`, whose actors this relay has not found yet, do not count as missing.
        """
        missing = [] if government is None else missing_voters(government, members)
        missing = [id for id in missing if id not in unknown]
        if government is None or 2 * len(missing) < len(government.parliament):
            self._lacking_since = None
            return None
        self.lacked_at = now
        if self._lacking_since is None:
            self._lacking_since = now
        if now - self._lacking_since < self._grace_s:
            return None
        dead = dead_citizens(government, members, unknown)
        details = ", ".join(
            _describe(government, id, members.get(id), id in dead) for id in missing
        )
        advice = advice_without_majority(self._island, self._settings, government, dead)
        if any(id in members and members[id].disk_full for id in missing):
            advice = DISK_ADVICE
        return NoQuorum(
            f"no majority: {len(missing)} of the {len(government.parliament)} citizens that vote "
            f"are missing: {details}; writes wait until enough of them are back. {advice}"
        )


class DeathChecks:
    """Asks Ray whether it still has processes for the `members` that do not respond.

    Calls do not reveal that, because they wait while Ray looks for a node to restart a stored
    island's citizen on. If no node fits, they wait forever.
    """

    def __init__(self, members: Mapping[str, Member]) -> None:
        self._members = members
        self._checks: dict[Member, asyncio.Task[None]] = {}

    def sweep(self) -> None:
        """Check each silent member that is not being checked yet. Call this regularly."""
        self._checks = {member: task for member, task in self._checks.items() if not task.done()}
        for member in self._members.values():
            if member.able:
                member.lacks_process = False
            elif not (member.dead or member.stopped or member in self._checks):
                self._checks[member] = spawn(self._check(member))

    async def _check(self, member: Member) -> None:
        with contextlib.suppress(RayError, KeyError, OSError, RuntimeError):  # the head is down
            member.lacks_process = (await actor_record(member.handle)).has_lost_process


def dead_citizens(
    government: Government, members: Mapping[str, Member], unknown: Collection[str]
) -> tuple[str, ...]:
    """Return the IDs of the citizens that Ray has declared dead. See `Quorum.check`."""

    def is_dead(id: str) -> bool:
        member = members.get(id)
        return id not in unknown if member is None else member.is_declared_dead

    return tuple(filter(is_dead, government.citizens))


def missing_voters(government: Government, members: Mapping[str, Member]) -> list[str]:
    """Return the IDs of the voters that are dead, unknown or unresponsive."""
    return [id for id in government.parliament if id not in members or not members[id].able]


def reaches_majority(government: Government | None, members: Mapping[str, Member]) -> bool:
    """Return whether a majority of the voters is responding."""
    if government is None:
        return False
    return 2 * len(missing_voters(government, members)) < len(government.parliament)


def lack_of_room(government: Government | None, members: Mapping[str, Member]) -> str:
    """Return why writes must wait for disk space, or "" if they can proceed.

    A citizen that cannot write exits and is replaced. That is allowed as long as a majority of the
    voters would remain.
    """
    if government is None:
        return ""
    full = [id for id in government.parliament if id in members and members[id].disk_full]
    lost = {*full, *missing_voters(government, members)}
    if not full or 2 * len(lost) < len(government.parliament):
        return ""
    names = ", ".join(_name(government, id, members[id]) for id in sorted(full))
    return f"writes are blocked until there is more disk space for {names}"


def _describe(government: Government, id: str, member: Member | None, is_dead: bool) -> str:
    condition = "is dead" if is_dead else "does not answer"
    return f"{_name(government, id, member)} {condition}"


def _name(government: Government, id: str, member: Member | None) -> str:
    """Describe a citizen by its ID and node, preferring the member's current node.

    The government stores the node that it joined on, whose ID changes after a restart.
    """
    node = (member and member.node) or str(government.citizens[id].properties.get("node", ""))
    return f"{id} on node {node[:8]}" if node else id
