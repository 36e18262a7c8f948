"""The runs that were started in their parent's place under `max_runs`: a part of `ActorRuns`.

Such a run is a *guest*. Its *owner* is its nearest ancestor in the same group. The limit does not
hold a guest back while its owner has begun and not ended. A guest stays one until it has completed,
was cancelled or is deleted, so both runs can be retried in any order.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.runs.families import RunKey
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES, after
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

_GUEST_BYTES: Final = 2 * ITEM_BYTES  # with its index


class PlaceOwner(NamedTuple):
    """A run. Its `number` tells it from a later one with the same names."""

    key: str
    id: str
    number: int


class SharedPlaces:
    """The guests of one group."""

    __slots__ = ("_by_owner", "_owners")

    def __init__(self) -> None:
        self._owners: Pages[RunKey, Fields] = Pages()  # `PlaceOwner` by guest
        self._by_owner: Pages[tuple[int, str, str], None] = Pages()  # follows from the owners

    @property
    def size_bytes(self) -> int:
        """About its memory."""
        return _GUEST_BYTES * len(self._owners)

    def owners_for(self, key: str) -> Iterator[tuple[RunKey, PlaceOwner]]:
        """The guests among an actor's runs, each with its owner."""
        rows = self._owners.items((key, ""), (after(key), ""))
        return ((guest, PlaceOwner._make(fields)) for guest, fields in rows)

    def guests_of(self, owner: int) -> list[RunKey]:
        """The guests of the run with this number."""
        rows = self._by_owner.items((owner, "", ""), (owner + 1, "", ""))
        return [(key, id) for (_, key, id), _ in rows]

    def add(self, guest: RunKey, owner: PlaceOwner) -> None:
        """Make a run a guest."""
        self.remove(guest)
        self._owners[guest] = tuple(owner)
        self._by_owner[owner.number, *guest] = None

    def remove(self, guest: RunKey) -> None:
        """A run will not begin again."""
        if (fields := self._owners.pop(guest, None)) is not None:
            del self._by_owner[PlaceOwner._make(fields).number, *guest]

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must have none."""
        return {"shared places": Frozen(self._owners)} if self._owners else {}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "shared places" in snapshot:
            self._owners = load_rows(snapshot["shared places"], len(PlaceOwner._fields))
            for guest, fields in self._owners.items():
                self._by_owner[PlaceOwner._make(fields).number, *guest] = None

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._owners.let_go() or self._by_owner.let_go()
