"""Base class for objects with a wait queue and leases: locks, semaphores, elections and queues."""

from itertools import islice
from typing import Any, ClassVar

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import NotHeld
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import NO_SESSION, BySession, Standard, ending_limit, natural
from paxos_ray.machines.standard.method_spec import change, since
from paxos_ray.machines.values.argument_kinds import NATURAL, POSITIVE
from paxos_ray.machines.values.checks import Duration

CANCELLED, GRANTED, GONE, WAITING = "cancelled", "granted", "gone", "waiting"
"""The states of a request, which are also the results of `cancel`."""


class LeasedObject(Standard):
    """Base class for objects that issue request numbers.

    A number belongs to a session and may have a lease.
    """

    __slots__ = ("_kept_alive", "_last", "_leases", "_owned", "held", "waiting")

    _granted: ClassVar[str] = GRANTED
    _number_noun: ClassVar[str] = "number"  # what error messages call a number

    def __init__(self) -> None:
        self._last = 0  # the highest number so far
        # Granted and waiting requests, by number. Each is a tuple that starts with its session.
        self.held: dict[int, Any] = {}
        self.waiting: Pages[int, Any] = Pages()
        self._leases: Pages[tuple[int, int], None] = Pages()  # (expiration stamp, number)
        self._owned = BySession()
        # How long each kept lease can outlast its session. There may be a huge number of locks.
        self._kept_alive: dict[int, int] | None = None

    def end(self, context: Context, number: int, why: str) -> None:
        """End the grant with this number, or remove its request from the wait queue."""
        raise NotImplementedError

    def serve(self, context: Context) -> None:
        """Grant waiting requests in order, as far as possible."""
        raise NotImplementedError

    def renew(self, context: Context, number: int, lease_ms: Duration | None, /) -> int | None:
        """Renew the caller's lease, and return the stamp at which it expires."""
        raise NotImplementedError

    def reassign(self, number: int, session: tuple[int, ...], expires: int) -> None:
        """Replace a grant's session and expiration stamp in `held`."""
        raise NotImplementedError

    @since(Feature.KEPT_LEASES)
    @change(roles.RENEW, number=NATURAL, lease_ms=POSITIVE)
    def keep_alive(self, context: Context, number: int, lease_ms: int) -> int | None:
        """Renew a lease, and let it run its full length even if the session ends first.

        Work that the holder started may outlive its process, so a confirmed exit must not admit
        the next holder early.
        """
        expires = self.renew(context, number, lease_ms)
        self._kept_alive = self._kept_alive or {}
        self._kept_alive[number] = lease_ms
        return expires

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
            if self._kept_alive and number in self._kept_alive:
                self._outlast_session(context, number, self._kept_alive.pop(number))
            else:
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

    def note_downtime(self, stamp: int, down_ms: int) -> None:
        """Count time that passed just before `stamp` against kept leases whose holders are gone.

        A holder whose session is still open may have outlived the restart. Its lease is shortened
        only if the session ends before the next renewal.
        """
        for number, (session, _, expires, *_) in list(self.held.items()):
            if session == NO_SESSION and expires is not None:
                self._end_lease(number, expires)
                expires = max(stamp, expires - down_ms)
                self._lease(number, expires)
                self.reassign(number, NO_SESSION, expires)
        kept_alive = self._kept_alive or {}
        for number, lease_ms in kept_alive.items():
            expires = self.held[number][2]
            left_ms = lease_ms if expires is None else min(lease_ms, expires - stamp)
            kept_alive[number] = max(0, left_ms - down_ms)

    def _outlast_session(self, context: Context, number: int, lease_ms: int) -> None:
        session, _, expires, *_ = self.held[number]
        self._end_lease(number, expires)
        latest = context.stamp + lease_ms  # a plain renewal may have extended or removed the lease
        expires = latest if expires is None else min(expires, latest)
        self._lease(number, expires)
        self.reassign(number, NO_SESSION, expires)
        self._owned.remove(session, number)
        self._owned.add(NO_SESSION, number)

    def _forget_grant(self, number: int, expires: int | None) -> None:
        self._end_lease(number, expires)
        if self._kept_alive:
            self._kept_alive.pop(number, None)

    def _load_kept_alive(self, lengths: Any) -> None:
        assert all(number in self.held for number in lengths)
        self._kept_alive = {number: natural(ms) for number, ms in lengths.items()} or None

    def _lease(self, number: int, expires: int | None) -> None:
        """Start a lease, unless `expires` is None."""
        if expires is not None:
            self._leases[expires, number] = None

    def _end_lease(self, number: int, expires: int | None) -> None:
        if expires is not None:
            del self._leases[expires, number]
