"""Records when entries were applied so the archive can date them after an outage.

An entry's stamp cannot be used for this because log time does not advance while an island is
stopped or busy. Sampling the position keeps this work off the write path.
"""

from bisect import bisect_left
from collections.abc import Iterable
from datetime import UTC, datetime

from paxos_ray.core import Entry, Position
from paxos_ray.serving.applied_log import AppliedLog


class ApplyTimes:
    """Upper bounds on when the entries in a citizen's log tail were applied.

    Callers must hold the citizen's lock.
    """

    def __init__(self, replayed: Position) -> None:
        self.replayed = replayed
        """An earlier process applied the entries up to this position, at unknown times."""
        self._positions = [replayed]
        self._times = [datetime.now(UTC)]

    def sample(self, applied_log: AppliedLog) -> None:
        """Record the current position and drop samples that are no longer in the tail."""
        applied = applied_log.replica.applied
        if applied > self._positions[-1]:
            dropped = bisect_left(self._positions, applied_log.tail.earliest)
            del self._positions[:dropped], self._times[:dropped]
            self._positions.append(applied)
            self._times.append(datetime.now(UTC))

    def of(self, entries: Iterable[Entry]) -> list[datetime]:
        """Return, for each entry, the time of the first sample that includes it."""
        return [self._times[bisect_left(self._positions, entry.position)] for entry in entries]
