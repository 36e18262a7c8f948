"""Timers: calls that a deployed object schedules to its own methods.

Timers are part of the replicated state, and each fires at the same log position on every citizen.
They use log time, which does not advance while the island is down.

`replica.scheduling` tracks which object is due next, and `DeployedObject.tick` fires its timer.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from paxos_ray.machines.classes.decorators import unknown_method
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.errors import InvalidArguments, UnknownMethod, format_error
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.paging.weighing import Weighing
from paxos_ray.machines.standard.schedule import Schedule
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.values.limits import heft_of


class Timer(NamedTuple):
    """A call scheduled for the stamp `due`, with its arguments in `payload`.

    `every` is the repeat interval in milliseconds, or None for a one-shot timer.
    """

    due: int
    every: int | None
    method: str
    payload: bytes


TimerOrder = tuple[str, tuple[Any, ...] | None]
"""A timer's name and its new fields, or None to cancel it.

These are plain values because the object may run in another process.
"""

MESSAGE = ""
"""Replaces the timer name in an order to send a message (operation, delay and size)."""


class TimerOrders:
    """The timers that one call sets or cancels, and the messages that it sends.

    The orders take effect when the call succeeds. No result here depends on the existing timers,
    because the call may later be replayed to restore the object's state and must then behave
    identically.
    """

    __slots__ = ("_catalogue", "_code", "orders")

    def __init__(self, code: DeployedClass, catalogue: Catalogue) -> None:
        self._code = code
        self._catalogue = catalogue
        self.orders: list[TimerOrder] = []

    def add(
        self, name: str, stamp: int, every: int | None, method: object, arguments: tuple[Any, ...]
    ) -> None:
        """Set the timer `name`, replacing any existing one.

        Raises `UnknownMethod`, `InvalidArguments` or `TooLarge`.
        """
        # These error messages must not change, because a method may catch and store them.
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
            signature_of(code.functions[method]).bind(None, *arguments)
        except TypeError as error:
            raise InvalidArguments(f"a timer for {code.name}.{method}: {error}") from None
        # Pickle size depends on which values are shared, which may differ between citizens.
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


class _Row(NamedTuple):
    """A `Timer` in a `Schedule`. `number` gives the creation order."""

    number: int
    due: int
    every: int | None
    method: str
    payload: bytes


_NO_TIMERS: Final[Schedule[str, _Row]] = Schedule(_Row)
"""An always-empty schedule, shared to save memory because most objects never set a timer."""


class Timers:
    """An object's timers, by name."""

    __slots__ = ("_schedule",)

    def __init__(self, snapshot: Iterable[Any] = ()) -> None:
        """Restore timers from `snapshot`. Raises `TypeError` or `ValueError` if malformed."""
        self._schedule = _NO_TIMERS
        for name, fields in snapshot:
            self.set(name, *Timer(*fields))

    def __len__(self) -> int:
        return len(self._schedule)

    def __iter__(self) -> Iterator[tuple[str, Timer]]:
        """Iterate over names and timers in the order they were set."""
        timers = {row.number: (name, Timer._make(row[1:])) for name, row in self._schedule.items()}
        return iter([timers[number] for number in sorted(timers)])

    def set(self, name: str, due: int, every: int | None, *call: Any) -> None:
        """See `Schedule.set`."""
        if self._schedule is _NO_TIMERS:
            self._schedule = Schedule(_Row)
        self._schedule.set(name, due, every, *call)

    def next(self) -> int | None:
        """See `Schedule.next`."""
        return self._schedule.next()

    def take(self, now: int) -> tuple[str, tuple[str, bytes]]:
        """Take a due timer with `Schedule.take` and return its name, method and payload."""
        name, row = self._schedule.take(now)
        return name, (row.method, row.payload)

    def follow(self, orders: Iterable[TimerOrder]) -> None:
        """Apply a call's timer orders."""
        for name, fields in orders:
            if fields is None:
                self._schedule.pop(name)
            elif name != MESSAGE:
                self.set(name, *fields)

    def weighing(self) -> Weighing:
        """Estimate the size of the timers in bytes."""
        _, rows = self._schedule.frozen()
        weighing: Weighing = rows.pages.weighing()
        return weighing

    def snapshot(self) -> list[tuple[str, tuple[Any, ...]]]:
        """Return all timers as plain values."""
        return [(name, tuple(timer)) for name, timer in self]

    def deterministic_part(self) -> list[tuple[Any, ...]]:
        """Return the fields that are identical on every citizen.

        Arguments are omitted because equal values may have different pickles.
        """
        return [(name, *timer[:3]) for name, timer in self]
