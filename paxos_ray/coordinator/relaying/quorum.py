"""Finds out which voters answer, and whether a majority of them can take writes."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.core.government import Government
from paxos_ray.wire.errors import NoQuorum

GRACE_S = 2.0
"""Clients get `NoQuorum` after this time without a majority. A shorter one is only a pause."""

RESTART_GRACE_S = 20.0
"""The grace period of a stored island, whose citizens restart by themselves."""


class Quorum:
    """Detects that a majority is missing. `check` must be called regularly."""

    def __init__(self, grace_s: float = GRACE_S) -> None:
        self._grace_s = grace_s
        self._lacking_since: float | None = None

    def check(
        self,
        government: Government | None,
        members: Mapping[str, Member],
        now: float,
        unknown: Collection[str] = (),
    ) -> NoQuorum | None:
        """The error for clients that wait for a write; None if there is a majority, or has been one
        within the last `grace_s` seconds. Citizens whose actors are `unknown` here do not count
        as missing."""
        missing = [] if government is None else missing_voters(government, members)
        missing = [id for id in missing if id not in unknown]
        if government is None or 2 * len(missing) < len(government.parliament):
            self._lacking_since = None
            return None
        if self._lacking_since is None:
            self._lacking_since = now
        if now - self._lacking_since < self._grace_s:
            return None
        details = ", ".join(_describe(government, id, members.get(id)) for id in missing)
        return NoQuorum(
            f"no majority: {len(missing)} of the {len(government.parliament)} citizens that vote "
            f"are missing: {details}; writes wait until enough of them are back"
        )


def missing_voters(government: Government, members: Mapping[str, Member]) -> list[str]:
    """The ids of the voters that are dead, unknown or do not answer."""
    return [id for id in government.parliament if id not in members or not members[id].able]


def lack_of_room(government: Government | None, members: Mapping[str, Member]) -> str:
    """Why writes must wait for room on disks; "" if they need not.

    A citizen ends when it cannot write, and is replaced. That is allowed as long as a majority of
    the voters would be left."""
    if government is None:
        return ""
    full = [id for id in government.parliament if id in members and members[id].disk_full]
    lost = {*full, *missing_voters(government, members)}
    if not full or 2 * len(lost) < len(government.parliament):
        return ""
    names = ", ".join(_name(government, id, members[id]) for id in sorted(full))
    return f"writes wait until there is more room on the disks of {names}"


def _describe(government: Government, id: str, member: Member | None) -> str:
    condition = "does not answer" if member is not None and not member.dead else "is dead"
    return f"{_name(government, id, member)} {condition}"


def _name(government: Government, id: str, member: Member | None) -> str:
    """The government has the node on which it has joined. That has a new id after a restart."""
    node = (member and member.node) or str(government.citizens[id].properties.get("node", ""))
    return f"{id} on node {node[:8]}" if node else id
