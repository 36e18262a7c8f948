"""Messages to objects: calls that are queued in the replicated state and return no result.

See `backlog` for the rules that they share with messages to durable actors.
"""

from collections.abc import Callable
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation, kind_in_name, runs_code, without_key
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import method_spec
from paxos_ray.machines.standard.backlog import (
    MAX_WAITING,
    Backlog,
    BacklogCounts,
    DeadLetter,
    DeadRow,
    Moment,
    pause_ms,
)
from paxos_ray.machines.standard.base import Standard, check_quota, natural
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.schedule import Schedule
from paxos_ray.machines.standard.table import Table
from paxos_ray.machines.values.argument_kinds import (
    DELAY,
    NATURAL,
    PLAIN,
    POSITIVE,
    TEXT,
    ArgumentKind,
    maybe,
)
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

OBJECT_ATTEMPTS: Final = 20
"""The maximum number of attempts for a message to an object.

The delays between attempts add up to ten minutes. This value is part of `Feature.DURABLE_ACTORS`.
"""

MAX_RETIRED: Final = 1_000
"""How many retired names are remembered. More are kept only while they have waiting messages.

This value and the error below are part of `Feature.RETIRED_TARGETS`.
"""

_RETIRED: Final = "UnknownObject: the receiver of this message was retired"

_ARGUMENTS = ArgumentKind("a tuple", lambda value: type(value) is tuple and PLAIN.fits(value))
_MESSAGE_BYTES: Final = 400  # per-message overhead, excluding the arguments
_NEXT_ATTEMPT: Final = 0  # replaces the message number in a timer's name


class _Waiting(NamedTuple):
    """A message in its object's queue. `attempts` counts its failed attempts."""

    attempts: int
    size: int
    operation: Operation


class _Timer(NamedTuple):
    """A delayed message, or the next attempt to deliver a waiting one. See `Schedule`."""

    number: int
    due: int
    every: None
    size: int
    operation: Any


class _Retired(NamedTuple):
    """The record for a retired object's name.

    Attributes:
        last: Messages up to this number were intended for the retired object.
        is_vacant: True until another object takes the name.
    """

    last: int
    is_vacant: bool


