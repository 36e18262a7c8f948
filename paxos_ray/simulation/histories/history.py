"""Histories record which calls clients made, when, and with what results.

Times can be any correctly ordered integers: event numbers, a virtual clock, or one machine's
monotonic clock. A call precedes another if it returned before the other was invoked. Otherwise, the
two are concurrent.
"""

import threading
from collections.abc import Callable, Hashable, Iterable
from itertools import count
from random import Random
from types import NoneType
from typing import Any, NamedTuple, Protocol

from paxos_ray.core.errors import PaxosError


class InvalidHistory(PaxosError, ValueError):
    """The operations do not form a valid history.

    A time is missing or goes backward, a call ends twice, or the model has no such call.
    """


UNKNOWN = object()
"""The sentinel for an unknown result."""


class Operation(NamedTuple):
    """One call by one client on one object.

    `returned` is None if the outcome is unknown. In that case, the call took effect at some time
    after `invoked` or not at all, and `result` is meaningless.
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
    """State-independent facts about a call and its result, used to prune the search.

    The defaults are valid for every call.

    Attributes:
        changes: Whether the call may change the state.
        before: The only states in which the call has this result, or None if there are too many.
            For an unknown result, the states in which the call changes anything.
        shift: If set, the call only adds this number to an integer state, so such calls commute.
            Used only for unknown results.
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
        """Return the state after a call, and the call's result.

        Raises `InvalidHistory` if there is no such call.
        """
        ...

    def effect(self, method: str, arguments: tuple[Any, ...], outcome: Any) -> Effect:
        """Return the `Effect` of a call with this outcome, which may be `UNKNOWN`."""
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
        """Record that the call just returned `result`.

        Raises `InvalidHistory` if the call has already ended.
        """
        self._recorder.close(self, self._started, result)

    def refused(self) -> None:
        """Remove the call from the history because it will definitely never take effect.

        Raises `InvalidHistory` if the call has already ended.
        """
        self._recorder.drop(self, self._started)


class HistoryRecorder:
    """Records calls from multiple threads.

    Call `begin` before each call, and `returned` immediately after it.

    Args:
        clock: Returns the current time. By default, events are numbered, which is sufficient within
            one process.
    """

    def __init__(self, clock: Callable[[], int] | None = None) -> None:
        numbers = count(1)
        self._clock = clock or (lambda: next(numbers))
        self._lock = threading.Lock()
        self._calls: dict[OpenCall, Operation] = {}

    def begin(self, client: str, object: str, method: str, *arguments: Any) -> OpenCall:
        """Record that a client is about to make a call."""
        with self._lock:
            started = Operation(client, object, method, arguments, self._clock(), None)
            call = OpenCall(self, started)
            self._calls[call] = started
            return call

    def operations(self) -> list[Operation]:
        """Return the history so far, in invocation order."""
        with self._lock:
            return list(self._calls.values())

    def operation(self, call: OpenCall) -> Operation | None:
        """Return a call's operation, or None if the call was rejected."""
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
        """Reject a second completion, which would move the return time and could hide a bug."""
        if self._calls.get(call) is not started:
            raise InvalidHistory(f"{started.client}: {started.call} has ended already")


def by_object(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    """Return each object's history, by name.

    A history is linearizable if and only if every per-object history is (Herlihy & Wing 1990,
    theorem 1). Raises `InvalidHistory` if an operation is malformed.
    """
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


def random_counter_write(random: Random, last_seen: int) -> tuple[str, tuple[int, ...]]:
    """Return the method and arguments for a random write.

    The write is an increment, or a `compare_and_set` that expects `last_seen`.
    """
    if random.random() < 0.25:
        return "compare_and_set", (last_seen, last_seen + random.choice((-3, -1, 1, 7)))
    return "increment", (random.choice((1, 1, 2, 3)),)
