"""Tracks runs that share their parent's place under `max_runs`. Part of `ActorRuns`.

Such a run is a *guest*, and its *owner* is its nearest ancestor in the same group. The limit does
not block a guest while its owner has started and not ended. A run remains a guest until it
completes, is cancelled or is deleted, so the two runs can be retried in either order.
"""

from collections.abc import Iterator

from paxos_ray.machines.actors.schema.family_rows import PlaceOwner
from paxos_ray.machines.actors.schema.run_rows import RunKey
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span


class SharedPlaces:
    """The guests of one group."""

    def __init__(self, tables: Tables) -> None:
        self._owners = tables.shared_places
        self._by_owner = tables.guests_by_owner

    def owners_for(self, key: str) -> Iterator[tuple[RunKey, PlaceOwner]]:
        """Iterate over the (guest, owner) pairs for an actor's runs."""
        return self._owners.items(*span(key))

    def owner_of(self, guest: RunKey) -> PlaceOwner | None:
        """Return a run's owner if the run is a guest."""
        return self._owners.get(guest)

    def guests_of(self, owner: int) -> list[RunKey]:
        """Return the guests of the run with the given number."""
        return [guest for _, guest in self._by_owner.items(*span(owner))]

    def add(self, guest: RunKey, owner: PlaceOwner) -> None:
        """Make a run a guest."""
        self._owners.put(guest, owner)

    def remove(self, guest: RunKey) -> None:
        """Stop tracking a run that will not start again."""
        self._owners.pop(guest)