class ObjectMessages(Standard):
    """Stores the messages to objects that could not be delivered immediately.

    These messages are delayed, have failed, or are queued behind a failed message. Each replica has
    one store. See `replica.message_router`.
    """

    __slots__ = ("_backlog", "_dead", "_last", "_retired", "_timers", "_waiting")

    kind = "messages"
    since = Feature.DURABLE_ACTORS
    has_roles = False

    def __init__(self) -> None:
        self._dead: Table[int, DeadRow] = Table(DeadRow, opaque=True)
        self._backlog = Backlog(self._dead)
        self._last = 0
        self._waiting: Pages[tuple[str, int], Fields] = Pages()  # `_Waiting` by object and number
        # Keyed by object and number. Each object with waiting messages has a next-attempt timer.
        self._timers: Schedule[tuple[str, int], _Timer] = Schedule(_Timer)
        self._retired: dict[str, _Retired] = {}  # oldest first

    @property
    def was_used(self) -> bool:
        """Whether this store differs from a newly created one."""
        return self._last > 0 or bool(self._retired)

    @property
    def fullness(self) -> int:
        """See `Backlog.fullness`."""
        return self._backlog.fullness(MAX_WAITING)

    @property
    def size_bytes(self) -> int:
        """The approximate memory used by all messages."""
        counts = self.backlog()
        return counts["bytes"] + _MESSAGE_BYTES * (counts["waiting"] + counts["dead"])

    # -- for programs -------------------------------------------------------------------------

    @change(name=TEXT, method=TEXT, arguments=_ARGUMENTS, delay_ms=DELAY, size=NATURAL)
    def post(
        self,
        context: Context,
        name: str,
        method: str,
        arguments: tuple[Any, ...],
        delay_ms: int,
        size: int,
    ) -> None:
        """Accept a program's message to the object `name`. Raises `TooManyMessages`."""
        check_quota(context)
        self._backlog.check_room(MAX_WAITING, "the island's objects")
        self.add(context, (name, method, arguments), delay_ms, size)

    @query()
    def backlog(self) -> BacklogCounts:
        """See `Backlog.counts`."""
        return self._backlog.counts(MAX_WAITING)

    @query(most=POSITIVE, after=NATURAL)
    def dead(self, most: int, after: int = 0) -> list[Fields]:
        """See `Backlog.list_dead`."""
        return self._backlog.list_dead(most, after)

    @method_spec.since(Feature.DEATH_TIMES)
    @query(most=POSITIVE, after=NATURAL)
    def death_times(self, most: int, after: int) -> dict[int, int]:
        """See `Backlog.death_times`."""
        return self._backlog.death_times(most, after)

    @change(id=maybe(NATURAL))
    def revive(self, context: Context, id: int | None = None) -> int:
        """Requeue one dead message, or the first `MAX_REVIVED`, and return the number revived.

        Their attempt counts are reset.
        """
        letters = self._backlog.take_dead(id)
        for letter in letters:
            self._enqueue(context.stamp, letter.content, letter.size)
        return len(letters)

    @change(id=maybe(NATURAL))
    def drop(self, context: Context, id: int | None = None) -> int:
        """See `Backlog.drop_dead`."""
        return self._backlog.drop_dead(id)

    # -- for the router -----------------------------------------------------------------------

    def add(self, now: Moment, operation: Operation, delay_ms: int, size: int) -> None:
        """Store a message, regardless of the limit."""
        self._backlog.add(size)
        if self.targets_retired_object(operation):
            self._bury(now, operation, 1, size, _RETIRED)
        elif delay_ms:
            name, _, _ = operation
            self._last += 1
            self._timers.set((name, self._last), now.stamp + delay_ms, None, size, operation)
        else:
            self._enqueue(now.stamp, operation, size)

    def retire(self, stamp: int, name: str, has_code: bool) -> None:
        """Record that the object `name` was retired, so that its messages become dead letters.

        Delayed messages die when they are due. If `has_code` is set, a message cannot recreate the
        object, so later messages die too.
        """
        if not has_code and not self._has_any(name):
            return
        self._retired.pop(name, None)
        unused = (each for each in self._retired if not self._has_any(each))
        for each in list(islice(unused, max(len(self._retired) + 1 - MAX_RETIRED, 0))):
            del self._retired[each]
        self._retired[name] = _Retired(self._last, has_code)
        if self.has_waiting(name):
            self._timers.set((name, _NEXT_ATTEMPT), stamp, None, 0, None)

    def note_created(self, name: str) -> None:
        """Record that an object with this name now exists."""
        if name in self._retired:
            self._retired[name] = self._retired[name]._replace(is_vacant=False)

    def targets_retired_object(self, operation: Operation) -> bool:
        """Return whether a message needs an object that was retired and not replaced."""
        retired = self._retired.get(operation[0])
        if retired is None or not retired.is_vacant:
            return False
        _, method, _ = call = without_key(operation)
        return runs_code(call) or kind_in_name(method) == "actors"

    def has_waiting(self, name: str) -> bool:
        """Return whether a new message to this object must wait for earlier ones."""
        return bool(self._waiting) and any(self._waiting.items((name, 0), (name, self._last + 1)))

    def due(self) -> int | None:
        """Return the stamp at which the next message is due, or None."""
        return self._timers.next()

    def take(self, now: Moment) -> Operation | None:
        """Process the next timer (see `due`) and return the message to deliver now, if any.

        If a message is returned, the caller must call `finish` afterward.
        """
        (name, number), timer = self._timers.take(now.stamp)
        last_retired = self._retired[name].last if name in self._retired else 0
        if number == _NEXT_ATTEMPT:
            (_, number), message = self._head(name)
            if number > last_retired and not self.targets_retired_object(message.operation):
                return message.operation
            self.finish(now, name, _RETIRED, final=True)
        elif number > last_retired:
            self._enqueue(now.stamp, timer.operation, timer.size)
        else:
            self._bury(now, timer.operation, 1, timer.size, _RETIRED)
        return None

    def finish(self, now: Moment, name: str, error: str | None, final: bool = False) -> None:
        """Record an attempt to deliver the first message to `name`.

        `error` is set if the attempt failed. `final` means that no retry could succeed.
        """
        key, message = self._head(name)
        attempts, due = message.attempts + 1, now.stamp
        if error is not None and attempts < OBJECT_ATTEMPTS and not final:
            self._waiting[key] = tuple(message._replace(attempts=attempts))
            due += pause_ms(attempts)
        else:
            del self._waiting[key]
            if error is None:
                self._backlog.remove(message.size)
            else:
                self._bury(now, message.operation, attempts, message.size, error)
        if self.has_waiting(name):
            self._timers.set((name, _NEXT_ATTEMPT), due, None, 0, None)
        else:
            self._timers.pop((name, _NEXT_ATTEMPT))

    def drop_dead_if(
        self, predicate: Callable[[Operation], bool], after: int, most: int
    ) -> tuple[int, int | None]:
        """See `Backlog.drop_dead_if`."""
        return self._backlog.drop_dead_if(lambda dead: predicate(dead.content), after, most)

    def drop_waiting_if(
        self, name: str, predicate: Callable[[Operation], bool], after: int, most: int
    ) -> tuple[int, int | None]:
        """Delete matching messages that are waiting for an object. See `drop_dead_if`."""
        rows = list(islice(self._waiting.items((name, after + 1), (name + "\0", 0)), most))
        count = 0
        for key, fields in rows:
            message = _Waiting._make(fields)
            if predicate(message.operation):
                del self._waiting[key]
                self._backlog.remove(message.size)
                count += 1
        if count and not self.has_waiting(name):
            self._timers.pop((name, _NEXT_ATTEMPT))
        return count, (max(number for (_, number), _ in rows) if len(rows) == most else None)

    def targets(self) -> list[str]:
        """Return the objects that have pending messages, possibly with duplicates."""
        return [name for (name, _), _ in self._timers.items()]

    def targets_by(self, stamp: int) -> list[str]:
        """Return the objects that have a message due by the given stamp."""
        if not self._timers.is_due(stamp):
            return []
        return [name for (name, _), timer in self._timers.items() if timer.due <= stamp]

    def snapshot(self) -> dict[str, Any]:
        """Return a snapshot of all messages."""
        retired = [(name, *each) for name, each in self._retired.items()]
        return {
            **self._backlog.snapshot(),
            "dead": self._dead.frozen(),
            "last": self._last,
            "waiting": Frozen(self._waiting, opaque=True),
            "timers": self._timers.frozen(),
            **({"retired": retired} if retired else {}),
        }

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self._backlog.load(snapshot)
        self._dead.load(snapshot["dead"])
        self._last = natural(snapshot["last"])
        self._waiting = load_rows(snapshot["waiting"], len(_Waiting._fields))
        self._timers.load(snapshot["timers"])
        self._retired = {name: _Retired(*each) for name, *each in snapshot.get("retired", ())}

    def _has_any(self, name: str) -> bool:
        """Return whether this object has any waiting or delayed messages."""
        return any(self._timers.items((name, 0), (name, self._last + 1)))

    def _bury(
        self, now: Moment, operation: Operation, attempts: int, size: int, error: str
    ) -> None:
        name, method, _ = without_key(operation)
        self._backlog.bury(now, DeadLetter(name, method, attempts, size, error, operation))

    def _head(self, name: str) -> tuple[tuple[str, int], _Waiting]:
        """Return the key and the message at the head of an object's non-empty queue."""
        key, fields = next(self._waiting.items((name, 0), (name, self._last + 1)))
        return key, _Waiting._make(fields)

    def _enqueue(self, stamp: int, operation: Operation, size: int) -> None:
        name, _, _ = operation
        if not self.has_waiting(name):
            self._timers.set((name, _NEXT_ATTEMPT), stamp, None, 0, None)
        self._last += 1
        self._waiting[name, self._last] = tuple(_Waiting(0, size, operation))
