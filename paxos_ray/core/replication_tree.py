"""The replication tree: leader → majority → minority → constituents.

The tree is derived from the government alone. Each level is distributed round-robin among the
members of the level above. Empty levels are skipped.
"""

from paxos_ray.core.government import Government


class ReplicationTree:
    """A government's replication tree. `constituency` maps each ID to its children."""

    __slots__ = ("constituency",)

    def __init__(self, government: Government) -> None:
        self.constituency: dict[str, tuple[str, ...]] = {id: () for id in government.citizens}
        above: tuple[str, ...] = (government.leader,)
        for level in (government.majority[1:], government.minority, government.constituents):
            if level:
                for index, id in enumerate(above):
                    self.constituency[id] = level[index :: len(above)]
                above = level
