"""Calls that are due at certain times: the timers of objects and actors, and delayed messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Generic, NamedTuple, TypeVar

from paxos_ray.machines.paging.paged_map import Ordered, Pages
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

N = TypeVar("N", bound=Ordered)


class Scheduled(NamedTuple):
    """A `call` of a schedule. The `number`s give the order of setting."""

    number: int
    due: int
    every: int | None
    call: Fields


class Schedule(Generic[N]):
    """Calls by name. They are taken by their time, then in the order of setting. A call is a tuple
    of plain values, whose last one may differ between citizens: see `Frozen`."""

    __slots__ = ("_due", "_last", "_rows")

    def __init__(self) -> None:
        self._rows: Pages[N, Fields] = Pages()  # (number, due, every, *call)
        self._due: Pages[tuple[int, int], N] = Pages()  # by (due, number)
        self._last = 0

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, name: N) -> bool:
        return name in self._rows

    def get(self, name: N) -> Scheduled | None:
        """The call `name`, if there is one."""
        row = self._rows.get(name)
        if row is None:
            return None
        number, due, every, *call = row
        return Scheduled(number, due, every, tuple(call))

    def set(self, name: N, due: int, every: int | None, *call: Any) -> None:
        """Set the call `name`, in place of an earlier one. It is due at `due`, and then every
        `every` ms, unless that is None."""
        self.cancel(name)
        self._last += 1
        self._rows[name] = (self._last, due, every, *call)
        self._due[due, self._last] = name

    def cancel(self, name: N) -> None:
        """Remove the call `name`, if there is one."""
        row = self._rows.pop(name, None)
        if row is not None:
            number, due, *_ = row
            del self._due[due, number]

    def next(self) -> int | None:
        """When the first call is due, or None."""
        if not self._due:
            return None
        (due, _), _ = self._due.first()
        return due

    def is_due(self, now: int) -> bool:
        """Whether a call is due at `now`."""
        due = self.next()
        return due is not None and due <= now

    def take(self, now: int) -> tuple[N, Fields]:
        """Remove the first call, and return it with its name. A periodic one is set again: it keeps
        its rhythm, and skips the times that have passed by `now`."""
        _, name = self._due.first()
        _, due, every, *call = self._rows[name]
        if every is None:
            self.cancel(name)
        else:
            self.set(name, due + ((now - due) // every + 1) * every, every, *call)
        return name, tuple(call)

    def rows(self, start: N | None = None, end: N | None = None) -> Iterator[tuple[N, Scheduled]]:
        """Each name from `start` on and below `end`, with its call."""
        for name, (number, due, every, *call) in self._rows.items(start, end):
            yield name, Scheduled(number, due, every, tuple(call))

    def frozen(self) -> tuple[int, Frozen[N]]:
        """A copy for a snapshot."""
        return self._last, Frozen(self._rows, opaque=True)

    def load(self, snapshot: Any, call_fields: int) -> None:
        """Fill a new schedule from the result of `frozen`. Raises `TypeError` and `ValueError`."""
        last, rows = snapshot
        self._last, self._rows = natural(last), load_rows(rows, 3 + call_fields)
        due = (((due, number), name) for name, (number, due, *_) in self._rows.items())
        self._due = Pages(sorted(due))

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._rows.let_go() or self._due.let_go()
