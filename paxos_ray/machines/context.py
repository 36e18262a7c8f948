"""The context of a call: its log position, time, random numbers, timers and events.

All of these are the same on every citizen.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from random import Random
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, overload
from uuid import UUID

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.errors import InvalidArguments, NoContext
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.values.checks import Duration, milliseconds, native
from paxos_ray.machines.values.convert import copy_for_event
from paxos_ray.machines.values.scalar_types import ATOMS

MANY_EVENTS = 10_000
"""If a call publishes more events than this, they are replaced by a single `MISSED`."""

MAX_EVENTS_PER_ENTRY = 100_000
"""The number of events in one entry after which later calls' events also become `MISSED`."""

THREAD_ADVICE = (
    "In a durable actor, a thread gets the method's context from `await asyncio.to_thread(work)`, "
    "or from `pool.submit(contextvars.copy_context().run, work)` with a new copy for each task. "
    "Wait for the thread before the method returns"
)

_THREAD_WITHOUT_CONTEXT = (
    "context() can only be called in the thread of a method or a step, and this thread was not "
    "given their context. Start it with `pool.submit(contextvars.copy_context().run, work)`, with "
    "a new copy for each task, or with `await asyncio.to_thread(work)`. In a step, you can also "
    "call context() first, and pass the result to the thread. Wait for the thread before returning"
)

runs_durable_actors: list[bool] = []
"""Non-empty in a host or in a detached step's process."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


ClockSetting = tuple[int, bytes]
"""The fields of the last `operations.SetClock` in the log."""


class _Missed:
    """The type of `MISSED`."""

    def __repr__(self) -> str:
        return "MISSED"

    def __reduce__(self) -> str:
        return "MISSED"  # preserves identity when copied or unpickled


MISSED = _Missed()
"""The value of the event that replaces a call's events when there are too many."""


@dataclass(frozen=True, slots=True)
class Event:
    """An event that an object published while applying operation `index` of an entry."""

    position: Position
    index: int
    object: str
    key: Any
    value: Any


class Orders(Protocol):
    """Records a call's timers and messages (see `classes.timers`)."""

    def add(
        self, name: str, stamp: int, every: int | None, method: object, arguments: tuple[Any, ...]
    ) -> None:
        """Set the timer `name`."""

    def cancel(self, name: str) -> None:
        """Cancel the timer `name`."""

    def send(self, operation: tuple[str, str, Any], delay_ms: int, size: int) -> None:
        """Send a message."""


