"""The interface between the actor store and the rest of a replica."""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

from paxos_ray.core.position import Position
from paxos_ray.machines.actors.holdings import Holdings
from paxos_ray.machines.actors.runs.values import LargeReplies, RunValues
from paxos_ray.machines.actors.schema.erasure_rows import ErasureCursor, ErasureProgress
from paxos_ray.machines.actors.schema.family_rows import ParentId
from paxos_ray.machines.actors.schema.retention_rows import TAG_LENGTH, holder_in
from paxos_ray.machines.actors.schema.turn_keys import Anchor, SpentRow, TurnKeyAnswer
from paxos_ray.machines.actors.turns.uploads import Uploads
from paxos_ray.machines.context import ClockSetting, Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.quota import Quota

Message = tuple[Operation, int, int]
"""An operation, its delay in ms, and the size of its arguments."""


class KeyServices(Protocol):
    """What a store needs for idempotency keys. `IdempotencyKeys` documents the members."""

    # ruff: noqa: D102
    holdings: Holdings

    def lookup(self, name: str, key: str, is_full: bool) -> tuple[bytes, Any] | bool | None: ...
    def store(self, name: str, key: str, until: int, digest: bytes, result: bytes) -> None: ...
    def store_erased(self, name: str, key: str, until: int, holder: str) -> None: ...
    def drop(self, name: str, key: str) -> bool: ...
    def retain(self, name: str, key: str) -> None: ...
    def guard(self, name: str, key: str, stamp: int) -> None: ...
    def release(self, holder: str, stamp: int) -> None: ...


class TurnKeyServices(Protocol):
    """What a store needs for the automatic keys of methods. `TurnKeys` documents the members."""

    def look_up(self, name: str, key: str, digest: bytes) -> TurnKeyAnswer: ...
    def store(self, name: str, key: str, until: int, digest: bytes, reply: bytes) -> None: ...
    def spend(self, context: Context, group: str, rows: Iterable[SpentRow]) -> None: ...
    def unrepeated_cleanups(self, made: list[tuple[str, str]]) -> list[tuple[str, str, bool]]: ...
    def note_revived(self, context: Context, group: str, anchor: Anchor) -> None: ...


class IslandServices(ABC):
    """What a store needs from the rest of its replica. `MessageRouter` completes it.

    When it modifies a store outside a call, it passes the store's name and `due` to `set_alarm`.
    """

    turn_keys: TurnKeyServices
    """The automatic keys of methods."""

    def __init__(
        self,
        keys: KeyServices,
        objects: Mapping[str, object],
        set_alarm: Callable[[str, int | None], None],
    ) -> None:
        self.keys = keys
        self._set_alarm = set_alarm
        self.clock: ClockSetting | None = None
        """Relates log time to the wall clock."""
        self.erased_at: Position | None = None
        """See `Replica.erased_at`."""
        self.erased_stamp = 0
        """The log time of the entry at `erased_at`."""
        self.extra_calls = 0
        """The number of turns this process has applied, minus the commits that carried them.

        Used only for statistics, and not part of the state.
        """
        self.is_held = False
        """See `Replica.hold`."""
        self.large_replies = LargeReplies(objects)
        """The large values that stored replies keep."""
        self.latest_key = ""
        """The idempotency key of the current call, if its context is `keyed`."""
        self.needs_audit = False
        """See `Replica.needs_audit`. Not part of the state."""
        self.quota = Quota()
        self.sent: deque[Message] = deque()
        """The messages sent in the current entry. Empty between entries."""
        self.stores: dict[str, Any] = {}
        """The `ActorStore` of each group, by name."""
        self.uploads = Uploads()
        """Uploaded files that are waiting to be deployed."""
        self.values = RunValues(objects)
        """The large values that runs keep."""

    @abstractmethod
    def full(self) -> dict[str, int]:
        """Return the `fullness` of each full store, by name (empty for `ObjectMessages`).

        Runs that reject signals appear under their `flooded_name`.
        """

    @abstractmethod
    def erase_outside(self, group: str, actor: str, cursor: ErasureCursor) -> ErasureProgress:
        """Erase the next batch of an actor's data outside its store. See `erasure_methods`."""

    def send(self, operation: Operation, delay_ms: int, size: int) -> None:
        """Deliver a message after the current operation."""
        self.sent.append((operation, delay_ms, size))

    def stored_result(self, name: str, key: str) -> tuple[bytes, Any] | bool | None:
        """See `IdempotencyKeys.lookup`."""
        return self.keys.lookup(name, key, self.quota.is_full)

    def retain_result(self, context: Context, name: str, key: str) -> None:
        """Retain a newly stored key for as long as its step, if it has one, needs it."""
        holder = holder_in(key)
        if not holder or context.level < Feature.JOURNALS_2:
            return
        if self.is_open(holder):
            self.keys.retain(name, key)
        elif any(store.holder == holder[:TAG_LENGTH] for store in self.stores.values()):
            self.keys.guard(name, key, context.stamp)

    def note_key(self, holder: str, name: str, key: str) -> None:
        """Make `keys.holdings` list a key that is not stored, until its holder releases it."""
        if self.is_open(holder):
            self.keys.holdings.add((holder, name, key))

    def is_open(self, holder: str) -> bool:
        """Return whether a holder can still retain things.

        It must not be closed, and its run must be on this island and able to continue or be
        retried.
        """
        if self.keys.holdings.is_closed(holder):
            return False
        return any(store.is_open(holder) for store in self.stores.values())

    def cancel_children(self, parent: ParentId, force: bool) -> None:
        """Make all stores sweep a run's children. See `families`."""
        for name, store in self.stores.items():
            if store.families.begin_sweep(parent, force) and not self.is_held:
                self._set_alarm(name, store.due())

    def release(self, context: Context, holder: str, kept: Sequence[str] = ()) -> None:
        """Release a holder's keys and runs, except for the run IDs in `kept`."""
        self.keys.release(holder, context.stamp)
        for name, store in self.stores.items():
            if store.retained.release(holder, kept) and not self.is_held:
                self._set_alarm(name, store.due())


def wall_ms(context: Context) -> int:
    """Return the wall-clock time according to the log, which timestamps runs and attempts."""
    offset_ms, _ = context.clock or (0, b"")
    return context.stamp + offset_ms
