"""The log of a single-citizen test island, whose time advances only on request."""

from collections.abc import Callable, Iterator

from paxos_ray.core.changes import found
from paxos_ray.core.government import Citizen
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position


class LocalLog:
    """Assigns positions and stamps to entries like a leader, without storing them."""

    def __init__(self, citizen: str) -> None:
        self.government = found(Citizen(id=citizen, properties={}, cookie=0))
        self.founding = Entry(self.government.position, NOTHING, 0, self.government)
        """The first entry, which a replica must apply before all others."""
        self.top = self.founding.position
        self._stamp = 0  # log time, ms

    def append(self, body: bytes) -> Entry:
        """Create the next entry with this body."""
        previous, self.top = self.top, Position(self.top.government, self.top.entry + 1)
        return Entry(self.top, previous, self._stamp, body)

    def advance(self, ms: int, next_due: Callable[[], int | None]) -> Iterator[int]:
        """Advance log time by `ms` in steps, so that each timer fires on schedule.

        Yields the time after each step so that the caller can append an entry. `next_due` returns
        the time of the next timer, or None.
        """
        target, overdue_step = self._stamp + ms, 0
        while True:
            due = next_due()
            if due is None:
                due = target
            elif due > self._stamp:
                overdue_step = 0
            else:  # if a timer is always due, time must still pass, in growing steps
                due, overdue_step = self._stamp + overdue_step, max(1, 2 * overdue_step)
            self._stamp = min(due, target)
            yield self._stamp
            if self._stamp == target:
                return
