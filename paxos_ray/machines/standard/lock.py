"""The replicated lock: one holder at a time, or several that share it, in the order of asking, with
fencing tokens."""

from __future__ import annotations

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.permits import TokenGrants
from paxos_ray.machines.values.argument_kinds import FLAG, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration


class Lock(TokenGrants):
    """Each request gets a number: the ticket while it waits, and the fencing token once it holds
    the lock. Each holder's token is higher than those of all holders before.

    Pass the token to the resource that the lock protects, and let that reject any token lower than
    the highest it has seen: a holder that was paused may not know yet that it has lost the lock.

    Sessions that `share` the lock hold it together. The order is strict here, too: a request to
    share the lock waits behind an earlier one to hold it alone.

    The lock is not reentrant: a session that asks twice gets two numbers, and waits for itself.
    Events, with the number as key: `("granted", number, label)` when a request had to wait;
    `("released", …)`; `("expired", …)` when the lease is over; `("ended", …)` when the session is;
    `("cancelled", …)`.
    """

    __slots__ = ()

    kind = "lock"

    @change(lease_ms=maybe(POSITIVE), wait=FLAG, label=PLAIN)
    def acquire(
        self,
        context: Context,
        lease_ms: Duration | None = None,
        wait: bool = True,
        label: Any = None,
    ) -> tuple[bool, int | None]:
        """Ask for the lock: `(True, token)`; or `(False, ticket)` if the request waits; or `(False,
        None)` if it would have to, and `wait` is False.

        The lock is held until it is released or the session ends; with `lease_ms` at most for that
        time, in ms of log time, from the grant on. `holder` and `waiters` show the `label`.
        """
        return self.ask(context, 1, lease_ms, wait, label)

    @since(Feature.SHARED_LOCKS)
    @change(lease_ms=maybe(POSITIVE), wait=FLAG, label=PLAIN)
    def share(
        self,
        context: Context,
        lease_ms: Duration | None = None,
        wait: bool = True,
        label: Any = None,
    ) -> tuple[bool, int | None]:
        """Ask for the lock as `acquire` does, but to hold it together with other sessions that
        share the lock."""
        return self.ask(context, 0, lease_ms, wait, label)

    @query()
    def holder(self) -> tuple[int, Any, int | None, tuple[int, ...]] | None:
        """`(token, label, expires, session)`, or None; `expires` is a stamp or None. If several
        sessions share the lock, the one with the lowest token."""
        for token, label, _, expires, session in self.granted():
            return token, label, expires, session
        return None

    @since(Feature.SHARED_LOCKS)
    @query()
    def holders(self) -> list[tuple[int, Any, bool, int | None, tuple[int, ...]]]:
        """`(token, label, shared, expires, session)` of each holder, in order."""
        return [
            (token, label, not permits, expires, session)
            for token, label, permits, expires, session in self.granted()
        ]

    def fits(self, permits: int) -> bool:
        """See `Grants.fits`. A shared grant has no permit."""
        return not self.held if permits else self.free > 0

    @query(most=maybe(POSITIVE))
    def waiters(self, most: int | None = None) -> list[tuple[int, Any, tuple[int, ...]]]:
        """`(ticket, label, session)` of the first `most` waiting requests."""
        return [(ticket, label, session) for ticket, label, _, session in self.wait_queue(most)]
