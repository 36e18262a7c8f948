"""The context that `paxos_ray.context()` returns in a durable actor method."""

import threading
from collections.abc import Callable, Container, Mapping
from concurrent.futures import Future
from datetime import UTC, datetime, timedelta
from math import ceil
from types import MethodType
from typing import TYPE_CHECKING, Any, Final, Protocol
from zoneinfo import ZoneInfo

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.client.steps import lend, take_back
from paxos_ray.durable.calling.call_keys import MethodKeys, call_name
from paxos_ray.durable.calling.context_base import (
    CallingContext,
    CallingStep,
    context_id,
    id_of_call,
    without_data,
)
from paxos_ray.durable.data.cron import Cron, drifts
from paxos_ray.durable.data.effects import (
    EqualSchedules,
    Outgoing,
    StoredSchedules,
    TimerOrder,
    has_one_pickle,
)
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.data.protocol import ActorName, Awaited, Origin
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import TurnKind
from paxos_ray.handles.grants import Grant
from paxos_ray.handles.sending import GENERATOR_ADVICE, Call, Message, too_many_messages
from paxos_ray.machines.actors.schema.cron_rows import scheduled_ms
from paxos_ray.machines.actors.schema.keys import ActorKey, decode_key
from paxos_ray.machines.actors.schema.rows import AFTER, AT, CANCEL, SENT, SentRow
from paxos_ray.machines.actors.schema.signal_rows import (
    flooded_name,
    signalled_run,
    too_many_signals,
)
from paxos_ray.machines.classes.call_shapes import is_generator
from paxos_ray.machines.classes.decorators import failure_handler, is_concurrent, is_query
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import (
    InvalidArguments,
    NestedCall,
    NoContext,
    TooLarge,
    TurnCancelled,
    UnknownMethod,
)
from paxos_ray.machines.operations import Operation, without_key
from paxos_ray.machines.user_code.annotations import cached_signature
from paxos_ray.machines.user_code.applications import Application, turn_imports
from paxos_ray.machines.values.argument_kinds import PLAIN
from paxos_ray.machines.values.checks import Duration, milliseconds, native, text
from paxos_ray.wire.errors import InvalidArgument

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors
    from paxos_ray.durable.host.slots import Turn
    from paxos_ray.durable.island_actors import HostIsland

type Invocation = Turn | DetachedInvocation

MAX_TIMERS: Final = 1_000
"""The maximum number of timers per actor."""

SPARE_MESSAGES: Final = 20_000
SPARE_MESSAGE_BYTES: Final = 8_192
"""Extra capacity that lets messages fan out when `max_waiting` is low.

A single turn can send more than `max_waiting` messages. The methods that handle them may fill their
own group with up to `SPARE_MESSAGES` messages of at most this size.
"""

_ORDER_BYTES: Final = 100  # overhead per message or timer, excluding arguments
_FOR_WORKFLOWS: Final = frozenset(
    ("continue_as_new", "emit", "patched", "receive", "receive_all", "request", "run_id")
)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

_SILENT_GATEWAY: Final = "a send waits for the gateway at {} to say which island it serves"


class ActorGroup(Protocol):
    """The interface that a context needs from its host. See `runtime.runner.Runner`."""

    name: str
    id: str
    island: HostIsland
    island_id: IslandId
    functions: Mapping[str, Callable[..., Any]]
    max_waiting: int
    application: Application | None
    schedules: StoredSchedules

    @property
    def is_own(self) -> Mapping[IslandId, bool | None]:
        """See `OwnIslands`."""

    def full(self) -> Mapping[str, int]:
        """See `Host.full`."""

    def now_ms(self) -> int:
        """See `Hosts.now_ms`."""

    def pack_arguments(self, method: str, args: tuple[Any, ...]) -> bytes:
        """Pickle a timer's arguments."""

    def keys_for(self, invocation: Invocation, call_id: str) -> MethodKeys | None:
        """Create the keys for a method's calls. Returns None for any other invocation.

        Raises `TurnCancelled` if another attempt may have replaced a cancelled one.
        """

    def warn(self, text: str) -> None:
        """Log a warning once per host. Never raises.

        A host logs a limited number of distinct warnings, so they should not contain keys or
        values.
        """