class Context:
    """The context of a call to a replicated object, as returned by `paxos_ray.context()`.

    Attributes:
        position: The position of the call's log entry.
        stamp: The entry's log time: the number of milliseconds the island has been running. For a
            date, use `now`.
        session: The caller's session, or `0/0` if the call did not come from a client.
        level: The island's feature level (see `paxos_ray.machines.level`).
    """

    __slots__ = (
        "_draws",
        "_events",
        "_first_index",
        "_object_name",
        "_operations",
        "_replies",
        "clock",
        "full",
        "keyed",
        "level",
        "may_grow",
        "orders",
        "position",
        "session",
        "stamp",
    )

    def __init__(
        self,
        position: Position,
        stamp: int,
        session: Position = NOTHING,
        index: int = 0,
        object: str | None = "",
        events: list[Event] | None = None,
        level: int = LEVEL,
        operations: Sequence[tuple[str, str, Any]] = (),
        replies: Sequence[Any] = (),
        clock: ClockSetting | None = None,
    ) -> None:
        """Create the context for a call, or for a batch if `object` is None.

        In a batch, the number of `replies` so far selects the current item of `operations`, so
        advancing to the next operation is free. `index` is the first operation's index in its
        entry.
        """
        self.level = level
        self.clock = clock
        self.position = position
        self.stamp = stamp
        self.session = session
        self._first_index = index
        self._object_name = object
        self._events: list[Event] = [] if events is None else events
        self._draws: _OperationDraws | None = None
        self._operations = operations
        self._replies = replies
        self.orders: Orders | None = None
        """Records the timers that the call sets or cancels. None except for deployed objects."""
        self.keyed = False
        """Whether the call has an idempotency key, in which case the island retains its result."""
        self.full: tuple[str, ...] = ()
        """The message stores that are full (see `handles.sending`)."""
        self.may_grow = True
        """False for a client call to a full island. Messages and timers were already accepted."""

    @property
    def promise(self) -> Position:
        """An alias of `position`."""
        return self.position

    @property
    def index(self) -> int:
        """The operation's index in its entry. Negative for calls not made by a client."""
        return self._first_index + len(self._replies)

    @property
    def object(self) -> str:
        """The name of the object that the call is applied to."""
        return (
            self._operations[len(self._replies)][0]
            if self._object_name is None
            else self._object_name
        )

    @property
    def random(self) -> Random:
        """A random number generator that produces the same numbers on every citizen.

        Each operation and object gets a different sequence.
        """
        drawn = self._operation_draws()
        if drawn.random is None:
            seed = f"{self.position}.{drawn.index} {self.object}".encode("utf-8", "surrogatepass")
            drawn.random = Random(int.from_bytes(sha256(seed).digest(), "big"))
        return drawn.random

    @property
    def now(self) -> datetime:
        """The leader's wall-clock time when it wrote this entry, in UTC.

        The time is stored in the log, so it is the same on every citizen and in every replay. It
        stays within 50 ms of the leader's clock and can go backward. After an election or a
        restart, the hooks that announce the first government still see the time of the preceding
        entry.
        """
        offset_ms, _ = self._wall_clock("now")
        return _EPOCH + timedelta(milliseconds=self.stamp + offset_ms)

    def uuid(self) -> UUID:
        """Return a new version 4 UUID that is the same on every citizen and in every replay."""
        _, seed = self._wall_clock("uuid")
        name = f"{self.fresh_id()} {self.object}".encode("utf-8", "surrogatepass")
        return UUID(bytes=sha256(seed + name).digest()[:16], version=4)

    def _wall_clock(self, attribute: str) -> ClockSetting:
        if self.level < Feature.WALL_CLOCK:
            # Citizens running earlier releases raise this exception type for the same entry.
            raise AttributeError(
                f"context().{attribute} needs a newer paxos_ray than some citizens run: install it "
                "on every node, then renew the island"
            )
        if self.clock is None:
            raise NoContext(
                f"context().{attribute} is not available until the leader has written its clock to "
                "the log: repeat the call"
            )
        return self.clock

    def fresh_id(self) -> str:
        """Return an ID that is unique within the island, such as `"7/4.2-1"`."""
        drawn = self._operation_draws()
        drawn.ids += 1
        return f"{self.position}.{drawn.index}-{drawn.ids}"

    def after(
        self, ms: Duration, method: str | Callable[..., Any], /, *args: Any, name: str | None = None
    ) -> str:
        """Set a timer that calls a method of this object once, after a delay.

        For example: `after(60_000, self.remind, order)`. If the method that sets the timer raises,
        the timer is not set.

        The timer's call is part of the log and does not belong to a session. If it raises, its
        changes are rolled back, the error is logged, and the call is not retried.

        Args:
            ms: The delay in log time, as milliseconds or a `timedelta`.
            method: The method to call, or its name.
            *args: Arguments to pass to the method.
            name: The timer's name. Any existing timer with this name is cancelled. By default, a
                new name is generated.

        Returns:
            The timer's name, which you can pass to `cancel`.

        Raises:
            UnknownMethod: `method` is not a public method of this object, or is a query.
            InvalidArguments: An argument is invalid, or `args` does not match the method's
                signature or cannot be pickled.
            TooLarge: `args` exceeds the class's `argument_bytes`.
            NoContext: Some citizens run a release that does not support timers.
        """
        return self._set_timer("after", ms, method, args, name)

    def every(
        self, ms: Duration, method: str | Callable[..., Any], /, *args: Any, name: str | None = None
    ) -> str:
        """Set a timer that calls a method of this object repeatedly until it is cancelled.

        Calls whose time passed while no entries were being written to the log are skipped. Raises
        the same errors as `after`.

        Args:
            ms: The interval in log time, as milliseconds or a `timedelta`.
            method: The method to call, or its name.
            *args: Arguments to pass to the method.
            name: The timer's name. Any existing timer with this name is cancelled. By default, a
                new name is generated.

        Returns:
            The timer's name, which you can pass to `cancel`.
        """
        return self._set_timer("every", ms, method, args, name)

    def cancel(self, name: str) -> None:
        """Cancel one of this object's timers. Does nothing if the timer does not exist.

        Args:
            name: The timer's name, as returned by `after` or `every`.
        """
        self._timer_orders().cancel(_checked_name(name))

    if not TYPE_CHECKING:  # so that a type checker rejects it

        @property
        def cron(self) -> Any:
            """Always raises `AttributeError`, as citizens running earlier releases do."""
            raise AttributeError(
                "a replicated class has no cron, since its citizens' tables of time zones may "
                "differ. Set the schedule in a durable actor, and send this object a message"
            )

    def _set_timer(self, verb: str, ms: Any, method: Any, args: tuple[Any, ...], name: Any) -> str:
        orders, least = self._timer_orders(), 1 if verb == "every" else 0
        ms = native(ms)
        if self.level >= Feature.TIMER_DURATIONS:
            try:
                ms = milliseconds(f"the time for {verb}", ms, least)
            except InvalidArgument as error:
                raise InvalidArguments(str(error)) from None
        elif type(ms) is not int or ms < least:
            # This message must not change, because a method may catch the error and store it.
            raise InvalidArguments(
                f"{verb} takes a whole number of milliseconds of at least {least}, not {ms!r}"
            )
        timer = self.fresh_id() if name is None else _checked_name(name)
        orders.add(timer, self.stamp + ms, ms if least else None, method, args)
        return timer

    def _timer_orders(self) -> Orders:
        if self.level < Feature.TIMERS:
            raise NoContext(
                "timers need a newer paxos_ray than some citizens run: install it on every node, "
                "then renew the island"
            )
        if self.orders is None:
            raise NoContext("only methods of deployed objects can set timers")
        return self.orders

    def _operation_draws(self) -> _OperationDraws:
        if self._draws is None or self._draws.index != self.index:
            self._draws = _OperationDraws(self.index)
        return self._draws

    def publish(self, event: Any, key: Any = None) -> None:
        """Send a copy of an event to the object's watchers.

        If the call raises, its events are dropped. If it publishes more than `MANY_EVENTS`
        (10,000), all of its events are dropped (see `miss`).

        Args:
            event: The event, which must be a plain value.
            key: A plain value that watchers can filter on. Defaults to None.

        Raises:
            InvalidArguments: `event` or `key` is not a plain value.
        """
        # Fast path: most events are numbers, strings or tuples of them, which need no copy.
        if not (type(event) is tuple and ATOMS.issuperset(map(type, event))):
            event = copy_for_event(event, "the event", self.level >= Feature.EXTENDED_VALUES)
        if type(key) not in ATOMS:
            key = copy_for_event(key, "the key", self.level >= Feature.EXTENDED_VALUES)
        events, index = self._events, self._first_index + len(self._replies)
        if events and events[-1].index == index:  # not this call's first event
            if events[-1].value is MISSED:
                return
            many = len(events) >= MANY_EVENTS and events[-MANY_EVENTS].index == index
            if many or len(events) >= MAX_EVENTS_PER_ENTRY:
                self.miss()
                return
        name = self._object_name
        if name is None:
            name = self.object
        events.append(Event(self.position, index, name, key, event))

    def miss(self) -> None:
        """Drop this call's events because there are too many.

        The object's watchers are notified that they missed events.
        """
        self._drop_events()
        self._events.append(Event(self.position, self.index, self.object, None, MISSED))

    @contextmanager
    def about(self, object: str) -> Iterator[None]:
        """Bind the context to `object`, which the operation is creating, for this block."""
        before, self._object_name = self._object_name, object
        try:
            yield
        finally:
            self._object_name = before

    def withdraw(self) -> None:
        """Discard the current operation's events and random state after it fails."""
        self._draws = None
        self._drop_events()

    @property
    def _event_count(self) -> int:
        """How many events the entry has published so far."""
        return len(self._events)

    def _drop_events(self) -> None:
        events, index = self._events, self.index
        while events and events[-1].index == index and events[-1].position == self.position:
            events.pop()


