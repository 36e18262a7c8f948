"""The second part of the store of durable actors: their messages and timers.

The messages of a slot are numbered without gaps, and stay until a commit removes them. Each is
published to the slot's owner, which can tell by the numbers whether it has missed one. A timer
adds a message when it is due.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Protocol

from paxos_ray.machines.context import ClockSetting, Context
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.actor_hosts import ActorHosts
from paxos_ray.machines.standard.actor_keys import slot_of
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, first, natural
from paxos_ray.machines.standard.method_spec import change
from paxos_ray.machines.standard.schedule import Schedule
from paxos_ray.machines.values.argument_kinds import BYTES, DELAY, NATURAL, TEXT
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

HANDLED: Final = 0
FAILED: Final = 1
DEAD: Final = 2
"""The outcomes of an attempt at a message. After `FAILED` it is tried again."""

CANCEL: Final = 0
AFTER: Final = 1
AT: Final = 2
"""What a commit does with a timer. Its time is a delay in ms of log time for `AFTER`, and in ms
since 1970 for `AT`."""

PUBLISHED_BYTES: Final = 2_048
"""The event of a larger message has only its number, and the host reads the rest."""


class IslandServices(Protocol):
    """What a store needs from the rest of its replica: see `replica.message_router`."""

    clock: ClockSetting | None
    """Relates log time to the wall clock."""

    extra_calls: int
    """The turns that this process has applied, less the commits that had them. It is only for
    statistics, and no part of the state."""

    def send(self, operation: Operation, delay_ms: int, size: int) -> None:
        """Deliver a message after the present operation."""

    def full(self) -> dict[str, int]:
        """The `fullness` of the stores that are full, by name; empty for `ObjectMessages`."""

    def stored_result(self, name: str, key: str) -> tuple[bytes, Any] | bool:
        """See `IdempotencyKeys.lookup`."""

    def store_result(self, name: str, key: str, until: int, digest: bytes, result: bytes) -> None:
        """See `IdempotencyKeys.store`."""


class ActorMail(ActorHosts):
    """A message is `(key, method, id, timer, name, attempts, size, payload)`. `timer` and `name`
    are the id and name of the timer that has added it; 0 and empty if none has."""

    __slots__ = ("_fired", "_last_delayed", "_mail", "_timers", "_wall_timers", "island", "name")

    island: IslandServices
    """Set by the registry, together with the store's `name`."""

    def __init__(self) -> None:
        super().__init__()
        self.island, self.name = None, ""  # type: ignore[assignment]
        self._mail: Pages[tuple[int, int], Fields] = Pages()  # by slot and number
        # (key, id) -> (name, method, size, payload). Delayed messages have negative ids.
        self._timers: Schedule[tuple[str, int]] = Schedule()
        self._wall_timers: Schedule[tuple[str, int]] = Schedule()
        self._fired: dict[tuple[str, int], None] = {}  # the timers that have a message waiting
        self._last_delayed = 0

    @change(key=TEXT, method=TEXT, payload=BYTES, delay_ms=DELAY, size=NATURAL)
    def post(
        self, context: Context, key: str, method: str, payload: bytes, delay_ms: int, size: int
    ) -> int:
        """Accept a program's message. Returns its number in its slot; 0 if it is delayed. Raises
        `UnknownMethod`, `TooManyMessages`."""
        self._check_method(method)
        self._check_room(f"the actors {self.name!r}")
        return self.deliver(context, key, method, payload, delay_ms, size)

    @change(key=TEXT, method=TEXT, payload=BYTES, delay_ms=DELAY, size=NATURAL)
    def deliver(
        self, context: Context, key: str, method: str, payload: bytes, delay_ms: int, size: int
    ) -> int:
        """As `post`, for a message from a method: that was committed, so it is never refused."""
        self._account(1, size)
        if not delay_ms:
            return self._append(context, key, method, size, payload)
        self._last_delayed += 1
        name, due = (key, -self._last_delayed), context.stamp + delay_ms
        self._timers.set(name, due, None, "", method, size, payload)
        return 0

    def due(self) -> int | None:
        """See `Alarmed.due`."""
        due, wall_due, clock = self._timers.next(), self._wall_timers.next(), self.island.clock
        if wall_due is None or clock is None:
            return due
        return wall_due - clock[0] if due is None else min(due, wall_due - clock[0])

    def tick(self, context: Context) -> None:
        """Add the messages of the timers that are due. A periodic timer skips its turn while its
        last message still waits."""
        clocks = [(self._timers, context.stamp)]
        if context.clock is not None:
            clocks.append((self._wall_timers, context.stamp + context.clock[0]))
        for timers, now in clocks:
            for _ in range(MAX_ENDED_PER_ENTRY):
                if not timers.is_due(now):
                    break
                (key, id), (name, method, size, payload) = timers.take(now)
                if id < 0:
                    self._append(context, key, method, size, payload)
                elif (key, id) not in self._fired:
                    self._fired[key, id] = None
                    self._account(1, size)
                    self._append(context, key, method, size, payload, (id, name))

    def _append(
        self,
        context: Context,
        key: str,
        method: str,
        size: int,
        payload: bytes,
        timer: tuple[int, str] = (0, ""),
        id: str | None = None,
    ) -> int:
        index = slot_of(key)
        slot = self._slots[index]
        slot.last_message = number = slot.last_message + 1
        if id is None:  # the seed differs in each continuation of a restored island
            seed = "" if context.clock is None else context.clock[1][:6].hex()
            id = f"{self._id}{seed}-{index}-{number}"
        self._mail[index, number] = message = key, method, id, *timer, 0, size, payload
        if slot.host:
            context.publish(
                (index, number, *(message if size <= PUBLISHED_BYTES else ())), slot.host
            )
        return number

    def _finish(self, slot: int, number: int, outcome: int, error: str) -> None:
        """Note the outcome of an attempt at a message."""
        message = self._mail.get((slot, number))
        if message is None:
            return
        key, method, id, timer, name, attempts, size, payload = message
        if outcome == FAILED:
            self._mail[slot, number] = key, method, id, timer, name, attempts + 1, size, payload
            return
        del self._mail[slot, number]
        self._fired.pop((key, timer), None)
        if outcome == DEAD:
            self._bury(key, method, attempts + 1, size, error, (id, payload))
        else:
            self._account(-1, -size)

    def _order_timer(self, context: Context, order: Sequence[Any]) -> None:
        """Set or cancel a timer. An `every` of 0 is for one that fires once."""
        key, id, action, time_ms, every, name, method, payload = order
        self._timers.cancel((key, id))
        self._wall_timers.cancel((key, id))
        if action != CANCEL and id > 0:
            timers = self._wall_timers if action == AT else self._timers
            due = time_ms if action == AT else context.stamp + time_ms
            call = name, method, len(payload), payload
            timers.set((key, id), due, every if every > 0 else None, *call)

    def _timers_of(self, key: str, limit: int) -> list[tuple[str, str, bool, int, int | None]]:
        """`(name, method, at a wall time, due, every)` of an actor's first timers and delayed
        messages."""
        bounds: Any = (key,), (key + "\0",)
        found = [
            (row[3], row[4], timers is self._wall_timers, row[1], row[2])
            for timers in (self._timers, self._wall_timers)
            for _, row in first(timers.rows(*bounds), limit)
        ]
        return found[:limit]

    def _revive(self, context: Context, target: str, method: str, size: int, content: Any) -> None:
        self._append(context, target, method, size, content[1], id=content[0])

    def snapshot(self) -> dict[str, Any]:
        """Also the messages and timers."""
        return {
            **super().snapshot(),
            "mail": Frozen(self._mail, opaque=True),
            "timers": self._timers.frozen(),
            "wall timers": self._wall_timers.frozen(),
            "last delayed": self._last_delayed,
        }

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        super().load(snapshot)
        self._mail = load_rows(snapshot["mail"], 8)
        self._fired = {(row[0], row[3]): None for _, row in self._mail.items() if row[3]}
        self._timers.load(snapshot["timers"], 4)
        self._wall_timers.load(snapshot["wall timers"], 4)
        self._last_delayed = natural(snapshot["last delayed"])
