"""The runs of a group that other runs hold: a part of `ActorRuns`. See `holders`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from paxos_ray.machines.actors.holdings import Holdings
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows


class HeldRuns:
    """Each run is named by its actor's key and its id. It can have several holders."""

    __slots__ = ("_by_run", "_holdings")

    def __init__(self) -> None:
        self._holdings = Holdings()  # by holder, id and key
        self._by_run: Pages[tuple[str, str, str], Fields] = Pages()  # by key, id and holder

    @property
    def is_releasing(self) -> bool:
        """Whether `take_freed` has work to do."""
        return bool(self._holdings.released)

    def is_held(self, key: str, id: str) -> bool:
        """Whether a run has any holder, or `take_freed` has yet to return it."""
        return self._by_run.count((key, id, ""), (key, id + "\0", "")) > 0

    def holders(self, key: str, id: str) -> list[str]:
        """Those of a run."""
        rows = self._by_run.items((key, id, ""), (key, id + "\0", ""))
        return [holder for (_, _, holder), _ in rows]

    def add(self, holder: str, key: str, id: str) -> None:
        """Give a run a holder."""
        self._by_run[key, id, holder] = (0,)
        self._holdings.add((holder, id, key))

    def release(self, holder: str, kept: Sequence[str]) -> None:
        """A holder and its parts let go, except of the runs with the `kept` ids."""
        if not self._holdings:
            return
        remaining = [holding for id in kept for holding in self._holdings.named(holder, id)]
        self._holdings.release(holder)
        for holding in remaining:
            self._holdings.add(holding)

    def take_freed(self) -> list[tuple[str, str]]:
        """The next runs that have lost their last holder."""
        freed = []
        for holder, id, key in self._holdings.take_released():
            exists = self._by_run.pop((key, id, holder), None) is not None
            if exists and not self.is_held(key, id):
                freed.append((key, id))
        return freed

    def remove(self, key: str, id: str) -> None:
        """A run is deleted."""
        if self._by_run:
            for _, _, holder in self._by_run.cut((key, id, ""), (key, id + "\0", "")):
                self._holdings.discard((holder, id, key))

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must have none."""
        holdings = self._holdings.snapshot()
        return {"held runs": (holdings, Frozen(self._by_run))} if holdings else {}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "held runs" in snapshot:
            holdings, by_run = snapshot["held runs"]
            self._holdings.load(holdings)
            self._by_run = load_rows(by_run, 1)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._by_run.let_go() or self._holdings.let_go()
