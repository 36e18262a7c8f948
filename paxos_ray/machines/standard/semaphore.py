"""The replicated semaphore: a number of permits, granted in the order of asking."""

from __future__ import annotations

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import ConfiguredOtherwise
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.permits import TokenGrants
from paxos_ray.machines.values.argument_kinds import FLAG, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.reprs import describe_number


class Semaphore(TokenGrants):
    """A lock with several permits: 1 until `configure` or `resize` sets their number.

    Requests are granted strictly in order: a request for many permits is not overtaken by those for
    few, so none starves. Numbers, leases and events are those of `Lock`; there is also the event
    `("resized", limit)`, without a key.
    """

    __slots__ = ("_configured",)

    kind = "semaphore"
    _has_many_permits = True

    def __init__(self) -> None:
        super().__init__()
        self._configured = False

    @change(permits=POSITIVE)
    def configure(self, context: Context, permits: int) -> bool:
        """Set the number of permits. Returns False if it was set to this before. Raises
        `ConfiguredOtherwise` if it was set to another number, so each client can state the number
        that it expects."""
        if self._configured:
            if self._limit != permits:
                raise ConfiguredOtherwise(
                    f"there are {describe_number(self._limit)} permits, "
                    f"not {describe_number(permits)}"
                )
            return False
        self.resize(context, permits)
        return True

    @change(permits=POSITIVE)
    def resize(self, context: Context, permits: int) -> int:
        """Change the number of permits, and return the old one. Grants beyond it remain."""
        before = self._limit
        self._configured = True
        if before != permits:
            context.publish(("resized", permits))
        self._limit = permits
        self.serve(context)
        return before

    @change(permits=POSITIVE, lease_ms=maybe(POSITIVE), wait=FLAG, label=PLAIN)
    def acquire(
        self,
        context: Context,
        permits: int = 1,
        lease_ms: Duration | None = None,
        wait: bool = True,
        label: Any = None,
    ) -> tuple[bool, int | None]:
        """Ask for permits, all or none: as `Lock.acquire`. Raises `InvalidArguments` for more than
        there are."""
        return self.ask(context, permits, lease_ms, wait, label)

    @query()
    def limit(self) -> int:
        """The number of permits."""
        return self._limit

    @query()
    def available(self) -> int:
        """The number of permits that are not granted."""
        return max(0, self.free)

    @query()
    def holders(self) -> list[tuple[int, Any, int, int | None, tuple[int, ...]]]:
        """`(token, label, permits, expires, session)` of each grant, in order."""
        return self.granted()

    @query(most=maybe(POSITIVE))
    def waiters(self, most: int | None = None) -> list[tuple[int, Any, int, tuple[int, ...]]]:
        """`(ticket, label, permits, session)` of the first `most` waiting requests."""
        return self.wait_queue(most)

    def snapshot(self) -> Any:
        """Whether the semaphore was configured, and the snapshot of the grants."""
        return self._configured, super().snapshot()

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        configured, grants = snapshot
        assert type(configured) is bool
        self._configured = configured
        super().load(grants)
