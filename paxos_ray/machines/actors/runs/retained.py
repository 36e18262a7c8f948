"""The runs of a group that other runs retain: a part of `ActorRuns`. See `schema.holders`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paxos_ray.machines.actors.schema.holders import RUN_HOLDER_LENGTH
from paxos_ray.machines.actors.schema.rows import PRESENT
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span


class RetainedRuns:
    """Each run is named by its actor's key and its id. It can have several holders."""

    __slots__ = ("_by_run", "_holdings")

    def __init__(self, tables: Tables) -> None:
        self._holdings = tables.holdings
        self._by_run = tables.holders

    @property
    def is_releasing(self) -> bool:
        """Whether `take_freed` has work to do."""
        return bool(self._holdings.released)

    def is_retained(self, key: str, id: str) -> bool:
        """Whether a run has any holder, or `take_freed` has yet to return it."""
        return any(self._by_run.items(*span(key, id)))

    def is_retained_by_run(self, key: str, id: str) -> bool:
        """Whether another run retains this run, and not only a step."""
        return RUN_HOLDER_LENGTH in map(len, self.holders(key, id))

    def holders(self, key: str, id: str) -> list[str]:
        """The holders of a run."""
        return [holder for (_, _, holder), _ in self._by_run.items(*span(key, id))]

    def present_holders(self, key: str, id: str) -> Iterator[str]:
        """The holders of a run, without those that have let go and wait for `take_freed`."""
        holders = (holder for (_, _, holder), _ in self._by_run.items(*span(key, id)))
        return (holder for holder in holders if (holder, id, key) in self._holdings)

    def add(self, holder: str, key: str, id: str) -> None:
        """Give a run a holder."""
        self._by_run.put((key, id, holder), PRESENT)
        self._holdings.add((holder, id, key))

    def copy(self, holder: str, heir: str) -> None:
        """Give the `heir` all runs of exactly this holder."""
        for id, key in list(self._holdings.of(holder)):
            self.add(heir, key, id)

    def release(self, holder: str, kept: Sequence[str]) -> bool:
        """A holder and its parts let go, except of the runs with the `kept` ids. Returns whether
        `take_freed` has work to do."""
        if self._by_run:
            remaining = [holding for id in kept for holding in self._holdings.named(holder, id)]
            self._holdings.release(holder)
            for holding in remaining:
                self._holdings.add(holding)
        return bool(self._holdings.released)

    def take_freed(self) -> list[tuple[str, str]]:
        """The next runs that have lost their last holder."""
        freed = []
        for holder, id, key in self._holdings.take_released():
            exists = self._by_run.pop((key, id, holder)) is not None
            if exists and not self.is_retained(key, id):
                freed.append((key, id))
        return freed

    def remove(self, key: str, id: str) -> None:
        """A run is deleted."""
        if self._by_run:
            for holder in self.holders(key, id):
                self._holdings.discard((holder, id, key))
            self._by_run.clear(*span(key, id))
