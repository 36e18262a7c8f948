"""The context of a call: its place in the log, time, random numbers, timers and events. All of it
is the same on every citizen."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from random import Random
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, TypeVar, overload
from uuid import UUID

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.core.renamed import formerly_promise, takes_promise
from paxos_ray.machines.errors import InvalidArguments, NoContext
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.values.checks import Duration, milliseconds, native
from paxos_ray.machines.values.convert import copy_for_event
from paxos_ray.machines.values.scalar_types import ATOMS

MANY_EVENTS = 10_000
"""If a call publishes more events than this, they are replaced by a single `MISSED`."""

MAX_EVENTS_PER_ENTRY = 100_000
"""Once the calls of one entry have published this many events, those of its later calls are
replaced by `MISSED`, too."""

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
"""Not empty in a host, and in the process of a detached step."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

_Kind = TypeVar("_Kind")

ClockSetting = tuple[int, bytes]
"""The fields of the last `operations.SetClock` in the log."""


class _Missed:
    """The type of `MISSED`."""

    def __repr__(self) -> str:
        return "MISSED"

    def __reduce__(self) -> str:
        return "MISSED"  # copies and unpickled values are the same object again


MISSED = _Missed()
"""The value of the event that replaces a call's events if they are too many."""


@formerly_promise
@dataclass(frozen=True, slots=True)
class Event:
    """An event that an object published while an entry was applied; `index` is the operation's."""

    position: Position
    index: int
    object: str
    key: Any
    value: Any


class Orders(Protocol):
    """The timers and messages of a call, see `classes.timers`."""

    def add(
        self, name: str, stamp: int, every: int | None, method: object, arguments: tuple[Any, ...]
    ) -> None:
        """Set the timer `name`."""

    def cancel(self, name: str) -> None:
        """Cancel the timer `name`."""

    def send(self, operation: tuple[str, str, Any], delay_ms: int, size: int) -> None:
        """Send a message."""


class Context:
    """The place in the log at which a call is applied.

    `position` and `stamp` are those of the entry. `stamp` is log time: the milliseconds for which
    the island has run. For a date, use `now`. `session` is the caller's; it is `0/0` if the call
    comes from no client. `level` is the island's feature level, see `paxos_ray.machines.level`.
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

    @takes_promise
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
        """For a batch, `object` is None. The number of `replies` so far then tells which of the
        `operations` is the current one, so that moving on to the next one costs nothing. The first
        of them has this `index` in its entry."""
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
        """Records the timers that the call sets and cancels; None unless the object is a deployed
        one."""
        self.keyed = False
        """Whether the call has an idempotency key, so that the island keeps its result."""
        self.full: tuple[str, ...] = ()
        """The stores of messages that are full, see `handles.sending`."""
        self.may_grow = True
        """False for a client's call of a full island. Messages and timers were accepted earlier."""

    @property
    def promise(self) -> Position:
        """An alias of `position`."""
        return self.position

    @property
    def index(self) -> int:
        """The index of the operation in its entry. It is negative for calls that no client has
        made."""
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
        """A random generator with the same numbers on every citizen. Each operation and object gets
        different ones."""
        drawn = self._operation_draws()
        if drawn.random is None:
            seed = f"{self.position}.{drawn.index} {self.object}".encode("utf-8", "surrogatepass")
            drawn.random = Random(int.from_bytes(sha256(seed).digest(), "big"))
        return drawn.random

    @property
    def now(self) -> datetime:
        """The leader's wall clock when it wrote this entry, in UTC. It is in the log, so it is the
        same on every citizen and in every replay.

        It follows that clock within 50 ms, and can go backwards. After an election or a restart,
        the hooks that announce the first government still get the time of the entry before it."""
        offset_ms, _ = self._wall_clock("now")
        return _EPOCH + timedelta(milliseconds=self.stamp + offset_ms)

    def uuid(self) -> UUID:
        """A new UUID of version 4, the same on every citizen and in every replay."""
        _, seed = self._wall_clock("uuid")
        name = f"{self.fresh_id()} {self.object}".encode("utf-8", "surrogatepass")
        return UUID(bytes=sha256(seed + name).digest()[:16], version=4)

    def _wall_clock(self, attribute: str) -> ClockSetting:
        if self.level < Feature.WALL_CLOCK:
            # The type that citizens of earlier releases raise for the same entry.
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
        """An id that nothing else in the island gets, such as `"7/4.2-1"`."""
        drawn = self._operation_draws()
        drawn.ids += 1
        return f"{self.position}.{drawn.index}-{drawn.ids}"

    def after(
        self, ms: Duration, method: str | Callable[..., Any], /, *args: Any, name: str | None = None
    ) -> str:
        """Have the island call a method of this object with these arguments once, when `ms`
        milliseconds of log time, or a `timedelta`, have passed: `after(60_000, self.remind,
        order)`. Returns the name of the timer, for `cancel`: `name`, in which case an earlier timer
        of that name is cancelled, or a new one.

        The call is part of the log, and belongs to no session. If it raises, its changes are
        undone, the error is logged, and it is not repeated. If this method raises, there is no
        timer. Raises `UnknownMethod`, `InvalidArguments`, `TooLarge`, and `NoContext` if some
        citizens run a release without timers."""
        return self._set_timer("after", ms, method, args, name)

    def every(
        self, ms: Duration, method: str | Callable[..., Any], /, *args: Any, name: str | None = None
    ) -> str:
        """Have the island call a method of this object every `ms` milliseconds until the timer is
        cancelled. Calls whose time has passed while there were no entries in the log are
        skipped."""
        return self._set_timer("every", ms, method, args, name)

    def cancel(self, name: str) -> None:
        """Cancel this object's timer called `name`, if there is one."""
        self._timer_orders().cancel(_checked_name(name))

    if not TYPE_CHECKING:  # so that a type checker rejects it

        @property
        def cron(self) -> Any:
            """Raises `AttributeError`, the same type as on citizens of earlier releases."""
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
            # This text must not change: a method may catch the error and store its text.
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
        """Send a copy of `event`, a plain value, to the object's watchers. Raises
        `InvalidArguments`.

        Watchers can select events by `key`. Events of a call that raises are dropped. If a call
        publishes more than `MANY_EVENTS`, all its events are dropped, see `miss`.
        """
        # The fast path: most events are numbers or texts, or a tuple of them, and need no copy.
        if not (type(event) is tuple and ATOMS.issuperset(map(type, event))):
            event = copy_for_event(event, "the event", self.level >= Feature.EXTENDED_VALUES)
        if type(key) not in ATOMS:
            key = copy_for_event(key, "the key", self.level >= Feature.EXTENDED_VALUES)
        events, index = self._events, self._first_index + len(self._replies)
        if events and events[-1].index == index:  # not the first of this call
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
        """Drop the events of this call, as there are too many. The object's watchers learn that
        they have missed some."""
        self._drop_events()
        self._events.append(Event(self.position, self.index, self.object, None, MISSED))

    @contextmanager
    def about(self, object: str) -> Iterator[None]:
        """In this block, the context belongs to `object`, which the operation is creating."""
        before, self._object_name = self._object_name, object
        try:
            yield
        finally:
            self._object_name = before

    def withdraw(self) -> None:
        """Discard the events and random numbers of the current operation, as it has failed."""
        self._draws = None
        self._drop_events()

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
    """The random generator and ids that one operation has used."""

    __slots__ = ("ids", "index", "random")

    def __init__(self, index: int) -> None:
        self.index = index
        self.ids = 0
        self.random: Random | None = None


