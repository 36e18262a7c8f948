"""The interface between the actor store and the rest of a replica."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Protocol

from paxos_ray.core.position import Position
from paxos_ray.machines.actors.runs.values import LargeReplies, RunValues
from paxos_ray.machines.actors.schema.erasure_rows import ErasureCursor, ErasureProgress
from paxos_ray.machines.actors.schema.family_rows import ParentId
from paxos_ray.machines.actors.schema.turn_keys import Anchor, SpentRow, TurnKeyAnswer
from paxos_ray.machines.actors.turns.uploads import Uploads
from paxos_ray.machines.context import ClockSetting, Context
from paxos_ray.machines.operations import Operation


class TurnKeyServices(Protocol):
    """What a store needs for the automatic keys of methods."""

    def look_up(self, name: str, key: str, digest: bytes) -> TurnKeyAnswer:
        """See `TurnKeys.look_up`."""

    def store(self, name: str, key: str, until: int, digest: bytes, reply: bytes) -> None:
        """See `TurnKeys.store`."""

    def spend(self, context: Context, group: str, rows: Iterable[SpentRow]) -> None:
        """See `TurnKeys.spend`."""

    def unrepeated_cleanups(self, made: list[tuple[str, str]]) -> list[tuple[str, str, bool]]:
        """See `TurnKeys.unrepeated_cleanups`."""

    def note_revived(self, context: Context, group: str, anchor: Anchor) -> None:
        """See `TurnKeys.note_revived`."""


class IslandServices(Protocol):
    """What a store needs from the rest of its replica. See `replica.message_router`."""

    clock: ClockSetting | None
    """Relates log time to the wall clock."""

    erased_at: Position | None
    """See `Replica.erased_at`."""
    erased_stamp: int
    """The log time of the entry at `erased_at`."""
    extra_calls: int
    """The number of turns this process has applied, minus the commits that carried them.

    Used only for statistics, and not part of the state.
    """

    is_held: bool
    """See `Replica.hold`."""

    large_replies: LargeReplies
    """The large values that stored replies keep."""

    latest_key: str
    """The idempotency key of the current call, if its context is `keyed`."""

    needs_audit: bool
    """See `Replica.needs_audit`. Not part of the state."""

    stores: dict[str, Any]
    """The `ActorStore` of each group, by name."""

    uploads: Uploads
    """Uploaded files that are waiting to be deployed."""

    values: RunValues
    """The large values that runs keep."""

    @property
    def turn_keys(self) -> TurnKeyServices:
        """The automatic keys of methods."""

    def send(self, operation: Operation, delay_ms: int, size: int) -> None:
        """Deliver a message after the current operation."""

    def full(self) -> dict[str, int]:
        """Return the `fullness` of each full store, by name (empty for `ObjectMessages`).

        Runs that reject signals appear under their `flooded_name`.
        """

    def stored_result(self, name: str, key: str) -> tuple[bytes, Any] | bool | None:
        """See `IdempotencyKeys.lookup`."""

    def store_result(self, name: str, key: str, until: int, digest: bytes, result: bytes) -> None:
        """See `IdempotencyKeys.store`."""

    def store_erased(self, name: str, key: str, until: int, holder: str) -> None:
        """See `IdempotencyKeys.store_erased`."""

    def erase_outside(self, name: str, actor: str, cursor: ErasureCursor) -> ErasureProgress:
        """See `replica.message_router.erase_outside`."""

    def drop_result(self, name: str, key: str) -> bool:
        """See `IdempotencyKeys.drop`."""

    def retain_result(self, context: Context, name: str, key: str) -> None:
        """Retain a newly stored key for as long as its step, if it has one, needs it."""

    def note_key(self, holder: str, name: str, key: str) -> None:
        """Make `keys_of` list a key that is not stored, until its holder releases it."""

    def forget_key(self, holder: str, name: str, key: str) -> None:
        """Reverse `note_key`."""

    def keys_on(self, holder: str, name: str, after: str) -> Iterator[str]:
        """Iterate in order over a step's keys for one object, starting after the key `after`."""

    def keys_of(self, holder: str) -> Iterator[tuple[str, str]]:
        """Iterate over a step's idempotency keys as (object, key) pairs."""

    def is_open(self, holder: str) -> bool:
        """Return whether a holder can still retain things.

        It must not be closed, and its run must be on this island and able to continue or be
        retried.
        """

    def close(self, holder: str) -> None:
        """Prevent a released step from retaining anything that its calls store later."""

    def cancel_children(self, parent: ParentId, force: bool) -> None:
        """Make all stores sweep a run's children. See `families`."""

    def release(self, context: Context, holder: str, kept: Sequence[str] = ()) -> None:
        """Release a holder's keys and runs, except for the run IDs in `kept`."""


def wall_ms(context: Context) -> int:
    """Return the wall-clock time according to the log.

    The clock that the store uses to timestamp runs and attempts.
    """
    offset_ms, _ = context.clock or (0, b"")
    return context.stamp + offset_ms
