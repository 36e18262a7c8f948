"""The runs that were started in their parent's place under `max_runs`: a part of `ActorRuns`.

Such a run is a *guest*. Its *owner* is its nearest ancestor in the same group. The limit does not
block a guest while its owner has begun and not ended. A guest stays one until it has completed,
was cancelled or is deleted, so both runs can be retried in any order.
"""

from __future__ import annotations

from collections.abc import Iterator

from paxos_ray.machines.actors.schema.family_rows import PlaceOwner
from paxos_ray.machines.actors.schema.run_rows import RunKey
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span


class SharedPlaces:
    """The guests of one group."""

    __slots__ = ("_by_owner", "_owners")

    def __init__(self, tables: Tables) -> None:
        self._owners = tables.shared_places
        self._by_owner = tables.guests_by_owner

    def owners_for(self, key: str) -> Iterator[tuple[RunKey, PlaceOwner]]:
        """The guests among an actor's runs, each with its owner."""
        return self._owners.items(*span(key))

    def owner_of(self, guest: RunKey) -> PlaceOwner | None:
        """A run's owner, if it is a guest."""
        return self._owners.get(guest)

    def guests_of(self, owner: int) -> list[RunKey]:
        """The guests of the run with this number."""
        return [guest for _, guest in self._by_owner.items(*span(owner))]

    def add(self, guest: RunKey, owner: PlaceOwner) -> None:
        """Make a run a guest."""
        self._owners.put(guest, owner)

    def remove(self, guest: RunKey) -> None:
        """A run will not begin again."""
        self._owners.pop(guest)
