"""Fair, first-come, first-served grants for locks, semaphores and elections.

1. Each request is assigned a *number* that is higher than all earlier ones. The number is the
   ticket while the request waits, and the fencing token once it is granted. Requests are granted in
   numerical order, so a later grant has a higher token.
2. The wait queue is served strictly in order: no request overtakes the first one.
3. A grant lasts until it is released, its session ends or its lease expires. A lease starts with
   the grant and lasts while stamps (log time) are below its expiration stamp. A lease that is kept
   alive outlasts its session.
4. A number belongs to the session that requested it. Other sessions cannot release, renew or cancel
   it.
"""

from typing import Any, ClassVar, NamedTuple

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, NotHeld
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import first, natural, session_of, stamp_after, whole_ms
from paxos_ray.machines.standard.leases import GONE, WAITING, LeasedObject
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import NATURAL, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.reprs import describe_number


class Grant(NamedTuple):
    """A grant of permits. `expires` is a stamp, or None to last until the session ends."""

    session: tuple[int, ...]
    permits: int
    expires: int | None
    label: Any


class Waiter(NamedTuple):
    """A waiting request, including the lease that it asked for."""

    session: tuple[int, ...]
    permits: int
    lease_ms: int | None
    label: Any


class Grants(LeasedObject):
    """Base class for objects with `limit` permits, their grants and a wait queue.

    Publishes `(event, number, label)`, keyed by the number. `event` is `granted` (only if the
    request had to wait), `released`, `cancelled`, `expired` (for a lease) or `ended` (for a
    session). An election uses different names for the first two.
    """

    __slots__ = ("_limit", "_used")

    held: dict[int, Grant]
    waiting: Pages[int, Waiter]
    _released: ClassVar[str] = "released"
    _has_many_permits: ClassVar[bool] = False  # whether there may be more than one permit

    def __init__(self) -> None:
        super().__init__()
        self._limit = 1
        self._used = 0

    @property
    def free(self) -> int:
        """The number of ungranted permits, which can be negative after the limit is lowered."""
        return self._limit - self._used

    def fits(self, permits: int) -> bool:
        """Return whether this many permits can be granted now."""
        return permits <= self.free

    def ask(
        self, context: Context, permits: int, lease_ms: Duration | None, wait: bool, label: Any
    ) -> tuple[bool, int | None]:
        """Request permits and return whether they were granted and the request number.

        The number is None if the permits are not granted immediately and `wait` is False. Raises
        `InvalidArguments` if the request exceeds the limit.
        """
        if permits > self._limit:
            raise InvalidArguments(
                f"there are only {describe_number(self._limit)} permits, "
                f"not {describe_number(permits)}"
            )
        granted_now = not self.waiting and self.fits(permits)
        if not granted_now and not wait:
            return False, None
        self._last = number = self._last + 1
        session = tuple(context.session)
        self._owned.add(session, number)
        waiter = Waiter(session, permits, whole_ms(lease_ms), label)
        if granted_now:
            self._hold(number, waiter, context.stamp)
        else:
            self.waiting[number] = waiter
        return granted_now, number

    def give_back(self, context: Context, number: int) -> None:
        """End a grant. Raises `NotHeld`."""
        self.mine(context, number)
        self.end(context, number, self._released)
        self.serve(context)

    @change(roles.RENEW, token=NATURAL, lease_ms=maybe(POSITIVE))
    def renew(self, context: Context, token: int, lease_ms: Duration | None = None) -> int | None:
        """Renew a grant's lease.

        Args:
            token: The grant's token.
            lease_ms: Time from now until the lease expires, in milliseconds of log time. By
                default, it lasts until the session ends.

        Returns:
            The stamp at which the lease expires, or None if `lease_ms` is None.

        Raises:
            NotHeld: This session does not hold the token.
        """
        grant = self.mine(context, token)
        expires = stamp_after(context, lease_ms)
        self._end_lease(token, grant.expires)
        self._lease(token, expires)
        self.held[token] = grant._replace(expires=expires)
        return expires

    def reassign(self, number: int, session: tuple[int, ...], expires: int) -> None:
        """See `LeasedObject.reassign`."""
        self.held[number] = self.held[number]._replace(session=session, expires=expires)

    def serve(self, context: Context) -> None:
        """Grant waiting requests in order, while their permits are free."""
        while self.waiting:
            number, waiter = self.waiting.first()
            if not self.fits(waiter.permits):
                return
            del self.waiting[number]
            self._hold(number, waiter, context.stamp)
            context.publish((self._granted, number, waiter.label), number)

    @query(number=NATURAL)
    def state(self, number: int) -> tuple[str, int]:
        """Return a request's state and the number of requests ahead of it in the queue.

        The state is `"granted"` (`"elected"` in an election), `"waiting"` or `"gone"`.

        Args:
            number: The request's ticket, token or term.
        """
        if number in self.held:
            return self._granted, 0
        if number in self.waiting:
            return WAITING, self.waiting.position(number)
        return GONE, 0

    def granted(self) -> list[tuple[int, Any, int, int | None, tuple[int, ...]]]:
        """Return `(number, label, permits, expires, session)` for each grant, in order."""
        return [
            (number, grant.label, grant.permits, grant.expires, grant.session)
            for number, grant in sorted(self.held.items())
        ]

    def wait_queue(self, most: int | None) -> list[tuple[int, Any, int, tuple[int, ...]]]:
        """Return `(number, label, permits, session)` for the first `most` waiting requests."""
        return [
            (number, waiter.label, waiter.permits, waiter.session)
            for number, waiter in first(self.waiting.items(), most)
        ]

    def snapshot(self) -> Any:
        """Return the limit, the last number, the grants, the wait queue and any kept leases."""
        held = {number: tuple(grant) for number, grant in self.held.items()}
        waiting = {}
        if self.waiting:  # there may be a huge number of locks, and most have no waiters
            waiting = {number: tuple(waiter) for number, waiter in self.waiting.items()}
        kept_alive = (self._kept_alive.copy(),) if self._kept_alive else ()
        return self._limit, self._last, held, waiting, *kept_alive

    def load(self, snapshot: Any) -> None:
        """Populate a new object from `snapshot`. A malformed snapshot may raise any exception."""
        limit, last, held, waiting, kept_alive = (*snapshot, {}) if len(snapshot) == 4 else snapshot
        self._limit, self._last = natural(limit), natural(last)
        for number, (session, permits, expires, label) in held.items():
            expires = None if expires is None else natural(expires)
            grant = Grant(session_of(session), natural(permits), expires, label)
            self.held[natural(number)] = grant
            self._used += grant.permits
            self._lease(number, expires)
        for number, (session, permits, lease_ms, label) in waiting.items():
            lease_ms = None if lease_ms is None else natural(lease_ms)
            waiter = Waiter(session_of(session), natural(permits), lease_ms, label)
            self.waiting[natural(number)] = waiter
        requests: dict[int, Grant | Waiter] = {**self.held, **dict(self.waiting.items())}
        for number, request in requests.items():
            assert number <= self._last and is_plain(request.label)
            self._owned.add(request.session, number)
        if kept_alive:
            self._load_kept_alive(kept_alive)
        assert self._has_many_permits or (self._limit == 1 and self._used <= 1)

    def mine(self, context: Context, number: int) -> Grant:
        """Return the caller's grant with this number. Raises `NotHeld`."""
        grant = self.held.get(number)
        if grant is not None and grant.session == context.session:
            return grant
        if grant is not None:
            raise NotHeld(f"number {number} belongs to another session")
        if number in self.waiting:
            raise NotHeld(f"number {number} is still waiting")
        if number <= self._last:
            raise NotHeld(f"number {number} is no longer held")
        raise NotHeld(f"there was never a number {describe_number(number)}")

    def _hold(self, number: int, waiter: Waiter, stamp: int) -> None:
        session, permits, lease_ms, label = waiter
        expires = None if lease_ms is None else stamp + lease_ms
        self.held[number] = Grant(session, permits, expires, label)
        self._used += permits
        self._lease(number, expires)

    def end(self, context: Context, number: int, why: str) -> None:
        """End a grant, or remove a request from the wait queue."""
        ended: Grant | Waiter
        if number in self.held:
            ended = grant = self.held.pop(number)
            self._used -= grant.permits
            self._forget_grant(number, grant.expires)
        else:
            ended = self.waiting.pop(number)
        self._owned.remove(ended.session, number)
        context.publish((why, number, ended.label), number)


class TokenGrants(Grants):
    """A lock or semaphore, whose holders have a *token* and whose waiters have a *ticket*."""

    __slots__ = ()

    @change(roles.RELEASE, token=NATURAL)
    def release(self, context: Context, token: int) -> None:
        """Release a grant and serve the wait queue.

        Args:
            token: The grant's token.

        Raises:
            NotHeld: This session does not hold the token, for example because the grant was lost or
                already released.
        """
        self.give_back(context, token)

    @change(roles.REVOKE, token=NATURAL)
    def revoke(self, context: Context, token: int) -> bool:
        """End a grant, regardless of which session holds it.

        Args:
            token: The grant's token.

        Returns:
            Whether any session held the token.
        """
        if token not in self.held:
            return False
        self.end(context, token, self._released)
        self.serve(context)
        return True
