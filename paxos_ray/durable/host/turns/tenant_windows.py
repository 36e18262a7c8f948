"""Prevents one tenant's burst of runs from filling a host's turn queue and commits.

A run needs several consecutive commits, and each waits for the previous one. If those commits
contained thousands of another tenant's turns, the run would take as long as the entire burst.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from paxos_ray.durable.host.slots import Turn

WINDOW: Final = 16
"""The maximum number of one tenant's turns that join the queue between two commits."""


@dataclass(slots=True)
class _Window:
    """A tenant's recently `queued` turns, and its other turns waiting `behind` them."""

    queued: list[Turn] = field(default_factory=list)
    behind: deque[Turn] = field(default_factory=deque)


class TenantWindows:
    """Feeds tenants' turns into `queue`, dropping any that are no longer in `ready`."""

    def __init__(self, queue: deque[Turn], ready: set[Turn]) -> None:
        self._queue = queue
        self._ready = ready
        self.windows: dict[str, _Window] = {}

    def add(self, turn: Turn, tenant: str) -> None:
        """Add a tenant's turn that is ready to run."""
        window = self.windows.setdefault(tenant, _Window())
        if turn in window.queued:  # a postponed turn must not wait behind its own entry
            self._queue.append(turn)
        else:
            window.behind.append(turn)
            self._fill(window)

    def advance(self) -> None:
        """Replace started turns with waiting ones, now that the outcomes so far have been sent."""
        for tenant, window in list(self.windows.items()):
            window.queued = [turn for turn in window.queued if turn in self._ready]
            self._fill(window)
            if not window.queued:
                del self.windows[tenant]

    def _fill(self, window: _Window) -> None:
        while window.behind and len(window.queued) < WINDOW:
            if (turn := window.behind.popleft()) in self._ready:
                window.queued.append(turn)
                self._queue.append(turn)
