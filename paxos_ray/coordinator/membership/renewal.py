"""Tracks the citizens that a renewal has yet to replace. `Membership` replaces them."""

from collections.abc import Callable, Sequence

from paxos_ray.coordinator.membership.joining import Rejection
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.events import counted
from paxos_ray.wire.settings import TargetSize

_CALLER_TIMEOUT_S = 10.0  # how long a failed renewal waits for its caller to ask


class Renewal:
    """The coordinator's record of a renewal.

    `target` returns the latest target size. `on_abandoned` is called when a renewal is given up.
    """

    def __init__(
        self, router: Router, target: Callable[[], TargetSize], on_abandoned: Callable[[], None]
    ) -> None:
        self.ids: dict[str, None] = {}
        """The citizens to replace. Some may have left since the last request."""
        self._router = router
        self._target = target
        self._on_abandoned = on_abandoned
        self._failure: Rejection | None = None  # until the renewal is abandoned

    def request(self, items: Sequence[str | int]) -> None:
        """Replace these citizens one at a time, with the leader last.

        Each leaves after its replacement has joined. The caller repeats this call while it waits.
        If a replacement's release was too old, abandons the renewal and raises `UpgradeNeeded`.

        `items` holds their IDs. See `Coordinator.renew` for the number that may follow them.
        """
        if any(isinstance(item, int) and item < self._target().version for item in items):
            return
        if (failure := self._failure) is not None:
            self._abandon()
            raise UpgradeNeeded(f"the renewal was abandoned, because {failure.why}")
        ids = [*self.ids, *(item for item in items if isinstance(item, str))]
        government = self._router.government
        if government is not None:  # forget those that have left
            ids = [id for id in ids if id in government.citizens]
        if new := {*ids} - self.ids.keys():
            text = (
                f"A renewal is replacing {counted(len(new), 'replica')}, one at a time, with "
                "processes that run the currently installed paxos_ray."
            )
            self._router.events.record("renewal", "info", text)
        self.ids = dict.fromkeys(ids)
        self._router.changed.notify()

    def fail(self, rejection: Rejection) -> None:
        """Mark a renewal as failed. It stays pending, or its caller would take it for complete."""
        government = self._router.government
        is_underway = government is not None and not self.ids.keys().isdisjoint(government.citizens)
        if is_underway and self._failure is None:
            self._failure = rejection

    def abandon_if_unattended(self) -> None:
        """Abandon a failed renewal whose caller has stopped asking."""
        if self._failure is not None and self._failure.age_s > _CALLER_TIMEOUT_S:
            self._abandon()

    def _abandon(self) -> None:
        self.ids = {}
        self._on_abandoned()
        self._failure = None
        text = "The renewal was abandoned because a node's paxos_ray is too old for the island."
        self._router.events.record("renewal", "warning", text)
        self._router.changed.notify()
