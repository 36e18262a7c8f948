"""The interface between the store of durable actors and the rest of a replica."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from paxos_ray.core.position import Position
from paxos_ray.machines.actors.runs.values import RunValues
from paxos_ray.machines.actors.schema.erasure_rows import ErasureCursor, ErasureProgress
from paxos_ray.machines.actors.schema.family_rows import ParentId
from paxos_ray.machines.actors.turns.uploads import Uploads
from paxos_ray.machines.context import ClockSetting, Context
from paxos_ray.machines.operations import Operation


class IslandServices(Protocol):
    """What a store needs from the rest of its replica: see `replica.message_router`."""

    clock: ClockSetting | None
    """Relates log time to the wall clock."""

    erased_at: Position | None
    """See `Replica.erased_at`."""
    erased_stamp: int
    """The log time of that entry."""
    extra_calls: int
    """The turns that this process has applied, less the commits that had them. It is only for
    statistics, and no part of the state."""

    is_held: bool
    """See `Replica.hold`."""

    latest_key: str
    """The idempotency key of the current call, if its context is `keyed`."""

    needs_audit: bool
    """See `Replica.needs_audit`. It is no part of the state."""

    stores: dict[str, Any]
    """The `ActorStore` of each group, by name."""

    uploads: Uploads
    """The files that wait for their deployments."""

    values: RunValues
    """The large values that runs keep."""

    def send(self, operation: Operation, delay_ms: int, size: int) -> None:
        """Deliver a message after the present operation."""

    def full(self) -> dict[str, int]:
        """The `fullness` of the stores that are full, by name; empty for `ObjectMessages`.
        Runs that reject signals appear under their `flooded_name`."""

    def stored_result(self, name: str, key: str) -> tuple[bytes, Any] | bool | None:
        """See `IdempotencyKeys.lookup`."""

    def store_result(self, name: str, key: str, until: int, digest: bytes, result: bytes) -> None:
        """See `IdempotencyKeys.store`."""

    def store_erased(self, name: str, key: str, until: int, holder: str) -> None:
        """See `IdempotencyKeys.store_erased`."""

    def erase_outside(self, name: str, actor: str, cursor: ErasureCursor) -> ErasureProgress:
        """See `replica.erasure`."""

    def drop_result(self, name: str, key: str) -> bool:
        """See `IdempotencyKeys.drop`."""

    def retain_result(self, context: Context, name: str, key: str) -> None:
        """A key was just stored. If it is that of a step, let it live as long as that needs it."""

    def note_key(self, holder: str, name: str, key: str) -> None:
        """Have `keys_of` list a key that is not stored, until its holder lets go."""

    def keys_of(self, holder: str) -> Iterator[tuple[str, str]]:
        """The idempotency keys of a step, each after its object."""

    def is_open(self, holder: str) -> bool:
        """Whether a holder is not closed, and its run is on this island, and can go on or be
        retried."""

    def close(self, holder: str) -> None:
        """A step that has let go is to retain nothing that its calls leave from now on."""

    def cancel_children(self, parent: ParentId, force: bool) -> None:
        """Have all stores sweep the children of a run: see `families`."""

    def release(self, context: Context, holder: str, kept: Sequence[str] = ()) -> None:
        """A holder lets go of its keys and of its runs, except for those with the `kept` ids."""
