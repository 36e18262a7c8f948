"""The base of objects that sessions wait for in line, and hold for a time."""

from __future__ import annotations

from itertools import islice
from typing import Any, ClassVar

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import NotHeld
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import BySession, Standard, at_once
from paxos_ray.machines.standard.method_spec import change
from paxos_ray.machines.values.argument_kinds import NATURAL

CANCELLED, GRANTED, GONE, WAITING = "cancelled", "granted", "gone", "waiting"
"""The states of a number, and the answers of `cancel`."""


class LeasedObject(Standard):
    """The base of objects that give out numbers. A number belongs to a session, and may have a
    lease."""

    __slots__ = ("_last", "_leases", "_owned", "held", "waiting")

    _granted: ClassVar[str] = GRANTED
    _number: ClassVar[str] = "number"  # what errors call a number

    def __init__(self) -> None:
        self._last = 0  # the highest number so far
        # what was given out, and requests that wait, by number; each begins with its session
        self.held: dict[int, Any] = {}
        self.waiting: Pages[int, Any] = Pages()
        self._leases: Pages[tuple[int, int], None] = Pages()  # (the stamp of its end, number)
        self._owned = BySession()

    def end(self, context: Context, number: int, why: str) -> None:
        """Take back what was given out with this number, or stop its waiting."""
        raise NotImplementedError

    def serve(self, context: Context) -> None:
        """Give what is free to those that wait, in order."""
        raise NotImplementedError

    @change(ticket=NATURAL)
    def cancel(self, context: Context, ticket: int) -> str:
        """Stop waiting: `"cancelled"`; `"granted"`, `"elected"` or `"taken"` if the request was
        served before, and remains so; `"gone"` if that is over, too. Raises `NotHeld` for another
        session's ticket."""
        there = self.held.get(ticket) or self.waiting.get(ticket)
        if there is None:
            return GONE
        if there[0] != context.session:
            raise NotHeld(f"{self._number} {ticket} belongs to another session")
        if ticket in self.held:
            return self._granted
        self.end(context, ticket, CANCELLED)
        self.serve(context)
        return CANCELLED

    def session_ended(self, session: Position, context: Context) -> bool:
        """End the numbers of a session, and serve the others; see `Standard.owned`."""
        for number in self._owned.ending(session, context):
            self.end(context, number, "ended")
        more = session in self._owned
        if not (more and context.level >= Feature.END_BEFORE_SERVING):
            self.serve(context)
        return more

    def due(self) -> int | None:
        """When the next lease ends."""
        return self._leases.first()[0][0] if self._leases else None

    def tick(self, context: Context) -> None:
        """End the leases that are over, and serve those that wait."""
        later: Any = (context.stamp + 1,)
        over = list(islice(self._leases.items(None, later), at_once(context)))
        for (_, number), _ in over:
            self.end(context, number, "expired")
        self.serve(context)

    def _lease(self, number: int, expires: int | None) -> None:
        """Begin a lease, unless `expires` is None."""
        if expires is not None:
            self._leases[expires, number] = None

    def _end_lease(self, number: int, expires: int | None) -> None:
        if expires is not None:
            del self._leases[expires, number]
