"""The contexts of calls that no client has made: hooks and alarms."""

from __future__ import annotations

from functools import partial

from paxos_ray.core.position import Position
from paxos_ray.machines.context import ClockSetting, Context, Event
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY
from paxos_ray.machines.values.paged_snapshot import PAGED


class HookContexts:
    """The contexts, at one entry, of calls that no client has made. Their indices are -1, -2, …;
    for the hooks of a government, whose entry has no operations, `step` is 1, and they are 1, 2,
    …."""

    __slots__ = ("_context", "_count", "_step", "level", "told")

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
        self.level = level
        self.told = 0  # contexts that were used, and other work of the same cost
        self._context = partial(Context, position, stamp, events=events, level=level, clock=clock)
        self._count = 0

    @property
    def is_long(self) -> bool:
        """Whether so much was done before this entry that the rest should wait for the next."""
        return self.level >= PAGED and self.told >= MAX_ENDED_PER_ENTRY

    def skip(self, count: int) -> None:
        """Leave out `count` indices."""
        self._count += self._step * count

    def context(self, name: str) -> Context:
        """The next context, for the object called `name`."""
        self._count += self._step
        self.told += 1
        return self._context(index=self._count, object=name)
