"""Tracks which migrations have been applied to a stored state."""

from typing import NamedTuple

from paxos_ray.durable.data.deployment_fields import Deployment, Migration, active_in
from paxos_ray.machines.actors.schema.rows import named


class Writers(NamedTuple):
    """The generations that wrote a state. Every migration active in any of them was applied.

    The last generation is stored alongside the state and is almost always sufficient. After a
    downgrade, however, the code is missing migrations from `earlier` generations. Those generations
    are then appended to the pickle as digits and commas. Unpicklers ignore them, because they stop
    at the period that ends every pickle.
    """

    last: int
    earlier: tuple[int, ...] = ()

    @classmethod
    def split(cls, state: bytes, last: int) -> tuple[bytes, Writers]:
        """Split a stored state into its pickle and its writers."""
        end = state.rindex(b".") + 1
        numbers = state[end:].split(b",")[:-1]  # each ends with a comma
        earlier = tuple(map(int, numbers))
        return state[:end], cls(last, earlier)

    def due(self, deployment: Deployment) -> list[Migration]:
        """Return the migrations that still have to be applied to the state, in order."""
        migrations = named(Migration, deployment["migrations"])
        later = [each for each in migrations if each.since > self.last]
        if not later:
            return []
        had: set[str] = set()
        for generation in (*self.earlier, self.last):
            had |= active_in(deployment, generation)
        return [migration for migration in later if migration.digest not in had]

    def suffix(self, deployment: Deployment) -> bytes:
        """Return the bytes to append to the pickle when this deployment writes the state."""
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