class ActorContext(CallingContext):
    """The context for one execution of a durable actor method.

    Get it from `paxos_ray.context()`. Timers, messages and `delete` take effect atomically with the
    new state, and only if the method succeeds. Queries cannot use them. The context is thread-safe.

    Example:
        ```python
        from datetime import timedelta

        class Session:
            def touch(self):
                context = paxos_ray.context()
                context.after(timedelta(hours=1), self.expire, name="idle")
                return context.key

            def expire(self):
                paxos_ray.context().delete()

        print(island.actors("sessions", Session)["ann"].touch())  # ann
        ```

    #### Threads and Ray tasks

    To pass the context to a thread, use `asyncio.to_thread(work)`, or
    `pool.submit(contextvars.copy_context().run, work)` with a new copy for each task. The method
    must wait for the thread. While the method runs, the handles that it got from `island` or
    `actors` also act for it in any thread. Otherwise, a thread is not part of the turn: its calls
    have no automatic keys, and `send` raises `NoContext`. A Ray task is never part of the turn: its
    messages are sent even if the method fails.

    #### Context variables

    Each call, message and run starts with no other context variables set and with the default
    decimal precision. A step inherits both from its workflow method. Each of them also has its own
    torch gradient mode, which starts enabled. However, all methods and steps on a host share the
    host's threads, so they also share `threading.local` values.
    """

    __slots__ = (
        *("_bytes", "_calls", "_full_store", "_group", "_ids", "_invocation", "_lock", "_now"),
        *("_application", "_grants", "_is_over", "_keys", "_lent", "_waits", "_why_closed"),
        *("_deletes_actor", "_sent_messages", "_timer_orders", "_equal_schedules"),
    )

    def __init__(self, group: ActorGroup, invocation: Invocation) -> None:
        self._group = group
        self._application = group.application  # see `current_application`
        self._invocation = invocation
        self._bytes = 0
        self._ids: dict[str, int] = {}
        self._full_store: str | None = None  # the store that rejected a message
        self._lock = threading.RLock()  # a finalizer may send a message at any moment
        self._now: datetime | None = None
        self._is_over = False  # whether the method or step has ended
        self._keys: MethodKeys | None = None
        self._lent: HostIsland | None = None  # see `client.steps`
        self._calls: dict[Response[Any], ActorName | None] = {}
        self._waits: dict[Future[Any], ActorName] = {}
        self._grants: list[Grant] = []  # acquired without a `with` block
        self._timer_orders: dict[str, TimerOrder] = {}
        self._equal_schedules: EqualSchedules | None = None
        self._sent_messages: list[Outgoing] = []
        self._deletes_actor = False
        self._why_closed = ""
        """Why the method can no longer have effects, or empty if it still can."""

    if not TYPE_CHECKING:  # otherwise type checkers would accept any attribute

        def __getattr__(self, name: str) -> Any:
            if name in _FOR_WORKFLOWS:
                raise AttributeError(
                    f"{name!r} is for methods that are marked with @paxos_ray.workflow"
                )
            if name in ("checkpoint", "last_checkpoint", "retry_after"):
                raise AttributeError(f"{name!r} is for the steps of a workflow")
            if name == "sleep":
                raise AttributeError(
                    "the context has no 'sleep': use `await asyncio.sleep(seconds)`, which "
                    "survives a crash in a workflow"
                )
            raise AttributeError(
                f"the context of a durable actor has no {name!r}. Unlike the methods of a "
                "replicated class, actor methods do not publish events, and can use random "
                "numbers and uuid4 directly"
            )

    @property
    def key(self) -> ActorKey:
        """This actor's key."""
        return decode_key(self._invocation.actor_key)

    @property
    def call_id(self) -> str:
        """A stable ID for this call or message.

        The ID is the same in every execution, and in retries with the same idempotency key. Use it
        as the idempotency key for side effects outside the island.
        """
        keyed = self._invocation.keyed
        name = self._invocation.id if keyed is None else f"{self._group.id} {call_name(keyed)}"
        return context_id(name)

    @property
    def attempt(self) -> int:
        """The attempt number: 1 plus the number of times the method raised for this message."""
        return self._invocation.attempts + 1

    @property
    def now(self) -> datetime:
        """The host's wall-clock time in UTC, fixed when this execution first reads it.

        On a test island, this clock and the timers move only when you call `advance`.
        """
        with self._lock:
            if self._now is None:
                self._now = _EPOCH + timedelta(milliseconds=self._group.now_ms())
            return self._now

    @property
    def scheduled_time(self) -> datetime | None:
        """The UTC time that `cron` scheduled this message or run for.

        None if it was not started by a schedule. The value is the same in every attempt, replay and
        retry, in the run's steps, and after `continue_as_new`. If the schedule fires late, this is
        the time that was missed.
        """
        time_ms = scheduled_ms(self._group.id, self._cause_id)
        return None if time_ms is None else _EPOCH + timedelta(milliseconds=time_ms)

    @property
    def _cause_id(self) -> str:
        """The ID of the call, message or run that invoked the method."""
        return self._invocation.id

    @property
    def _keeps_stored_values(self) -> bool:
        """Whether the code must work with any value that an earlier release stored."""
        turn = self._invocation
        if not isinstance(turn, Turn) or turn.kind in (TurnKind.ACTIVATION, TurnKind.COPY):
            return True
        function = self._group.functions.get(turn.method)
        return bool(turn.actor.state) and (turn.is_retry or is_query(function))

    @property
    def island(self) -> HostIsland:
        """The actor's island. Use it to get handles for objects and other actors."""
        island = self._group.island
        with self._lock:
            if self._lent is None and self._lends and current_context.get() is self:
                self._lent = type(island)(lend(island._client))  # noqa: SLF001 - same package
        return self._lent or island

    @property
    def actors(self) -> Actors[Any]:
        """This actor's group. Use `context().actors[key]` to reach another actor in it."""
        return self.island.actors(self._group.name)

    def delete(self) -> None:
        """Delete this actor and its timers when the method returns.

        Timers that the method sets after this call are deleted too, and the host warns about them.
        A later call or message creates a new actor.
        """
        with self._lock:
            self._check_open()
            self._deletes_actor = True

    def after(
        self, ms: Duration, method: str | Callable[..., Any], /, *args: Any, name: str | None = None
    ) -> str:
        """Set a timer that sends this actor a message after a delay.

        Args:
            ms: The delay in log time, as milliseconds or a `timedelta`.
            method: The method of this actor to call, or its name.
            *args: Arguments for the method.
            name: A name for the timer. Any existing timer with this name is cancelled. By default,
                a new name is generated.

        Returns:
            The timer's name, which you can pass to `cancel`.

        Raises:
            UnknownMethod: `method` is not a method of this actor.
            InvalidArguments: `args` does not match the method's signature.
            InvalidArgument: Another argument is invalid.
            TooLarge: The actor would have more than 1,000 timers, or this call's messages and
                timers are too large.
        """
        return self._set_timer(name, AFTER, milliseconds("the delay", ms), 0, method, args)

    def every(
        self, ms: Duration, method: str | Callable[..., Any], /, *args: Any, name: str | None = None
    ) -> str:
        """Set a timer that sends this actor a message periodically until it is cancelled.

        Ticks are skipped while the previous message is still queued. Raises the same errors as
        `after`.

        Args:
            ms: The interval, as milliseconds or a `timedelta`.
            method: The method of this actor to call, or its name.
            *args: Arguments for the method.
            name: A name for the timer. Any existing timer with this name is cancelled. By default,
                a new name is generated.

        Returns:
            The timer's name, which you can pass to `cancel`.
        """
        every_ms = milliseconds("the interval", ms, 1)
        return self._set_timer(name, AFTER, every_ms, every_ms, method, args)

    def at(
        self,
        time: datetime,
        method: str | Callable[..., Any],
        /,
        *args: Any,
        name: str | None = None,
        every_ms: Duration | None = None,
    ) -> str:
        """Set a timer that sends this actor a message at a wall-clock time.

        If the island is down at that time, the timer fires when the island comes back. Raises the
        same errors as `after`.

        Args:
            time: When to fire. A naive datetime is interpreted in the host's time zone.
            method: The method of this actor to call, or its name.
            *args: Arguments for the method.
            name: A name for the timer. Any existing timer with this name is cancelled. By default,
                a new name is generated.
            every_ms: Repeat at this interval, as milliseconds or a `timedelta`. By default, the
                timer fires once. The interval ignores daylight saving time, so use `cron` for a
                fixed time of day. The host warns about an interval of whole days in a zone that
                changes its clocks.

        Returns:
            The timer's name, which you can pass to `cancel`.
        """
        if not isinstance(time, datetime):
            raise InvalidArgument(f"at takes a datetime, not {time!r}")
        interval_ms = 0 if every_ms is None else milliseconds("every_ms", every_ms, 1)
        time_ms = ceil(time.timestamp() * 1000)
        if self._invocation.timer and self._was_skipped(time_ms):
            self._group.warn(
                f"{self._invocation.method} sets a timer for a time that `advance` has passed, so "
                "it fires again immediately. Use context().now instead of datetime.now()"
            )
        if drifts(time, interval_ms):
            self._group.warn(
                f"{self._invocation.method} repeats a timer by whole days in a time zone that "
                "changes its clocks, so its time of day will shift. Use context().cron(…, zone=…)"
            )
        return self._set_timer(name, AT, time_ms, interval_ms, method, args)

    def cron(
        self,
        expression: str,
        method: str | Callable[..., Any],
        /,
        *args: Any,
        zone: str | ZoneInfo = "UTC",
        name: str | None = None,
        catch_up: int | None = None,
    ) -> str:
        """Set a timer that sends this actor a message on a cron schedule.

        The timer fires at every matching time after `now` until it is cancelled. The method can
        read that time from `scheduled_time`. A plain method that raises is retried, like any
        message. In addition to the errors below, this raises the same errors as `after`.

        Args:
            expression: A five-field cron expression, such as `30 2 * * *`.
            method: The method of this actor to call, or its name.
            *args: Arguments for the method.
            zone: The time zone in which to evaluate the expression. Defaults to UTC.
            name: A name for the timer. By default, one is derived from the schedule.
            catch_up: How many missed times to run, from 0 to 1,000. By default, only the first
                missed time runs.

        Returns:
            The timer's name, which you can pass to `cancel`.

        Raises:
            InvalidArgument: The expression, zone or `catch_up` is invalid, or the expression never
                matches.

        #### Expression syntax

        The five fields are minute, hour, day of month, month, and day of week, where both 0 and 7
        are Sunday. They accept lists, ranges, steps and names, as in `*/15 9-17 * JAN,JUL MON-FRI`.
        `L` is the last day of the month, `5L` is its last Friday, and `1#2` is its second Monday.
        If neither day field starts with `*`, a date has to match only one of them. A step restarts
        when its field wraps around: `*/45` means minutes 0 and 45, and `*/90` is rejected.

        #### Daylight saving time

        A time that is skipped by a clock change fires right after the change, and a time that is
        repeated fires on its first occurrence. However, if the minute or hour field starts with
        `*`, the schedule fires whenever the clock shows a matching time: never in a skipped hour,
        and in both occurrences of a repeated hour.

        #### Missed times

        Times are missed while the island or its hosts are down, or while the actor is busy. With
        `catch_up=N`, the latest N missed times run in order. With `catch_up=0`, a time is skipped
        unless its method can start within a minute, by the host's clock. A run that then waits for
        `max_runs` counts as started. Skipped times are logged, and `Actors.inspect` lists them.

        #### Clock corrections

        If the clock is set back by up to five minutes, the schedule waits for it to catch up, and
        nothing fires twice. After a larger correction, the schedule resumes from the new time.
        Times that fired early then fire again, unless only the upcoming one did.

        #### Changing a schedule

        Setting a schedule again with the same expression, zone, method, arguments and `name` only
        updates its `catch_up`, even if it has no name. Arguments are compared by type and content,
        ignoring the order of sets and dicts. If anything else differs, a schedule with the same
        name replaces the old one, whose missed times that have not run yet are reported as skipped.
        An unnamed schedule is added as a second one, and the host warns if both make the same call.

        Deploying new code does not change a schedule, so keep the method under its old name until
        you have set the schedule again. A call that changes or cancels a schedule runs after any
        firing that is already queued.
        """
        self._check_open()
        cron = Cron.of(expression, zone, catch_up)
        # A host whose clock is behind must not schedule the time it is handling a second time.
        after = max(self.now, self.scheduled_time or _EPOCH)
        after_ms = (after - _EPOCH) // timedelta(milliseconds=1)
        time_ms = cron.next_ms(after_ms)
        return self._set_timer(name, AT, time_ms, 0, method, args, cron.pack(), after_ms)

    def cancel(self, name: str) -> None:
        """Cancel one of this actor's timers, if it exists.

        The timer does not fire afterward, even if it was already due. This also applies when a
        migration cancels or replaces the timer that caused the actor to be loaded.

        Args:
            name: The timer's name.
        """
        with self._lock:
            self._check_open()
            name = text("a timer's name", name)
            self._timer_orders.pop(name, None)
            if name in self._invocation.active_timers:
                self._timer_orders[name] = TimerOrder(name, CANCEL)

    # -- internal interface for handles (see `CallingContext`) and the host ---------------------

    def _add_message(self, message: Message) -> None:
        self._check_message(message)
        with self._lock:
            if full := self._group.full():
                self._check_capacity(message, full)
            self._count(message.size)
            self._sent_messages.append(Outgoing(message.operation, message.delay_ms, message.size))

    def _keys_on(self, client: Client) -> MethodKeys | None:
        """Return the keys for the method's calls through a client, if they can have any."""
        invocation = self._invocation
        if self._why_closed or invocation.is_erased or not self._group.is_own[client.island_id]:
            return None
        with self._lock:
            if self._keys is None or invocation.is_cancelled:  # the group checks each late call
                keys = self._group.keys_for(invocation, self.call_id)
                self._keys = self._keys or keys
        return self._keys

    @property
    def _lends(self) -> bool:
        """Whether the handles from `island` act for this context in other threads."""
        return (type(self) is ActorContext or isinstance(self, CallingStep)) and not self._is_over

    def _take_back(self) -> None:
        """Make the handles from `island` ordinary ones, because the method or step has ended."""
        self._is_over = True
        if self._lent is not None:
            take_back(self._lent._client)  # noqa: SLF001 - same package

    def _id_for_run(self, call: Call, group: str) -> str:
        from paxos_ray.durable.workflows.replay.step_identity import digest_of

        return self._new_id(digest_of(call))

    def _new_id(self, subject: str) -> str:
        """Return the next ID for calls with this digest. A counter distinguishes equal calls."""
        with self._lock:
            count = self._ids.get(subject, 0) + 1
            self._ids[subject] = count
        return id_of_call(self.call_id, subject, count)

    def _is_of(self, island: IslandId, actor: ActorName | None) -> bool:
        own_name = self._group.name, self._invocation.actor_key
        return actor == own_name and bool(self._group.is_own[island])

    def _is_erased(self) -> bool:
        return self._invocation.is_erased

    def _allowed_write(self, operation: Operation) -> Operation | None:
        return without_data(operation) if self._invocation.is_erased else operation

    def _is_timer_of(self, island: IslandId, actor: ActorName) -> bool:
        return self._invocation.timer is not None and self._is_of(island, actor)

    def _handles_failures_of(self, island: IslandId, actor: ActorName) -> bool:
        handlers = map(failure_handler, self._group.functions.values())
        method = self._invocation.method
        return bool(method) and self._is_of(island, actor) and method in handlers

    def _may_send_to(self, island: IslandId) -> bool:
        if (is_own := self._group.is_own[island]) is None:  # the host retries this turn later
            turn_imports.failure = _SILENT_GATEWAY.format(island.place)
        return bool(is_own)

    def _check_message(self, message: Message) -> None:
        self._check_open()
        if not self._may_send_to(message.island):
            raise InvalidArgument(
                f"a message to island {message.island} cannot be part of a commit on island "
                f"{self._group.island_id}: call the method in a workflow step, and have it "
                "ignore repeats"
            )
        row = SentRow(0, *message.operation, message.delay_ms, message.size)
        if not SENT.fits([tuple(row)]):  # the store would reject the whole commit
            raise InvalidArgument(
                f"the arguments of a message must together be {PLAIN.description}"
            )

    def _check_capacity(self, message: Message, full: Mapping[str, int]) -> None:
        if not self._has_capacity_in(message.store, message.size):
            self._full_store = message.store
            raise too_many_messages(message.store)
        run = signalled_run(without_key(message.operation))
        if run is not None and flooded_name(message.store, run) in full:
            self._full_store = message.store
            raise too_many_signals(run)

    def _has_capacity_in(self, store: str, size: int) -> bool:
        """Return whether this turn may send a message of this size to the store.

        A turn that handles a message may fill a store to twice its limit. Otherwise, full stores
        could never drain. It may always forward one message to a store that is no fuller than its
        own, since the total does not grow.
        """
        full = self._group.full()
        if self._invocation.is_call:
            return store not in full
        fullness = full.get(store, 0)
        is_timer = self._invocation.timer is not None
        may_use_spare = store == self._group.name and size <= SPARE_MESSAGE_BYTES and not is_timer
        if may_use_spare and fullness < SPARE_MESSAGES // self._group.max_waiting:
            return True
        passes_on = not self._sent_messages and not is_timer
        allowed_fullness = full.get(self._group.name, 1) if passes_on else 1
        return fullness <= allowed_fullness

    @property
    def _awaits_capacity(self) -> bool:
        """Whether a message was rejected by a store that can drain independently of this group."""
        return self._full_store not in (None, self._group.name)

    @property
    def _has_open_calls(self) -> bool:
        """Whether any call to another actor is still pending. Thread-safe."""
        return not all(response.done() for response in reversed(self._calls.copy()))

    def _close(self) -> None:
        """Reject subsequent effects, so that no thread adds one that would miss the commit."""
        with self._lock:
            self._why_closed = "the method has returned"

    @property
    def _withdraws_own_timer(self) -> bool:
        """Whether the timer that triggered this turn was cancelled, replaced or deleted in it."""
        timer = self._invocation.timer
        return timer is not None and (self._deletes_actor or timer.name in self._timer_orders)

    def _detach(self) -> None:
        """Drop the reference to the in-memory actor.

        If the actor keeps an event loop, that loop's tasks hold this context, and they must not
        prevent the actor's eviction.
        """
        turn = self._invocation
        self._invocation = DetachedInvocation(
            turn.actor_key,
            turn.id,
            turn.method,
            attempts=turn.attempts,
            is_call=turn.is_call,
            keyed=turn.keyed,
            timer=turn.timer,
            is_cancelled=turn.is_cancelled,
            is_erased=turn.is_erased,
        )

    def _note_call(
        self, island: IslandId, target: ActorName | None, response: Response[Any]
    ) -> Origin | None:
        invocation = self._invocation
        if target is not None and is_concurrent(self._group.functions.get(invocation.method)):
            if self._why_closed:  # the caller is the query, not a constructor or migration
                raise NestedCall(
                    f"{invocation.method} is a query with waits=False, so it can only call such "
                    "queries of other actors"
                )
        if not self._group.is_own[island]:
            return None
        own_name = self._group.name, invocation.actor_key
        # The actor is free again, so the call would run instead of being rejected as circular.
        if invocation.is_cancelled and target == own_name:
            raise TurnCancelled(f"{invocation.method} was cancelled, and cannot call its actor")
        with self._lock:
            if len(self._calls) % 64 == 63:  # periodically prune completed calls
                self._calls = {each: name for each, name in self._calls.items() if not each.done()}
            self._calls[response] = target
        return Origin(self._group.name, invocation.actor_key, invocation.id)

    def _current_wait(self) -> Awaited:
        """Return the turn's ID and the actors whose results it is waiting for. Thread-safe."""
        calls = self._calls.copy().items()
        targets = [target for response, target in calls if target and response.is_awaited]
        return Awaited(self._invocation.id, targets)

    def _note_wait(self, island: IslandId, target: ActorName, wait: Future[Any]) -> None:
        if self._group.is_own[island] and not self._is_of(island, target):
            self._waits[wait] = target
            wait.add_done_callback(self._waits.pop)

    def _note_grant(self, grant: Grant) -> None:
        with self._lock:
            if len(self._grants) % 64 == 63:  # periodically prune released grants
                self._grants = [each for each in self._grants if each.is_tracked]
            self._grants.append(grant)

    def _let_grants_expire(self, name: str) -> None:
        """Give up what the failed method or step `name` still holds, now that it has returned."""
        for grant in self._grants.copy():
            from paxos_ray.handles.background import let_expire

            let_expire(grant, name)

    def _awaited_actors(self, ignored: Container[Response[Any]] = ()) -> list[ActorName]:
        """Return the actors that the method's pending calls and awaited runs need. Thread-safe."""
        calls = self._calls.copy().items()
        called = [
            target for call, target in calls if target and not call.done() and call not in ignored
        ]
        return [*called, *self._waits.copy().values()]

    def _set_timer(
        self,
        name: str | None,
        action: int,
        time_ms: int,
        every_ms: int,
        method: Any,
        args: tuple[Any, ...],
        cron: bytes = b"",
        reading_ms: int = 0,
    ) -> str:
        self._check_open()
        method = self._name_of(method)
        function = self._group.functions.get(method) if type(method) is str else None
        if function is None:
            raise UnknownMethod(f"a timer takes a method of this actor, not {method!r}")
        if is_generator(function):
            raise InvalidArgument(f"a timer cannot call {method}: it {GENERATOR_ADVICE}")
        try:
            cached_signature(function).bind(None, *args)
        except TypeError as error:
            raise InvalidArguments(f"a timer for {method}: {error}") from None
        payload = self._group.pack_arguments(method, args)
        order = TimerOrder("", action, time_ms, every_ms, method, payload, cron, reading_ms)
        if name is not None:
            name = text("a timer's name", name)
        if cron and not has_one_pickle(args):
            order = self._match_schedule(order, name)
        with self._lock:
            if name is None:
                name = order.default_name if cron else f"{self._invocation.id}+{self._bytes}"
            timers, orders = self._invocation.active_timers, self._timer_orders
            is_replacement = name in timers and name not in orders
            may_exceed = not is_replacement and len(timers) + len(orders) >= MAX_TIMERS
            if may_exceed and self._timers_with(name) > MAX_TIMERS:  # counting them is slow
                raise TooLarge(
                    f"an actor can have at most {MAX_TIMERS:,} timers: use more actors, or a "
                    "single timer"
                )
            self._count(len(payload) + len(name) + len(cron))
            active = self._invocation.active_timers.get(name)
            if cron and active is not None and active.repeats == order.repeats:
                self._timer_orders.pop(name, None)  # replacing it would drop a queued firing
            else:
                self._timer_orders[name] = order._replace(name=name)
        if self._deletes_actor:
            self._group.warn(
                f"{self._invocation.method} sets a timer for {method} after context().delete(), so "
                "it never fires. To create the actor again later, send it a message with delay_ms"
            )
        return name

    def _match_schedule(self, order: TimerOrder, name: str | None) -> TimerOrder:
        """Return a schedule with the pickle that the actor already uses for its arguments."""
        if self._equal_schedules is None:
            turn = self._invocation
            stored = self._group.schedules
            self._equal_schedules = EqualSchedules(stored, turn.actor_key, turn.active_timers)
        if name is None:
            return self._equal_schedules.match_unnamed(order, self._timer_orders.copy())
        return self._equal_schedules.match_named(order, name)

    def _was_skipped(self, time_ms: int) -> bool:
        """Return whether `advance` has skipped past a time that is really still in the future.

        Only a test island's clock runs ahead of real time.
        """
        real_ms = datetime.now(UTC).timestamp() * 1000
        return real_ms < time_ms < self._group.now_ms()

    def _name_of(self, method: Any) -> Any:
        """Return the name that a method has in the actor's class.

        Raises `UnknownMethod` if the method is bound to another object. That cannot be detected
        while the actor is being created or migrated.
        """
        if isinstance(method, MethodType):
            actor = getattr(self._invocation.instance, "object", None)
            if actor is not None and method.__self__ is not actor:
                raise UnknownMethod(f"a timer takes a method of this actor, not {method!r}")
            functions = self._group.functions
            function = method.__func__
            if functions.get(method.__name__) is not function:  # private, decorated, or an alias
                names = (name for name, each in functions.items() if each is function)
                fallback = method.__name__ if method.__name__ in functions else method
                return next(names, fallback)
        return native(getattr(method, "__name__", method))

    def _timers_with(self, name: str) -> int:
        """Return how many timers the actor would have after setting the timer `name`."""
        cancelled = {order.name for order in self._timer_orders.values() if order.action == CANCEL}
        remaining = {*self._invocation.active_timers, *self._timer_orders} - cancelled
        return len(remaining | {name})

    def _count(self, size: int) -> None:
        """Count a message or timer that is about to be added. The caller holds the lock."""
        self._check_open()
        size += self._bytes + _ORDER_BYTES
        if size > MESSAGE_BYTES:
            raise TooLarge(
                f"the messages and timers of this call have {size:,} bytes, and the limit is "
                f"{MESSAGE_BYTES:,}, which fits about 8,000 small messages: send the rest in a "
                "later turn, or put large values into a large_map and pass their keys"
            )
        self._bytes = size

    def _check_open(self) -> None:
        if self._why_closed:
            raise NoContext(
                f"cannot send a message, change a timer or delete the actor: {self._why_closed}"
            )
