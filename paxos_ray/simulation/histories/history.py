"""Histories: which calls clients have made, when, and with which results.

Times are integers of any kind whose order is right: numbers of events, a virtual clock, or the
monotonic clock of one machine. A call precedes another if it returned before the other was invoked;
otherwise the two are concurrent.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Iterable
from itertools import count
from types import NoneType
from typing import Any, NamedTuple, Protocol

from paxos_ray.core.errors import PaxosError


class InvalidHistory(PaxosError, ValueError):
    """The operations do not form a history: a time is missing or goes back, a call ends twice, or
    the model has no such call."""


UNKNOWN = object()
"""Stands for an unknown result."""


class Operation(NamedTuple):
    """One call by one client on one object.

    `returned` is None if the outcome is unknown: then the call took effect at some time after
    `invoked`, or never, and `result` means nothing.
    """

    client: str
    object: str
    method: str
    arguments: tuple[Any, ...]
    invoked: int
    returned: int | None
    result: Any = None

    @property
    def outcome(self) -> Any:
        """The result, or `UNKNOWN`."""
        return UNKNOWN if self.returned is None else self.result

    @property
    def call(self) -> str:
        """The call as Python code: `sold.increment(2)`."""
        return f"{self.object}.{self.method}({', '.join(map(repr, self.arguments))})"

    def __str__(self) -> str:
        outcome = "unknown" if self.returned is None else repr(self.result)
        return f"{self.client}: {self.call} → {outcome}"


class Effect(NamedTuple):
    """Properties of a call with a certain result that hold in every state. They shorten the search.

    `changes`: whether the call may change the state. `before`: the only states in which it has this
    result, or None if there are too many; for an unknown result, those in which it changes
    anything. `shift`: the call only adds this number to a state that is an integer, so such calls
    commute; for unknown results only. The defaults are right for every call.
    """

    changes: bool = True
    before: tuple[Hashable, ...] | None = None
    shift: int | None = None


class Model(Protocol):
    """The sequential specification of an object: pure functions on hashable states."""

    @property
    def initial(self) -> Hashable:
        """The state before any call."""
        ...

    def step(self, state: Any, method: str, arguments: tuple[Any, ...]) -> tuple[Hashable, Any]:
        """The state after a call, and the call's result. Raises `InvalidHistory` if there is no
        such call."""
        ...

    def effect(self, method: str, arguments: tuple[Any, ...], outcome: Any) -> Effect:
        """The `Effect` of a call with this outcome, which may be `UNKNOWN`."""
        ...


class CounterModel:
    """The replicated counter: `increment(n)`, `value()` and `compare_and_set(expected, new)`.

    A counter that does not exist has the value 0.
    """

    initial = 0

    def step(self, state: int, method: str, arguments: tuple[Any, ...]) -> tuple[int, int | bool]:
        """See `Model.step`."""
        match method, arguments:
            case "increment", (int() as n,):
                return state + n, state + n
            case "value", ():
                return state, state
            case "compare_and_set", (int() as expected, int() as new):
                return (new, True) if state == expected else (state, False)
        raise InvalidHistory(f"a counter has no {method}{arguments!r}")

    def effect(self, method: str, arguments: tuple[Any, ...], outcome: Any) -> Effect:
        """See `Model.effect`."""
        self.step(0, method, arguments)
        if method == "compare_and_set":
            expected, new = arguments
            if outcome is False:
                return Effect(False)
            possible = outcome is True or outcome is UNKNOWN
            return Effect(expected != new, (expected,) if possible else ())
        (n,) = arguments or (0,)  # a read adds 0
        if outcome is UNKNOWN:
            return Effect(n != 0, None, n)
        return Effect(n != 0, (outcome - n,) if type(outcome) is int else ())


class OpenCall:
    """A call that was invoked. If neither method is called, its outcome is unknown."""

    __slots__ = ("_recorder", "_started")

    def __init__(self, recorder: HistoryRecorder, started: Operation) -> None:
        self._recorder = recorder
        self._started = started

    def returned(self, result: Any) -> None:
        """The call has just returned `result`. Raises `InvalidHistory` if it has ended before."""
        self._recorder.close(self, self._started, result)

    def refused(self) -> None:
        """The call certainly has no effect, now or later, so it is removed from the history. Raises
        `InvalidHistory` if it has ended before."""
        self._recorder.drop(self, self._started)


class HistoryRecorder:
    """Records the calls of many threads: use `begin` before a call, and `returned` right after it.

    `clock` returns the time. By default, events are numbered, which suffices for one process.
    """

    def __init__(self, clock: Callable[[], int] | None = None) -> None:
        numbers = count(1)
        self._clock = clock or (lambda: next(numbers))
        self._lock = threading.Lock()
        self._calls: dict[OpenCall, Operation] = {}

    def begin(self, client: str, object: str, method: str, *arguments: Any) -> OpenCall:
        """A client is about to make this call."""
        with self._lock:
            started = Operation(client, object, method, arguments, self._clock(), None)
            call = OpenCall(self, started)
            self._calls[call] = started
            return call

    def operations(self) -> list[Operation]:
        """The history so far, in the order of the invocations."""
        with self._lock:
            return list(self._calls.values())

    def operation(self, call: OpenCall) -> Operation | None:
        """The operation of a call, or None if it was refused."""
        with self._lock:
            return self._calls.get(call)

    def close(self, call: OpenCall, started: Operation, result: Any) -> None:
        """Used by `OpenCall`."""
        with self._lock:
            self._check_open(call, started)
            self._calls[call] = started._replace(returned=self._clock(), result=result)

    def drop(self, call: OpenCall, started: Operation) -> None:
        """Used by `OpenCall`."""
        with self._lock:
            self._check_open(call, started)
            del self._calls[call]

    def _check_open(self, call: OpenCall, started: Operation) -> None:
        """A second end would change the time of the return, and could hide an error."""
        if self._calls.get(call) is not started:
            raise InvalidHistory(f"{started.client}: {started.call} has ended already")


def by_object(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    """The history of each object, by name. A history is linearizable if and only if each of these
    is (Herlihy & Wing 1990, theorem 1). Raises `InvalidHistory`."""
    histories: dict[str, list[Operation]] = {}
    for operation in operations:
        if type(operation.object) is not str:
            raise InvalidHistory(
                f"the name of an object must be a string, not {operation.object!r}"
            )
        if type(operation.invoked) is not int or type(operation.returned) not in (int, NoneType):
            raise InvalidHistory(f"a time of {operation} is missing, or is not an integer")
        if operation.returned is not None and operation.returned < operation.invoked:
            raise InvalidHistory(f"{operation} returned before it was invoked")
        # A copy, because the search distinguishes operations by identity.
        histories.setdefault(operation.object, []).append(operation._replace())
    return dict(sorted(histories.items()))
