"""Base class for objects with a wait queue and leases: locks, semaphores, elections and queues."""

from __future__ import annotations

from itertools import islice
from typing import Any, ClassVar

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import NotHeld
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import BySession, Standard, ending_limit
from paxos_ray.machines.standard.method_spec import change
from paxos_ray.machines.values.argument_kinds import NATURAL

CANCELLED, GRANTED, GONE, WAITING = "cancelled", "granted", "gone", "waiting"
"""The states of a request, which are also the results of `cancel`."""


class LeasedObject(Standard):
    """Base class for objects that issue request numbers.

    A number belongs to a session and may have a lease.
    """

    __slots__ = ("_last", "_leases", "_owned", "held", "waiting")

    _granted: ClassVar[str] = GRANTED
    _number_noun: ClassVar[str] = "number"  # what error messages call a number

    def __init__(self) -> None:
        self._last = 0  # the highest number so far
        # Granted and waiting requests, by number. Each is a tuple that starts with its session.
        self.held: dict[int, Any] = {}
        self.waiting: Pages[int, Any] = Pages()
        self._leases: Pages[tuple[int, int], None] = Pages()  # (expiration stamp, number)
        self._owned = BySession()

    def end(self, context: Context, number: int, why: str) -> None:
        """End the grant with this number, or remove its request from the wait queue."""
        raise NotImplementedError

    def serve(self, context: Context) -> None:
        """Grant waiting requests in order, as far as possible."""
        raise NotImplementedError

    @change(roles.CANCEL, ticket=NATURAL)
    def cancel(self, context: Context, ticket: int) -> str:
        """Withdraw a waiting request.

        Args:
            ticket: The request's ticket.

        Returns:
            `"cancelled"` if the request was waiting. If it was already served, the grant remains in
            effect and the result is `"granted"`, `"elected"` or `"taken"`. If the grant has ended
            too, the result is `"gone"`.

        Raises:
            NotHeld: The ticket belongs to another session.
        """
        request = self.held.get(ticket) or self.waiting.get(ticket)
        if request is None:
            return GONE
        if request[0] != context.session:
            raise NotHeld(f"{self._number_noun} {ticket} belongs to another session")
        if ticket in self.held:
            return self._granted
        self.end(context, ticket, CANCELLED)
        self.serve(context)
        return CANCELLED

    def session_ended(self, session: Position, context: Context) -> bool:
        """End a session's requests and serve the remaining ones. See `Standard.owned`."""
        for number in self._owned.ending(session, context):
            self.end(context, number, "ended")
        has_more = session in self._owned
        if not (has_more and context.level >= Feature.END_BEFORE_SERVING):
            self.serve(context)
        return has_more

    def due(self) -> int | None:
        """Return the stamp at which the next lease expires, or None."""
        return self._leases.first()[0][0] if self._leases else None

    def tick(self, context: Context) -> None:
        """End expired leases and serve the wait queue."""
        after_now: Any = (context.stamp + 1,)
        expired = list(islice(self._leases.items(None, after_now), ending_limit(context)))
        for (_, number), _ in expired:
            self.end(context, number, "expired")
        self.serve(context)

    def _lease(self, number: int, expires: int | None) -> None:
        """Start a lease, unless `expires` is None."""
        if expires is not None:
            self._leases[expires, number] = None

    def _end_lease(self, number: int, expires: int | None) -> None:
        if expires is not None:
            del self._leases[expires, number]
