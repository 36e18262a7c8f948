"""The runs of a group that other runs hold: a part of `ActorRuns`. See `holders`."""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from paxos_ray.machines.actors.holders import bounds_of_holder
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows


class HeldRuns:
    """Each run is named by its actor's key and its id. It can have several holders."""

    __slots__ = ("_by_holder", "_by_run")

    def __init__(self) -> None:
        self._by_run: Pages[tuple[str, ...], Fields] = Pages()  # (holder,) by key, id and holder
        self._by_holder: Pages[tuple[str, ...], None] = Pages()  # by holder, key and id

    def __len__(self) -> int:
        return len(self._by_run)

    def is_held(self, key: str, id: str) -> bool:
        """Whether a run has any holder."""
        return self._by_run.count((key, id), (key, id + "\0")) > 0

    def add(self, holder: str, key: str, id: str) -> None:
        """Give a run a holder."""
        self._by_run[key, id, holder] = (holder,)
        self._by_holder[holder, key, id] = None

    def release(self, holder: str, kept: Container[str]) -> list[tuple[str, str]]:
        """A holder and its parts let go, except of the runs with the `kept` ids. Returns the runs
        that have lost their last holder."""
        freed = []
        for (each, key, id), _ in list(self._by_holder.items(*bounds_of_holder(holder))):
            if each != holder or id not in kept:
                del self._by_holder[each, key, id]
                del self._by_run[key, id, each]
                if not self.is_held(key, id):
                    freed.append((key, id))
        return freed

    def remove(self, key: str, id: str) -> None:
        """A run is deleted."""
        if self._by_run:
            for _, _, holder in self._by_run.cut((key, id), (key, id + "\0")):
                del self._by_holder[holder, key, id]

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must have none."""
        return {"held runs": Frozen(self._by_run)} if self._by_run else {}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "held runs" in snapshot:
            self._by_run = load_rows(snapshot["held runs"], 1)
            names = sorted((holder, key, id) for key, id, holder in self._by_run)
            self._by_holder = Pages((name, None) for name in names)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._by_run.let_go() or self._by_holder.let_go()
