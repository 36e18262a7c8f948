"""The pickled states of a group's actors."""

from paxos_ray.machines.actors.schema.rows import ABSENT, StateRow, StoredState, checksum_of
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.items import ActorItems
from paxos_ray.machines.standard.base import first


class ActorStates:
    """Pickled actor states, by encoded key. Deleting an actor also deletes its `items`."""

    def __init__(self, tables: Tables, items: ActorItems) -> None:
        self._states = tables.states
        self._items = items

    def get(self, key: str) -> StoredState | None:
        """Return an actor's state, if any."""
        return self._states.get(key)

    def checksum(self, key: str) -> int:
        """Return the `checksum_of` an actor's state."""
        stored = self._states.get(key)
        return ABSENT if stored is None else checksum_of(stored.state, stored.timers)

    def keys(self, start: str, end: str | None, most: int) -> list[str]:
        """Return the first `most` keys in the range [`start`, `end`)."""
        return [key for key, _ in first(self._states.items(start, end), most)]

    def count(self, start: str = "", end: str | None = None) -> int:
        """Return the number of keys in the range [`start`, `end`).

        No counter can track arbitrary ranges, so a bounded range requires a scan.
        """
        if not start and end is None:
            return len(self._states)
        return sum(len(keys) for keys, _ in self._states.batches(start, end))

    def store(self, rows: list[StateRow]) -> None:
        """Apply the rows of a commit."""
        for _, key, state, version, timers in rows:
            if state:
                self._states.put(key, (state, version, timers))
            else:
                self._states.pop(key)
                self._items.delete_actor(key)
