"""Schedules calls that no client makes, and provides contexts for timers and hooks.

Before each entry, `ObjectRegistry.tick` takes the due objects from `Alarms` and calls their `tick`
with a context from `HookContexts`. This fires timers and expires leases.
"""

from functools import partial
from heapq import heapify, heappop, heappush

from paxos_ray.core.position import Position
from paxos_ray.machines.context import ClockSetting, Context, Event
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY


class Alarms:
    """The stamps (ms of log time) at which objects are due, by object name."""

    __slots__ = ("_heap", "due")

    def __init__(self) -> None:
        self.due: dict[str, int | None] = {}
        """The next stamp of each object that can be due, or None."""
        self._heap: list[tuple[int, str]] = []  # entries that differ from `due` are out of date

    def __bool__(self) -> bool:
        return bool(self._heap)

    def set(self, name: str, due: int | None) -> None:
        """Record when the object is next due."""
        if self.due.get(name) != due or name not in self.due:
            self.due[name] = due
            if due is not None:
                heappush(self._heap, (due, name))
                if len(self._heap) > 64 + 2 * len(self.due):
                    self._heap = [
                        (stamp, other) for other, stamp in self.due.items() if stamp is not None
                    ]
                    heapify(self._heap)

    def next(self) -> int | None:
        """Return the earliest stamp at which an object is due, or None."""
        while self._heap:
            due, name = self._heap[0]
            if self.due.get(name) == due:
                return due
            heappop(self._heap)
        return None

    def pop(self) -> str:
        """Pop the object that `next` found. It is not due again until `set` is called."""
        name = heappop(self._heap)[1]
        self.due[name] = None
        return name


class HookContexts:
    """Creates the contexts for an entry's calls that do not come from a client.

    Their indices are -1, -2 and so on. A government's entry has no operations, so its hooks use a
    `step` of 1 and the indices 1, 2 and so on.
    """

    __slots__ = ("_context", "_index", "_step", "clock", "level", "stamp", "work_done")

    def __init__(
        self,
        position: Position,
        stamp: int,
        events: list[Event],
        level: int,
        clock: ClockSetting | None,
        step: int = -1,
    ) -> None:
        self._step = step
        self.stamp = stamp
        self.clock = clock
        self.level = level
        self.work_done = 0  # contexts used, plus other work of equal cost
        self._context = partial(Context, position, stamp, events=events, level=level, clock=clock)
        self._index = 0

    @property
    def is_exhausted(self) -> bool:
        """Whether this entry's work budget is spent, so the rest must wait for the next."""
        return self.level >= Feature.PAGED_STATE and self.work_done >= MAX_ENDED_PER_ENTRY

    def skip(self, count: int) -> None:
        """Skip `count` indices."""
        self._index += self._step * count

    def context(self, name: str) -> Context:
        """Return the next context for the named object."""
        self._index += self._step
        self.work_done += 1
        return self._context(index=self._index, object=name)
