"""Schedules the steps that need a thread for their entire duration.

With a fixed thread limit, a host would deadlock once all its steps were waiting for runs whose own
steps were queued behind them. The limit therefore increases with a step's *depth*: the length of
the chain of steps and methods waiting for it. The deepest running step then always leaves capacity
for the steps that it waits for.
"""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from paxos_ray.durable.workflows.steps import Attempt

MAX_STEP_THREADS: Final = 1_000
"""The maximum number of step threads on one host, excluding cancelled and awaited steps."""

RESERVE: Final = 512
"""The number of extra threads for steps that others are waiting for.

Steps at depth 1 may use half of these, steps at depth 2 three quarters, and so on. Each level also
adds one thread, so a deeper step has a higher limit even when nothing is left to halve.
"""

MAX_WITH_AWAITED: Final = 2_000
"""The maximum number of step threads, including awaited steps."""

FACTOR: Final = 10
"""An attempt is unusual if it takes this many times as long as the slowest successful one."""

MIN_RESULTS: Final = 10
"""The number of successes after which a step's usual duration is considered known."""

UNKNOWN_S: Final = 3_600.0
"""How long an attempt must run to be unusual while the step's usual duration is unknown."""

MAX_NAMES: Final = 10_000
"""The maximum number of names to track. A step's key is its name, and every key may differ."""


@dataclass(slots=True)
class _Results:
    count: int = 0
    longest_s: float = 0.0


class StepTimes:
    """Tracks how long a host's steps usually take, by name. This is pure and is not persisted."""

    def __init__(self) -> None:
        self._results: OrderedDict[str, _Results] = OrderedDict()  # most recent last

    def add(self, name: str, time_s: float) -> None:
        """Record that an attempt of the step `name` succeeded after `time_s` seconds."""
        if (results := self._results.get(name)) is None:
            results = self._results[name] = _Results()
            if len(self._results) > MAX_NAMES:
                self._results.popitem(last=False)
        self._results.move_to_end(name)
        results.count += 1
        results.longest_s = max(results.longest_s, time_s)

    def is_unusual(self, name: str, time_s: float) -> bool:
        """Return whether an attempt that has run this long may be hung."""
        results = self._results.get(name) or _Results()
        is_known = results.count >= MIN_RESULTS
        return time_s > FACTOR * results.longest_s and (is_known or time_s >= UNKNOWN_S)


class StepThreads:
    """Tracks attempts from when they are ready to start until they release their threads."""

    def __init__(self) -> None:
        self._queues: dict[int, OrderedDict[Attempt, None]] = {}  # keyed by depth; none is empty
        self.waiting: dict[Attempt, int] = {}
        """The attempts without a thread, and their depths."""
        self.taken: dict[Attempt, int] = {}
        """The attempts that hold a thread, and the depth at which each acquired it."""

    @property
    def is_full(self) -> bool:
        """Whether only awaited steps can start."""
        return len(self.taken) >= MAX_STEP_THREADS

    @property
    def is_overdrawn(self) -> bool:
        """Whether the latest attempt was taken only so that it can be rejected."""
        return len(self.taken) > MAX_WITH_AWAITED

    @property
    def startable(self) -> int:
        """The approximate number of attempts that can start now. Zero only if none can."""
        if not self._queues:
            return 0
        depth = max(self._queues)
        limit = MAX_STEP_THREADS + RESERVE - (RESERVE >> depth) + depth
        # If all running steps are shallower, a thread might never become free. See `is_overdrawn`.
        is_stuck = limit > len(self.taken) >= MAX_WITH_AWAITED and depth > max(self.taken.values())
        room = 1 if is_stuck else max(min(limit, MAX_WITH_AWAITED) - len(self.taken), 0)
        return min(len(self._queues[depth]), room)

    def add(self, attempt: Attempt, depth: int) -> None:
        """Queue an attempt that needs a thread."""
        self.waiting[attempt] = depth
        if depth not in self._queues:
            self._queues[depth] = OrderedDict()
        self._queues[depth][attempt] = None

    def hurry(self, attempt: Attempt, depth: int) -> None:
        """Increase an attempt's depth if it is waiting for a thread."""
        if self.waiting.get(attempt, depth) < depth:
            self.remove(attempt)
            self.add(attempt, depth)

    def take(self) -> Attempt:
        """Reserve a thread for the first of the deepest attempts. `startable` must be nonzero."""
        depth = max(self._queues)
        attempt = next(iter(self._queues[depth]))
        self.remove(attempt)
        self.taken[attempt] = depth
        return attempt

    def remove(self, attempt: Attempt) -> None:
        """Remove an attempt that no longer needs a thread."""
        self.taken.pop(attempt, None)
        depth = self.waiting.pop(attempt, None)
        if depth is not None:
            del self._queues[depth][attempt]
            if not self._queues[depth]:
                del self._queues[depth]
