"""The output that runs have emitted before they last continued as new: a part of `ActorRuns`.

It does not count towards the limit of a run, but stays for as long as it fits beside the rest. Then
its oldest rows are dropped. The others keep their indexes.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.schema.item_rows import ItemsRow, PageRequest
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.machines.actors.schema.run_rows import MAX_RUN_BYTES, RunRecord, collections_of
from paxos_ray.machines.actors.turns.items import ActorItems
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

_DROPPED_SHARE: Final = 256  # of the limit is dropped at once, at least; part of the feature


class OldRows(NamedTuple):
    """The rows of a run's output from the index `start` on and below `end`, with `size` bytes. All
    before them were dropped."""

    start: int = 0
    end: int = 0
    size: int = 0


class OldOutput:
    """That of one group, whose collections are in `items`."""

    __slots__ = ("_items", "_rows")

    def __init__(self, items: ActorItems) -> None:
        self._items = items
        self._rows: Pages[int, Fields] = Pages()  # `OldRows` by the number of the run

    def of(self, run: RunRecord) -> OldRows:
        """That of a run."""
        return OldRows(*self._rows.get(run.number, ()))

    def note_continuation(self, run: RunRecord) -> None:
        """All the output of a run is old now."""
        if run.outputs:
            _, output = collections_of(run)
            size = self._items.size(run.key, output)
            self._rows[run.number] = tuple(OldRows(self.of(run).start, run.outputs, size))

    def make_room(self, run: RunRecord) -> None:
        """Drop old rows while a run exceeds its limit. Its last row stays, for its status, and to
        tell a late reader of the gap."""
        if run.number not in self._rows:
            return
        old = self.of(run)
        journal, output = collections_of(run)
        room = MAX_RUN_BYTES - self._items.size(run.key, journal)
        end = min(old.end, run.outputs - 1)
        while old.start < end and (size := self._items.size(run.key, output)) > room:
            wanted = max(size - room, MAX_RUN_BYTES // _DROPPED_SHARE)
            request = PageRequest(output, "", encode_key(end), reverse=False, limit_bytes=wanted)
            start = old.start + len(self._items.page(run.key, request, wanted).keys)
            removal = ItemsRow(
                slot_of(run.key),
                run.key,
                output,
                version=0,
                is_draft=False,
                removed=(("", encode_key(start)),),
                keys=(),
                items=(),
            )
            self._items.apply(removal)
            freed = size - self._items.size(run.key, output)
            old = OldRows(start, old.end, old.size - freed)
            self._rows[run.number] = tuple(old)

    def remove(self, run: RunRecord) -> None:
        """A run is deleted."""
        self._rows.pop(run.number, None)

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must have none."""
        return {"old output": Frozen(self._rows)} if self._rows else {}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "old output" in snapshot:
            self._rows = load_rows(snapshot["old output"], len(OldRows._fields))

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._rows.let_go()
