"""The replicated lock: exclusive or shared, granted in request order, with fencing tokens."""

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.permits import TokenGrants
from paxos_ray.machines.values.argument_kinds import FLAG, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration


class Lock(TokenGrants):
    """Each request is assigned a number, which serves as its ticket and fencing token.

    The number is the ticket while the request waits, and the token once it holds the lock. Each
    holder's token is higher than every earlier holder's. Pass the token to the resource that the
    lock protects, and have the resource reject any token lower than the highest it has seen. A
    holder that was paused may not yet know that it has lost the lock.

    Sessions that call `share` hold the lock together. Ordering is still strict: a shared request
    waits behind an earlier exclusive one.

    The lock is not reentrant. A session that requests it twice receives two numbers and waits for
    itself.

    #### Events

    Events are keyed by the request's number:

    - `("granted", number, label)` if the request had to wait
    - `("released", …)`
    - `("expired", …)` when the lease expires
    - `("ended", …)` when the session ends
    - `("cancelled", …)`
    """

    __slots__ = ()

    kind = "lock"
    grant_noun = "token"

    @change(roles.REQUEST, lease_ms=maybe(POSITIVE), wait=FLAG, label=PLAIN)
    def acquire(
        self,
        context: Context,
        lease_ms: Duration | None = None,
        wait: bool = True,
        label: Any = None,
    ) -> tuple[bool, int | None]:
        """Request the lock without waiting for the grant.

        The lock is held until it is released, the session ends or the lease expires.

        Args:
            lease_ms: Maximum duration of the grant, in milliseconds of log time. By default, there
                is no lease.
            wait: Join the wait queue if the request cannot be granted immediately. Defaults to
                True.
            label: A value that `holder` and `waiters` report.

        Returns:
            `(True, token)` if the request was granted, `(False, ticket)` if it is waiting, or
            `(False, None)` if it would have to wait and `wait` is False.
        """
        return self.ask(context, 1, lease_ms, wait, label)

    @since(Feature.SHARED_LOCKS)
    @change(roles.REQUEST, lease_ms=maybe(POSITIVE), wait=FLAG, label=PLAIN)
    def share(
        self,
        context: Context,
        lease_ms: Duration | None = None,
        wait: bool = True,
        label: Any = None,
    ) -> tuple[bool, int | None]:
        """Request the lock in shared mode without waiting for the grant.

        The caller holds the lock together with other sessions that share it, until it releases the
        lock, its session ends or the lease expires.

        Args:
            lease_ms: Maximum duration of the grant, in milliseconds of log time. By default, there
                is no lease.
            wait: Join the wait queue if the request cannot be granted immediately. Defaults to
                True.
            label: A value that `holder` and `waiters` report.

        Returns:
            `(True, token)` if the request was granted, `(False, ticket)` if it is waiting, or
            `(False, None)` if it would have to wait and `wait` is False.
        """
        return self.ask(context, 0, lease_ms, wait, label)

    @query()
    def holder(self) -> tuple[int, Any, int | None, tuple[int, ...]] | None:
        """Return the holder as `(token, label, expires, session)`, or None.

        `expires` is a stamp or None. If several sessions share the lock, returns the one with the
        lowest token.
        """
        for token, label, _, expires, session in self.granted():
            return token, label, expires, session
        return None

    @since(Feature.SHARED_LOCKS)
    @query()
    def holders(self) -> list[tuple[int, Any, bool, int | None, tuple[int, ...]]]:
        """Return `(token, label, shared, expires, session)` for each holder, in order."""
        return [
            (token, label, not permits, expires, session)
            for token, label, permits, expires, session in self.granted()
        ]

    def fits(self, permits: int) -> bool:
        """See `Grants.fits`. A shared grant uses no permits."""
        return not self.held if permits else self.free > 0

    @query(most=maybe(POSITIVE))
    def waiters(self, most: int | None = None) -> list[tuple[int, Any, tuple[int, ...]]]:
        """Return `(ticket, label, session)` for each waiting request, in order.

        Args:
            most: Maximum number of requests to return. By default, returns all of them.
        """
        return [(ticket, label, session) for ticket, label, _, session in self.wait_queue(most)]
