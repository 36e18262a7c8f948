"""Calls that are due at certain times: the timers of objects and actors, and delayed messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.table import K, R, Table
from paxos_ray.machines.stored.tables import TablePlace


class Schedule(Table[K, R]):
    """Calls by name. They are taken by their time, then in the order of setting.

    The first fields of a `row` are `number`, which gives that order, `due` and `every`. The others
    are the call, whose last field may differ between citizens: see `Frozen`."""

    __slots__ = ("_by_time", "_last")

    def __init__(
        self, row: type[R], *, row_bytes: int = 0, place: TablePlace | None = None
    ) -> None:
        super().__init__(row, row_bytes=row_bytes, opaque=True, place=place)
        self._by_time = self.index(_time_of, name="by time", is_unique=True)
        self._last = 0

    def set(self, name: K, due: int, every: int | None, *call: Any) -> None:
        """Set the call `name`, in place of an earlier one. It is due at `due`, and then every
        `every` ms, unless that is None."""
        self._last += 1
        self.put(name, (self._last, due, every, *call))

    def next(self) -> int | None:
        """When the first call is due, or None."""
        if not self._count:
            return None
        (due, _), _ = self._by_time.first()
        return due

    def is_due(self, now: int) -> bool:
        """Whether a call is due at `now`."""
        due = self.next()
        return due is not None and due <= now

    def due_rows(self, now: int) -> Iterator[R]:
        """The calls that are due at `now`."""
        if self.is_due(now):
            for _, name in self._by_time.items(None, (now + 1, 0)):
                yield self[name]

    def take(self, now: int) -> tuple[K, R]:
        """Remove the first call, and return it with its name. A periodic one is set again: it keeps
        its rhythm, and skips the times that have passed by `now`."""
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
