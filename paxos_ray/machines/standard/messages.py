"""Messages: calls that wait in the replicated state, and whose sender gets no result.

A message whose method raises is tried again after growing pauses, and later messages to the same
target wait. After its last attempt it is *dead*, as an item of a queue is, until it is revived or
dropped. `ObjectMessages` has those for objects, and `actor_mail` those for durable actors.

The pickled arguments of a message from a replicated method may differ between citizens. So they
are the last field of each row, which digests leave out, and the sender states their size.
"""

from __future__ import annotations

from typing import Any, Final

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import TooManyMessages
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation, without_key
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import Standard, first, natural
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.schedule import Schedule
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

# These numbers are part of `Feature.DURABLE_ACTORS`: with others, a log would replay differently.

MAX_WAITING: Final = 1_000_000
"""The default limit of the messages in one store, delayed and dead ones included."""

MAX_WAITING_BYTES: Final = 256 << 20
"""The limit of their arguments."""

OBJECT_ATTEMPTS: Final = 20
"""The attempts of a message to an object. The pauses between them add up to ten minutes."""

MAX_REVIVED: Final = 5_000
"""The most dead messages that one call revives or drops."""

_ARGUMENTS = ArgumentKind("a tuple", lambda value: type(value) is tuple and PLAIN.fits(value))
_NEXT_ATTEMPT: Final = 0  # in place of a message's number, in the name of a timer


def pause_ms(attempts: int) -> int:
    """The pause after this number of failed attempts: 0.1 s, doubled each time, up to a minute."""
    return min(100 << min(attempts - 1, 10), 60_000)


