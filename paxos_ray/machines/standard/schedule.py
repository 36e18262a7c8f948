"""Scheduled calls: object timers, actor timers and delayed messages."""

from collections.abc import Iterator
from typing import Any

from paxos_ray.machines.paging.paged_map import Ordered
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.table import Table
from paxos_ray.machines.stored.tables import TablePlace
from paxos_ray.machines.values.paged_snapshot import Fields


class Schedule[K: Ordered, R: Fields](Table[K, R]):
    """Named calls, taken by due time and then in the order in which they were set.

    A `row` starts with the fields `number` (which records that order), `due` and `every`. The
    remaining fields describe the call, and the last one may differ between citizens. See `Frozen`.
    """

    __slots__ = ("_by_time", "_last")

    def __init__(
        self, row: type[R], *, row_bytes: int = 0, place: TablePlace | None = None
    ) -> None:
        super().__init__(row, row_bytes=row_bytes, opaque=True, place=place)
        self._by_time = self.index(_time_of, name="by time", is_unique=True)
        self._last = 0

    def set(self, name: K, due: int, every: int | None, *call: Any) -> None:
        """Schedule a call, replacing any earlier call with the same name.

        The call is first due at `due`. If `every` is not None, it repeats at that interval, in
        milliseconds.
        """
        self._last += 1
        self.put(name, (self._last, due, every, *call))

    def next(self) -> int | None:
        """Return the time at which the first call is due, or None."""
        if not self._count:
            return None
        (due, _), _ = self._by_time.first()
        return due

    def is_due(self, now: int) -> bool:
        """Return whether any call is due at `now`."""
        due = self.next()
        return due is not None and due <= now

    def due_rows(self, now: int) -> Iterator[R]:
        """Yield the calls that are due at `now`."""
        if self.is_due(now):
            for _, name in self._by_time.items(None, (now + 1, 0)):
                yield self[name]

    def take(self, now: int) -> tuple[K, R]:
        """Remove the first call and return it with its name.

        A periodic call is rescheduled on its original cadence, skipping the times that have passed
        by `now`.
        """
        _, name = self._by_time.first()
        row = self[name]
        _, due, every, *call = row
        if every is None:
            self.pop(name)
        else:
            self.set(name, due + ((now - due) // every + 1) * every, every, *call)
        return name, row

    def frozen(self) -> Any:
        """See `Table.frozen`."""
        return self._last, super().frozen()

    def load(self, snapshot: Any) -> None:
        """See `Table.load`."""
        last, rows = snapshot
        self._last = natural(last)
        super().load(rows)


def _time_of(_name: object, due: int, number: int) -> tuple[int, int]:
    return due, number
