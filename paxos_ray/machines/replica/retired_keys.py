"""Tracks the idempotency keys of retired objects while they are being removed.

An object may have millions of keys. They are treated as gone as soon as it is retired, and each
later log entry removes a batch. Meanwhile, a *successor* with the same name may store new keys.
These are interleaved with the old ones, so they are tracked until the old ones are gone.
"""

from typing import Any, Final

from paxos_ray.machines.actors.schema.rows import PRESENT, Number
from paxos_ray.machines.standard.table import Table, span
from paxos_ray.machines.stored.tables import TablePlace

RETIRED_PER_ENTRY: Final = 200
"""The maximum number of keys visited per removal step. Part of `Feature.RETIRED_KEYS`."""


class RetiredKeys:
    """The removal's progress. If `place` is given, successor keys are kept in a state file."""

    def __init__(self, place: TablePlace | None) -> None:
        self.next_keys: dict[str, str] = {}
        """The key at which removal resumes, for each object that may have keys left."""
        self._of_successors: Table[tuple[str, str], Number] = Table(
            Number, place=place, large_ranges=True
        )

    def begin(self, name: str) -> None:
        """Mark all keys stored under this name for removal."""
        if name in self.next_keys:
            self.finish(name)
        self.next_keys[name] = ""

    def finish(self, name: str) -> None:
        """End the removal. All remaining keys under this name belong to a successor."""
        del self.next_keys[name]
        self._of_successors.clear(*span(name))

    def give_to_successor(self, name: str, key: str) -> None:
        """Record that a key was stored after its object's name was retired."""
        self._of_successors.put((name, key), PRESENT)

    def is_of_successor(self, name: str, key: str) -> bool:
        """See `give_to_successor`."""
        return self._of_successors.get((name, key)) is not None

    def frozen(self) -> tuple[dict[str, str], Any]:
        """Return a copy for a snapshot."""
        return self.next_keys.copy(), self._of_successors.frozen()

    def load(self, snapshot: Any) -> None:
        """Populate a new instance from the pickled result of `frozen`."""
        next_keys, of_successors = snapshot
        self.next_keys = dict(next_keys)
        self._of_successors.load(of_successors)
