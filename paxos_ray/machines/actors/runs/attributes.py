"""The tenants, priorities and tags of a group's runs: a part of `ActorRuns`.

Only a run that has any takes a row. A child that a message is to start has its row while that
message waits, as it has its link: see `families`.
"""

from __future__ import annotations

from paxos_ray.machines.actors.schema.attribute_rows import NO_ATTRIBUTES, RunAttributes
from paxos_ray.machines.actors.schema.run_rows import RunKey
from paxos_ray.machines.actors.tables import Tables


class Attributes:
    """The attributes of one group's runs. Change them with `ActorRuns.set_attributes`, which also
    updates the indexes of searches and the queue of admission."""

    __slots__ = ("_rows",)

    def __init__(self, tables: Tables) -> None:
        self._rows = tables.run_attributes

    def of(self, run: RunKey) -> RunAttributes:
        """The attributes of any run."""
        return self._rows.get(run) or NO_ATTRIBUTES

    def put(self, run: RunKey, attributes: RunAttributes) -> None:
        """Replace the attributes of a run."""
        if attributes == NO_ATTRIBUTES:
            self._rows.pop(run)
        else:
            self._rows.put(run, attributes)

    def rename(self, delayed: RunKey, child: RunKey) -> None:
        """A delayed message is due, and has got its id."""
        if (attributes := self._rows.pop(delayed)) is not None:
            self._rows.put(child, attributes)

    def remove(self, run: RunKey) -> None:
        """A run is deleted, or a message is gone without having started one."""
        self._rows.pop(run)
