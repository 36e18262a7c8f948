"""Timers: calls of its own methods that a deployed object has ordered for later.

They are part of the replicated state, and each one is called at one position of the log, on all
citizens alike. The time is the log's, which stands still while the island does.

`replica.scheduling` knows which object is due next, and `DeployedObject.tick` fires its timer.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from inspect import signature
from typing import Any, Final, NamedTuple

from paxos_ray.machines.classes.decorators import unknown_method
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.errors import InvalidArguments, UnknownMethod, format_error
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.paging.weighing import Weighing
from paxos_ray.machines.pickling.by_value import Catalogue, pack
from paxos_ray.machines.standard.schedule import Schedule
from paxos_ray.machines.values.paged_snapshot import Frozen
from paxos_ray.machines.values.sizes import heft_of


class Timer(NamedTuple):
    """A call to be made at the stamp `due`, and then every `every` ms, unless that is None.
    `payload` has its arguments."""

    due: int
    every: int | None
    method: str
    payload: bytes


TimerOrder = tuple[str, tuple[Any, ...] | None]
"""The name of a timer, and the fields of the new one; None to cancel it. Plain values, since an
object may be served by another process."""

MESSAGE = ""
"""In place of a name, for an order that sends a message: its operation, delay and size."""


class TimerOrders:
    """The timers that one call sets and cancels, and the messages that it sends. They take effect
    when the call has succeeded.

    No answer here depends on the timers that exist: a call may be repeated later, to restore the
    object's state, and must then do the same as before."""

    __slots__ = ("_catalogue", "_code", "orders")

    def __init__(self, code: DeployedClass, catalogue: Catalogue) -> None:
        self._code = code
        self._catalogue = catalogue
        self.orders: list[TimerOrder] = []

    def add(
        self, name: str, stamp: int, every: int | None, method: object, arguments: tuple[Any, ...]
    ) -> None:
        """Set the timer `name`, in place of an earlier one. Raises `UnknownMethod`,
        `InvalidArguments` and `TooLarge`."""
        # The texts of these errors must not change: a method may catch one and store its text.
        code = self._code
        method = getattr(method, "__name__", method)
        if type(method) is not str:
            raise InvalidArguments(f"a timer takes a method of the object, not {method!r}")
        if method not in code.methods:
            raise unknown_method(code.name, code.methods, method)
        if code.methods[method]:
            raise UnknownMethod(
                f"{code.name}.{method} is a query: a timer calls methods that may change the object"
            )
        try:
            signature(code.functions[method]).bind(None, *arguments)
        except TypeError as error:
            raise InvalidArguments(f"a timer for {code.name}.{method}: {error}") from None
        # The size of the pickle depends on which values are shared, which citizens may differ in.
        code.check_size(method, heft_of(arguments, code.options.argument_bytes))
        try:
            payload = pack((arguments, {}), self._catalogue)
        except Exception as error:  # noqa: BLE001 - pickling can raise nearly anything
            raise InvalidArguments(
                f"the arguments of {code.name}.{method} cannot be pickled: {format_error(error)}"
            ) from None
        self.orders.append((name, (stamp, every, method, payload)))

    def cancel(self, name: str) -> None:
        """Cancel the timer `name`, if there is one."""
        self.orders.append((name, None))

    def send(self, operation: Operation, delay_ms: int, size: int) -> None:
        """Send a message."""
        self.orders.append((MESSAGE, (operation, delay_ms, size)))


class Scheduled(NamedTuple):
    """A timer with its method and payload as its `call`. `number`s give the order of setting."""

    number: int
    due: int
    every: int | None
    call: tuple[Any, ...]


class _Row(NamedTuple):
    """A `Timer` in a `Schedule`."""

    number: int
    due: int
    every: int | None
    method: str
    payload: bytes

    @property
    def scheduled(self) -> Scheduled:
        return Scheduled(self.number, self.due, self.every, (self.method, self.payload))


_NO_TIMERS: Final[Schedule[str, _Row]] = Schedule(_Row)
"""Most objects never set a timer, and share this to save memory. It stays empty."""


class Timers:
    """The timers of one object, by name. Programs reach this by `Replica.deployed`, so its methods
    stay as they were released."""

    __slots__ = ("_schedule",)

    def __init__(self, snapshot: Iterable[Any] = ()) -> None:
        """Restore the timers of a `snapshot`. Raises `TypeError` and `ValueError` if it is
        malformed."""
        self._schedule = _NO_TIMERS
        for name, fields in snapshot:
            self.set(name, *Timer(*fields))

    def __len__(self) -> int:
        return len(self._schedule)

    def __contains__(self, name: str) -> bool:
        return name in self._schedule

    def __iter__(self) -> Iterator[tuple[str, Timer]]:
        """The names and timers, in the order of setting."""
        timers = {row.number: (name, Timer._make(row[1:])) for name, row in self._schedule.items()}
        return iter([timers[number] for number in sorted(timers)])

    def get(self, name: str) -> Scheduled | None:
        """The timer `name`, if there is one."""
        row = self._schedule.get(name)
        return None if row is None else row.scheduled

    def rows(
        self, start: str | None = None, end: str | None = None
    ) -> Iterator[tuple[str, Scheduled]]:
        """Each name from `start` on and below `end`, with its timer."""
        return ((name, row.scheduled) for name, row in self._schedule.items(start, end))

    def set(self, name: str, due: int, every: int | None, *call: Any) -> None:
        """See `Schedule.set`."""
        if self._schedule is _NO_TIMERS:
            self._schedule = Schedule(_Row)
        self._schedule.set(name, due, every, *call)

    def cancel(self, name: str) -> None:
        """Remove the timer `name`, if there is one."""
        self._schedule.pop(name)

    def next(self) -> int | None:
        """See `Schedule.next`."""
        return self._schedule.next()

    def is_due(self, now: int) -> bool:
        """See `Schedule.is_due`."""
        return self._schedule.is_due(now)

    def take(self, now: int) -> tuple[str, tuple[str, bytes]]:
        """Take a timer that is due as `Schedule.take` does, with the method and the payload."""
        name, row = self._schedule.take(now)
        return name, (row.method, row.payload)

    def follow(self, orders: Iterable[TimerOrder]) -> None:
        """Carry out the orders of a call that concern timers."""
        for name, fields in orders:
            if fields is None:
                self.cancel(name)
            elif name != MESSAGE:
                self.set(name, *fields)

    def weighing(self) -> Weighing:
        """The approximate bytes of the timers."""
        _, rows = self.frozen()
        return rows.pages.weighing()

    def frozen(self) -> tuple[int, Frozen[str]]:
        """See `Schedule.frozen`."""
        last, rows = self._schedule.frozen()
        return last, rows

    def load(self, snapshot: Any, call_fields: int) -> None:
        """See `Schedule.load`. A call always has two fields."""
        self._schedule = Schedule(_Row)
        self._schedule.load(snapshot)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._schedule.let_go()

    def snapshot(self) -> list[tuple[str, tuple[Any, ...]]]:
        """All timers, in plain values."""
        return [(name, tuple(timer)) for name, timer in self]

    def deterministic_part(self) -> list[tuple[Any, ...]]:
        """The part that is the same on every citizen. Equal arguments may have different
        pickles."""
        return [(name, *timer[:3]) for name, timer in self]
