"""The tenants, priorities and tags of a group's runs. Part of `ActorRuns`.

Only runs with attributes have a row. A child that a message will start already has its row, like
its link, while the message is waiting (see `families`).
"""

from paxos_ray.machines.actors.schema.attribute_rows import NO_ATTRIBUTES, RunAttributes
from paxos_ray.machines.actors.schema.run_rows import RunKey
from paxos_ray.machines.actors.tables import Tables


class Attributes:
    """The attributes of a group's runs.

    Change them through `ActorRuns.set_attributes`, which also updates the search indexes and the
    admission queue.
    """

    __slots__ = ("_rows",)

    def __init__(self, tables: Tables) -> None:
        self._rows = tables.run_attributes

    def of(self, run: RunKey) -> RunAttributes:
        """Return a run's attributes, or the defaults."""
        return self._rows.get(run) or NO_ATTRIBUTES

    def put(self, run: RunKey, attributes: RunAttributes) -> None:
        """Replace the attributes of a run."""
        if attributes == NO_ATTRIBUTES:
            self._rows.pop(run)
        else:
            self._rows.put(run, attributes)

    def rename(self, delayed: RunKey, child: RunKey) -> None:
        """Move a delayed message's attributes to the ID it received when it came due."""
        if (attributes := self._rows.pop(delayed)) is not None:
            self._rows.put(child, attributes)

    def remove(self, run: RunKey) -> None:
        """Remove the attributes of a deleted run, or of a message that started no run."""
        self._rows.pop(run)