class MessageStore(Standard):
    """The base of the objects that hold messages: it counts them, and keeps the dead ones."""

    __slots__ = ("_bytes", "_count", "_dead", "_last_dead")

    since = Feature.DURABLE_ACTORS

    def __init__(self) -> None:
        self._count = self._bytes = self._last_dead = 0
        # id -> (target, method, attempts, size, (error, content))
        self._dead: Pages[int, Fields] = Pages()

    @property
    def max_waiting(self) -> int:
        """The limit of its messages."""
        return MAX_WAITING

    @property
    def fullness(self) -> int:
        """How many times its messages fill the limit, rounded down."""
        return max(self._count // self.max_waiting, self._bytes // MAX_WAITING_BYTES)

    @query()
    def backlog(self) -> dict[str, int]:
        """The numbers of `waiting` and `dead` messages, their `bytes`, and their limit."""
        dead = len(self._dead)
        numbers = {"waiting": self._count - dead, "dead": dead, "bytes": self._bytes}
        return {**numbers, "max_waiting": self.max_waiting}

    @query(most=POSITIVE, after=NATURAL)
    def dead(self, most: int, after: int = 0) -> list[tuple[int, str, str, int, str, Any]]:
        """`(id, target, method, attempts, error, content)` of the first `most` dead messages with
        ids above `after`, in the order of dying."""
        rows = first(self._dead.items(after + 1), most)
        return [(id, *row[:3], *row[4]) for id, row in rows]

    @change(id=maybe(NATURAL))
    def revive(self, context: Context, id: int | None = None) -> int:
        """Let a dead message wait again, or the first `MAX_REVIVED`. Their attempts begin anew.
        Returns how many there were."""
        dead = self._pop_dead(id)
        for target, method, _, size, (_, content) in dead:
            self._revive(context, target, method, size, content)
        return len(dead)

    @change(id=maybe(NATURAL))
    def drop(self, context: Context, id: int | None = None) -> int:
        """Delete a dead message, or the first `MAX_REVIVED`. Returns how many there were."""
        dead = self._pop_dead(id)
        self._account(-len(dead), -sum(row[3] for row in dead))
        return len(dead)

    def snapshot(self) -> dict[str, Any]:
        """The counts, and the dead messages."""
        counts = self._count, self._bytes, self._last_dead
        return {"counts": counts, "dead": Frozen(self._dead, opaque=True)}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self._count, self._bytes, self._last_dead = map(natural, snapshot["counts"])
        self._dead = load_rows(snapshot["dead"], 5)

    def _check_room(self, whose: str) -> None:
        if self.fullness:
            raise TooManyMessages(
                f"the message was not sent: {whose} have {self._count:,} messages with "
                f"{self._bytes:,} bytes, of which {len(self._dead):,} are dead. The limits are "
                f"{self.max_waiting:,} and {MAX_WAITING_BYTES >> 20} MiB. Send it again later"
            )

    def _account(self, count: int, size: int) -> None:
        self._count += count
        self._bytes += size

    def _bury(
        self, target: str, method: str, attempts: int, size: int, error: str, content: Any
    ) -> None:
        self._last_dead += 1
        self._dead[self._last_dead] = target, method, attempts, size, (error, content)

    def _pop_dead(self, id: int | None) -> list[Fields]:
        ids = list(first(self._dead, MAX_REVIVED)) if id is None else [id]
        return [self._dead.pop(id) for id in ids if id in self._dead]

    def _revive(self, context: Context, target: str, method: str, size: int, content: Any) -> None:
        """Let a dead message wait again."""
        raise NotImplementedError


class ObjectMessages(MessageStore):
    """The messages to objects that could not be delivered at once: they are delayed, have failed,
    or wait behind one that has. Each replica has one; see `replica.message_router`."""

    __slots__ = ("_last", "_timers", "_waiting")

    kind = "messages"

    def __init__(self) -> None:
        super().__init__()
        self._last = 0
        # (object, number) -> (attempts, size, operation)
        self._waiting: Pages[tuple[str, int], Fields] = Pages()
        # (object, number) -> (size, operation); and the next attempt of each object that has any
        self._timers: Schedule[tuple[str, int]] = Schedule()

    @property
    def was_used(self) -> bool:
        """Whether it differs from a new one."""
        return self._last > 0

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
        self._check_room("the island's objects")
        self.add(context.stamp, (name, method, arguments), delay_ms, size)

    def add(self, stamp: int, operation: Operation, delay_ms: int, size: int) -> None:
        """Keep a message, whatever the limit."""
        self._account(1, size)
        if delay_ms:
            self._last += 1
            self._timers.set((operation[0], self._last), stamp + delay_ms, None, size, operation)
        else:
            self._enqueue(stamp, operation, size)

    def has_waiting(self, name: str) -> bool:
        """Whether a new message to this object has to wait for earlier ones."""
        return bool(self._waiting) and self._head(name) is not None

    def due(self) -> int | None:
        """The stamp at which the next message is to be delivered, or None."""
        return self._timers.next()

    def take(self, stamp: int) -> Operation | None:
        """Take the next step that is due, see `due`. Returns the message to deliver now, if there
        is one; the caller must then call `finish`."""
        (name, number), (size, operation) = self._timers.take(stamp)
        if number != _NEXT_ATTEMPT:
            self._enqueue(stamp, operation, size)
            return None
        head = self._head(name)
        assert head is not None
        message: Operation = head[1][2]
        return message

    def finish(self, stamp: int, name: str, error: str | None, final: bool = False) -> None:
        """Note an attempt at the first message to `name`, which has failed if there is an `error`.
        If that is `final`, no other attempt could succeed."""
        head = self._head(name)
        assert head is not None
        key, (attempts, size, operation) = head
        attempts, due = attempts + 1, stamp
        if error is not None and attempts < OBJECT_ATTEMPTS and not final:
            self._waiting[key] = attempts, size, operation
            due += pause_ms(attempts)
        else:
            del self._waiting[key]
            if error is None:
                self._account(-1, -size)
            else:
                self._bury(name, without_key(operation)[1], attempts, size, error, operation)
        if self.has_waiting(name):
            self._timers.set((name, _NEXT_ATTEMPT), due, None, 0, None)
        else:
            self._timers.cancel((name, _NEXT_ATTEMPT))

    def targets_by(self, stamp: int) -> list[str]:
        """The objects to which a message is due by this stamp."""
        if not self._timers.is_due(stamp):
            return []
        return [name for (name, _), row in self._timers.rows() if row[1] <= stamp]

    def snapshot(self) -> dict[str, Any]:
        """All messages."""
        waiting, timers = Frozen(self._waiting, opaque=True), self._timers.frozen()
        return {**super().snapshot(), "last": self._last, "waiting": waiting, "timers": timers}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        super().load(snapshot)
        self._last, self._waiting = natural(snapshot["last"]), load_rows(snapshot["waiting"], 3)
        self._timers.load(snapshot["timers"], 2)

    def _head(self, name: str) -> tuple[tuple[str, int], Fields] | None:
        return next(self._waiting.items((name, 0), (name, self._last + 1)), None)

    def _enqueue(self, stamp: int, operation: Operation, size: int) -> None:
        name = operation[0]
        if not self.has_waiting(name):
            self._timers.set((name, _NEXT_ATTEMPT), stamp, None, 0, None)
        self._last += 1
        self._waiting[name, self._last] = 0, size, operation

    def _revive(self, context: Context, target: str, method: str, size: int, content: Any) -> None:
        self._enqueue(context.stamp, content, size)
