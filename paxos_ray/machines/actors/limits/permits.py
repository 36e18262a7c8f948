"""The bounds of a group's named limits, and the permits that attempts at steps have under them."""

from __future__ import annotations

from sys import maxsize
from typing import Any

from paxos_ray.machines.actors.schema.limit_rows import PROCESSES, Bounds, Permit
from paxos_ray.machines.actors.schema.rows import PRESENT
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.table import span
from paxos_ray.machines.values.paged_snapshot import Fields


class ActorPermits:
    """Each has a name, and an owner: a host, or `PROCESSES`."""

    __slots__ = ("_last_ticket", "_permits", "_starts", "_tables", "bounds", "declared")

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._permits = tables.permits
        self._starts = tables.starts
        self._last_ticket = 0
        self.bounds: dict[str, Fields] = {}
        """The plain `Bounds` of each limit."""
        self.declared: dict[str, Any] = {}
        """The limits that programs have last passed with the class."""

    def bounds_of(self, limit: str) -> Bounds:
        """Those of a limit. An unknown one has none."""
        return Bounds(*self.bounds.get(limit, ()))

    def hosts(self) -> list[str]:
        """The hosts that have permits."""
        return sorted(owner for owner in self._tables.permits_per_owner if owner != PROCESSES)

    def running(self, limit: str) -> int:
        """The number of a limit's permits."""
        return self._tables.permits_per_limit.get(limit, 0)

    def counted_starts(self, limit: str) -> int:
        """The number of attempts that count towards a limit's rate."""
        unbegun = self._tables.unbegun_per_limit.get(limit, 0)
        return self._tables.starts_per_limit.get(limit, 0) + unbegun

    def room(self, limit: str) -> int:
        """How many more attempts may begin now."""
        bounds = self.bounds_of(limit)
        room = bounds.at_once - self.running(limit) if bounds.at_once else maxsize
        if bounds.per_minute:
            room = min(room, bounds.per_minute - self.counted_starts(limit))
        return room

    def end_of_oldest_start(self, limit: str) -> int:
        """The last stamp at which the oldest start of a limit counts. It must have one."""
        (_, stamp, _), _ = next(self._starts.items(*span(limit)))
        return stamp + self.bounds_of(limit).minute_ms

    def next_ticket(self) -> int:
        """A number above all earlier ones. Starts and the steps in queues share them."""
        self._last_ticket += 1
        return self._last_ticket

    def remove(self, limit: str) -> None:
        """Remove a limit. Its steps get offers, and so find out that it is unknown."""
        self.bounds.pop(limit, None)
        self.declared.pop(limit, None)
        self._starts.clear(*span(limit))

    def give(self, owner: str, name: str, limit: str) -> None:
        """An attempt may begin."""
        self._permits.put((owner, name), Permit(limit))

    def note_begun(self, owner: str, name: str, stamp: int) -> None:
        """The attempt with this permit has begun by now."""
        permit = self._permits.get((owner, name))
        if permit is None or permit.has_begun:
            return
        self._permits.put((owner, name), permit._replace(has_begun=True))
        if self.bounds_of(permit.limit).per_minute:
            self._starts.put((permit.limit, stamp, self.next_ticket()), PRESENT)

    def give_back(self, owner: str, name: str) -> None:
        """The attempt with this permit has ended, or will never begin."""
        self._permits.pop((owner, name))

    def free(self, host: str, stamp: int) -> None:
        """A host's process is gone. Its attempts may have begun just before."""
        for (_, name), _ in list(self._permits.items(*span(host))):
            self.note_begun(host, name, stamp)
            self.give_back(host, name)

    def drop_old_starts(self, limit: str, stamp: int) -> None:
        """Forget the starts that are older than a minute."""
        old: Any = (limit,), (limit, stamp - self.bounds_of(limit).minute_ms)
        self._starts.clear(*old)

    def snapshot(self) -> dict[str, Any]:
        """Its part of the head."""
        head: dict[str, Any] = {"bounds": self.bounds.copy(), "last ticket": self._last_ticket}
        if self.declared:  # snapshots of earlier feature levels must not have this key
            head["declared limits"] = self.declared.copy()
        return head

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self.bounds = dict(head.get("bounds", {}))
        self.declared = dict(head.get("declared limits", {}))
        self._last_ticket = natural(head.get("last ticket", 0))
