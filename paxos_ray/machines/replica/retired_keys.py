"""The idempotency keys of retired objects, while they are being removed.

An object may have millions of keys. They count as gone as soon as it is retired, and each later
entry of the log removes some. A *successor* of the same name may store keys meanwhile. They lie
among the old ones, so they are noted until those are gone.
"""

from __future__ import annotations

from typing import Any, Final

from paxos_ray.machines.actors.schema.rows import PRESENT, Number
from paxos_ray.machines.standard.table import Table, span
from paxos_ray.machines.stored.tables import TablePlace

RETIRED_PER_ENTRY: Final = 200
"""The most keys that one step of the removal visits. It is part of `Feature.RETIRED_KEYS`."""


class RetiredKeys:
    """How far the removal has come. With a `place`, the keys of successors lie in a state file."""

    __slots__ = ("_of_successors", "next_keys")

    def __init__(self, place: TablePlace | None) -> None:
        self.next_keys: dict[str, str] = {}
        """The key at which the removal goes on, for each object that may have keys left."""
        self._of_successors: Table[tuple[str, str], Number] = Table(
            Number, place=place, large_ranges=True
        )

    def begin(self, name: str) -> None:
        """All keys that are stored under this name are to be removed."""
        if name in self.next_keys:
            self.finish(name)
        self.next_keys[name] = ""

    def finish(self, name: str) -> None:
        """All keys that are left under this name are those of a successor."""
        del self.next_keys[name]
        self._of_successors.clear(*span(name))

    def give_to_successor(self, name: str, key: str) -> None:
        """Note that a key is stored after its object's name was retired."""
        self._of_successors.put((name, key), PRESENT)

    def is_of_successor(self, name: str, key: str) -> bool:
        """See `give_to_successor`."""
        return self._of_successors.get((name, key)) is not None

    def frozen(self) -> tuple[dict[str, str], Any]:
        """A copy for a snapshot."""
        return self.next_keys.copy(), self._of_successors.frozen()

    def load(self, snapshot: Any) -> None:
        """Fill a new one from the pickled result of `frozen`."""
        next_keys, of_successors = snapshot
        self.next_keys = dict(next_keys)
        self._of_successors.load(of_successors)
