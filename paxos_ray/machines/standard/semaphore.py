"""The replicated semaphore: a number of permits, granted in request order."""

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import ConfiguredOtherwise
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.permits import TokenGrants
from paxos_ray.machines.values.argument_kinds import FLAG, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.reprs import describe_number


class Semaphore(TokenGrants):
    """A semaphore is a lock with several permits.

    Set their number with `configure` or `resize` (default: 1). Requests are granted strictly in
    order. Small requests never overtake a large one, so no request starves.

    Numbers, leases and events work as for `Lock`. There is one additional event,
    `("resized", limit)`, which has no key.
    """

    __slots__ = ("_configured",)

    kind = "semaphore"
    grant_noun = "token"
    _has_many_permits = True

    def __init__(self) -> None:
        super().__init__()
        self._configured = False

    @change(roles.CONFIGURE, permits=POSITIVE)
    def configure(self, context: Context, permits: int) -> bool:
        """Set the number of permits, unless it is already configured.

        Each client can call this method to assert the number that it expects.

        Args:
            permits: The total number of permits.

        Returns:
            True if the number was set, or False if it was already set to this value.

        Raises:
            ConfiguredOtherwise: The number was already set to a different value.
        """
        if self._configured:
            if self._limit != permits:
                raise ConfiguredOtherwise(
                    f"there are {describe_number(self._limit)} permits, "
                    f"not {describe_number(permits)}"
                )
            return False
        self.resize(context, permits)
        return True

    @change(roles.MANAGE, permits=POSITIVE)
    def resize(self, context: Context, permits: int) -> int:
        """Change the number of permits and return the previous number.

        Grants in excess of the new number remain in effect.

        Args:
            permits: The new total number of permits.
        """
        before = self._limit
        self._configured = True
        if before != permits:
            context.publish(("resized", permits))
        self._limit = permits
        self.serve(context)
        return before

    @change(roles.REQUEST, permits=POSITIVE, lease_ms=maybe(POSITIVE), wait=FLAG, label=PLAIN)
    def acquire(
        self,
        context: Context,
        permits: int = 1,
        lease_ms: Duration | None = None,
        wait: bool = True,
        label: Any = None,
    ) -> tuple[bool, int | None]:
        """Request permits without waiting for the grant.

        The permits are granted together. They are held until they are released, the session ends or
        the lease expires.

        Args:
            permits: The number of permits to request. Defaults to 1.
            lease_ms: Maximum duration of the grant, in milliseconds of log time. By default, there
                is no lease.
            wait: Join the wait queue if the request cannot be granted immediately. Defaults to
                True.
            label: A value that `holders` and `waiters` report.

        Returns:
            `(True, token)` if the request was granted, `(False, ticket)` if it is waiting, or
            `(False, None)` if it would have to wait and `wait` is False.

        Raises:
            InvalidArguments: `permits` exceeds the semaphore's total number of permits.
        """
        return self.ask(context, permits, lease_ms, wait, label)

    @query()
    def limit(self) -> int:
        """Return the total number of permits."""
        return self._limit

    @query()
    def available(self) -> int:
        """Return the number of permits that are not currently granted."""
        return max(0, self.free)

    @query()
    def holders(self) -> list[tuple[int, Any, int, int | None, tuple[int, ...]]]:
        """Return `(token, label, permits, expires, session)` for each grant, in order."""
        return self.granted()

    @query(most=maybe(POSITIVE))
    def waiters(self, most: int | None = None) -> list[tuple[int, Any, int, tuple[int, ...]]]:
        """Return `(ticket, label, permits, session)` for each waiting request, in order.

        Args:
            most: Maximum number of requests to return. By default, returns all of them.
        """
        return self.wait_queue(most)

    def snapshot(self) -> Any:
        """Return whether the semaphore was configured, and the snapshot of the grants."""
        return self._configured, super().snapshot()

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        configured, grants = snapshot
        assert type(configured) is bool
        self._configured = configured
        super().load(grants)