def _checked_name(name: Any) -> str:
    text = native(name)
    if type(text) is not str or not text:
        raise InvalidArguments(f"a timer's name must be a text that is not empty, not {name!r}")
    return text


class _OperationDraws:
    """The random number generator and ID counter of one operation."""

    __slots__ = ("ids", "index", "random")

    def __init__(self, index: int) -> None:
        self.index = index
        self.ids = 0
        self.random: Random | None = None


class Reading:
    """A query's context: the last applied log position and its stamp in ms of log time."""

    __slots__ = ("position", "stamp")

    _application = None  # see `current_application`

    def __init__(self, position: Position, stamp: int) -> None:
        self.position = position
        self.stamp = stamp

    @property
    def promise(self) -> Position:
        """An alias of `position`, which stored classes may use."""
        return self.position

    def __getattr__(self, name: str) -> Any:
        raise NoContext(
            f"a query has no {name}, as it is answered by one citizen, outside of the log"
        )


current_context: ContextVar[Any] = ContextVar("paxos_ray context", default=None)
"""The running method's context, or None outside a method."""


if TYPE_CHECKING:
    from concurrent.futures import Executor
    from contextlib import AbstractContextManager
    from zoneinfo import ZoneInfo

    class _AnyContext(Context):
        """The static type of a bare `context()` call, with the members of every kind."""

        key: Any
        call_id: str
        attempt: int
        actors: Any
        island: Any
        run_id: str
        is_replaying: bool
        is_cancelled: bool
        scheduled_time: datetime | None
        last_checkpoint: Any
        drain_deadline: datetime | None
        executor: Executor

        def at(
            self,
            time: datetime,
            method: str | Callable[..., Any],
            /,
            *args: Any,
            name: str | None = None,
            every_ms: Duration | None = None,
        ) -> str:
            """In a durable actor: set a timer for a wall-clock time."""

        def cron(
            self,
            expression: str,
            method: str | Callable[..., Any],
            /,
            *args: Any,
            zone: str | ZoneInfo = "UTC",
            name: str | None = None,
        ) -> str:
            """In a durable actor: set a timer for each time that matches a cron expression."""

        def delete(self) -> None:
            """In a durable actor: delete the actor once this call succeeds."""

        async def receive(self, name: str) -> Any:
            """In a workflow: wait for a signal."""

        def receive_all(self, name: str) -> list[Any]:
            """In a workflow: take all pending signals with this name, without waiting."""

        async def request(self, name: str) -> Any:
            """In a workflow: wait for a request from `Run.ask` and return its `RunRequest`."""

        def continue_as_new(self, /, *args: Any, **kwargs: Any) -> NoReturn:
            """In a workflow: restart the method with these arguments and an empty journal."""

        def checkpoint(self, value: Any) -> None:
            """In a step: save progress that later attempts can read from `last_checkpoint`."""

        def retry_after(self, pause_s: Duration) -> None:
            """In a step: set the delay before the next attempt, in case this one raises."""

        def emit(self, value: Any) -> None:
            """In a workflow or a step: add a value to the run's output."""

        def draft(self) -> AbstractContextManager[Any]:
            """In a workflow: open a block whose step output the method can replace."""

        def patched(self, name: str) -> bool:
            """In a workflow: return False if the run passed this line before it was added."""