@formerly_promise
class Reading:
    """The context of a query: the position up to which the log is applied, and its stamp in ms of
    log time."""

    __slots__ = ("position", "stamp")

    _application = None  # see `current_application`

    def __init__(self, position: Position, stamp: int) -> None:
        self.position = position
        self.stamp = stamp

    def __getattr__(self, name: str) -> Any:
        raise NoContext(
            f"a query has no {name}, as it is answered by one citizen, outside of the log"
        )


current_context: ContextVar[Any] = ContextVar("paxos_ray context", default=None)
"""The context of the method that is running; None outside of one."""


if TYPE_CHECKING:
    from concurrent.futures import Executor
    from contextlib import AbstractContextManager
    from zoneinfo import ZoneInfo

    class _AnyContext(Context):
        """What a type checker allows on a plain `context()`: the members of every kind."""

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
            """In a durable actor: set a timer for a time of the wall clock."""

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
            """In a durable actor: delete it when this call has succeeded."""

        async def receive(self, name: str) -> Any:
            """In a workflow: wait for a signal."""

        def receive_all(self, name: str) -> list[Any]:
            """In a workflow: take the signals of this name that have arrived, without waiting."""

        async def request(self, name: str) -> Any:
            """In a workflow: wait for a request from `Run.ask`, and return its `RunRequest`."""

        def continue_as_new(self, /, *args: Any, **kwargs: Any) -> NoReturn:
            """In a workflow: call the method again, with these arguments and an empty journal."""

        def checkpoint(self, value: Any) -> None:
            """In a step: save how far it is, for the `last_checkpoint` of its later attempts."""

        def retry_after(self, pause_s: Duration) -> None:
            """In a step: choose the pause before its next attempt, in case this one raises."""

        def emit(self, value: Any) -> None:
            """In a workflow or a step: add a value to the run's output."""

        def draft(self) -> AbstractContextManager[Any]:
            """In a workflow: a block whose steps' output the method can replace."""

        def patched(self, name: str) -> bool:
            """In a workflow: False in a run that had passed this line before it was added."""


@overload
def context() -> _AnyContext: ...
@overload
def context(kind: type[_Kind], /) -> _Kind: ...
def context(kind: type[_Kind] | None = None, /) -> Context | _Kind:
    """The context of the calling method. Raises `NoContext` outside of a method.

    | in | it is a |
    |---|---|
    | a replicated class | `Context`. In a query it only has `position` and `stamp` |
    | a durable actor | `ActorContext` |
    | a workflow | `RunContext`, which is also an `ActorContext` |
    | a step | `StepContext`, which is also an `ActorContext` |

    Name the `kind` that you expect, as in `context(RunContext)`, and a type checker allows only
    its members. If the method has another kind, the call raises `NoContext`. Without `kind`, a type
    checker allows the members of all four.

    `kind` raises `TypeError` while citizens or hosts run a release before 0.9.0.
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
        # What citizens of earlier releases raise for the same entry. A method may store the text.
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
    """In this block, `context()` returns `current`."""
    token = current_context.set(current)
    try:
        yield
    finally:
        current_context.reset(token)
