"""Tracks runs that other runs retain. Part of `ActorRuns`; see `schema.holders`."""

from collections.abc import Iterator, Sequence

from paxos_ray.machines.actors.schema.holders import RUN_HOLDER_LENGTH
from paxos_ray.machines.actors.schema.rows import PRESENT
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span


class RetainedRuns:
    """A group's retained runs, by actor key and run ID. Each can have several holders."""

    __slots__ = ("_by_run", "_holdings")

    def __init__(self, tables: Tables) -> None:
        self._holdings = tables.holdings
        self._by_run = tables.holders

    @property
    def is_releasing(self) -> bool:
        """Whether `take_freed` has work to do."""
        return bool(self._holdings.released)

    def is_retained(self, key: str, id: str) -> bool:
        """Return whether a run has a holder or `take_freed` has yet to return it."""
        return any(self._by_run.items(*span(key, id)))

    def is_retained_by_run(self, key: str, id: str) -> bool:
        """Return whether a run is retained by another run rather than only by a step."""
        return RUN_HOLDER_LENGTH in map(len, self.holders(key, id))

    def holders(self, key: str, id: str) -> list[str]:
        """Return a run's holders."""
        return [holder for (_, _, holder), _ in self._by_run.items(*span(key, id))]

    def present_holders(self, key: str, id: str) -> Iterator[str]:
        """Iterate over a run's holders, skipping released ones that await `take_freed`."""
        holders = (holder for (_, _, holder), _ in self._by_run.items(*span(key, id)))
        return (holder for holder in holders if (holder, id, key) in self._holdings)

    def add(self, holder: str, key: str, id: str) -> None:
        """Add a holder to a run."""
        self._by_run.put((key, id, holder), PRESENT)
        self._holdings.add((holder, id, key))

    def copy(self, holder: str, heir: str) -> None:
        """Make `heir` retain all runs that this exact holder retains."""
        for id, key in list(self._holdings.of(holder)):
            self.add(heir, key, id)

    def release(self, holder: str, kept: Sequence[str]) -> bool:
        """Release the runs of a holder and its nested holders, except the IDs in `kept`.

        Returns whether `take_freed` has work to do.
        """
        if self._by_run:
            remaining = [holding for id in kept for holding in self._holdings.named(holder, id)]
            self._holdings.release(holder)
            for holding in remaining:
                self._holdings.add(holding)
        return bool(self._holdings.released)

    def take_freed(self) -> list[tuple[str, str]]:
        """Pop the next batch of runs that have lost their last holder."""
        freed = []
        for holder, id, key in self._holdings.take_released():
            exists = self._by_run.pop((key, id, holder)) is not None
            if exists and not self.is_retained(key, id):
                freed.append((key, id))
        return freed

    def remove(self, key: str, id: str) -> None:
        """Remove all holders of a deleted run."""
        if self._by_run:
            for holder in self.holders(key, id):
                self._holdings.discard((holder, id, key))
            self._by_run.clear(*span(key, id))
