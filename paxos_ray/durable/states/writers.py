"""The record of the migrations that a stored state has had."""

from __future__ import annotations

from typing import NamedTuple

from paxos_ray.durable.data.deployment_fields import Deployment, Migration, active_in
from paxos_ray.machines.actors.schema.rows import named


class Writers(NamedTuple):
    """Generations that have written a state. It has had the migrations that were active in any.

    The last one is stored beside the state, and nearly always says it all. But code that went back
    lacks migrations of `earlier` ones. These then follow the pickle, as digits and commas. Readers
    of pickles ignore them, as they stop at the full stop that ends each."""

    last: int
    earlier: tuple[int, ...] = ()

    @classmethod
    def split(cls, state: bytes, last: int) -> tuple[bytes, Writers]:
        """The pickle in a stored state, and its writers."""
        end = state.rindex(b".") + 1
        numbers = state[end:].split(b",")[:-1]  # each ends with a comma
        earlier = tuple(map(int, numbers))
        return state[:end], cls(last, earlier)

    def due(self, deployment: Deployment) -> list[Migration]:
        """The migrations that the state has yet to get, in their order."""
        migrations = named(Migration, deployment["migrations"])
        later = [each for each in migrations if each.since > self.last]
        if not later:
            return []
        had: set[str] = set()
        for generation in (*self.earlier, self.last):
            had |= active_in(deployment, generation)
        return [migration for migration in later if migration.digest not in had]

    def suffix(self, deployment: Deployment) -> bytes:
        """What follows the pickle when the code of this deployment writes the state."""
        if not deployment["withdrawn"]:
            return b""
        known = active_in(deployment, deployment["generation"])
        suffix = b""
        for generation in (*self.earlier, self.last):
            active = active_in(deployment, generation)
            if not active <= known:
                known |= active
                suffix += b"%d," % generation
        return suffix