@overload
def context() -> _AnyContext: ...
@overload
def context[Kind](kind: type[Kind], /) -> Kind: ...
def context[Kind](kind: type[Kind] | None = None, /) -> Context | Kind:
    """Return the context of the calling method.

    | called from | type |
    |---|---|
    | a replicated class | `Context`. In a query, only `position` and `stamp` are available |
    | a durable actor | `ActorContext` |
    | a workflow | `RunContext`, which is also an `ActorContext` |
    | a step | `StepContext`, which is also an `ActorContext` |

    Args:
        kind: The context type that you expect, as in `context(RunContext)`. Type checkers then
            allow only that type's members. By default, they allow the members of all four types.

    Returns:
        The current context, whose type depends on the caller as shown above.

    Raises:
        NoContext: The function was called outside a method, or the context is not of type `kind`.

    Example:
        ```python
        class Greeter:
            def greet(self):
                return f"Hello, {paxos_ray.context().key}"

        print(island.actors("greeters", Greeter)["ann"].greet())  # Hello, ann
        ```
    """
    current: Context | None = current_context.get()
    if current is None:
        if runs_durable_actors:
            raise NoContext(_THREAD_WITHOUT_CONTEXT)
        # A replicated object may store this text.
        error = NoContext("context() can only be called in a method of a replicated object")
        error.add_note(THREAD_ADVICE)
        raise error
    if kind is not None:
        _check_kind(current, kind)
    return current


def _check_kind(current: object, kind: object) -> None:
    if isinstance(current, Context) and current.level < Feature.CONTEXT_KINDS:
        # Match what earlier releases raised for the same entry, because a method may store the
        # message.
        raise TypeError("context() takes 0 positional arguments but 1 was given")
    if not isinstance(kind, type):
        raise InvalidArguments("context takes a class, such as paxos_ray.ActorContext")
    actual = Context if isinstance(current, Reading) else type(current)
    if not issubclass(actual, kind):
        raise NoContext(
            f"context({kind.__name__}) was called where the context is of type {actual.__name__}. "
            "A replicated class has a Context, a durable actor an ActorContext, a workflow a "
            "RunContext, and a step a StepContext"
        )


@contextmanager
def within(current: Context | Reading) -> Iterator[None]:
    """Make `context()` return `current` inside the `with` block."""
    token = current_context.set(current)
    try:
        yield
    finally:
        current_context.reset(token)
