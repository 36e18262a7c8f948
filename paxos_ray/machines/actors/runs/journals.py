"""The journals and the output of a group's runs: a part of `ActorRuns`.

Each is a collection of the run's actor, with a negative number: it stays if the actor is deleted.
"""

from __future__ import annotations

from paxos_ray.machines.actors.runs.old_output import OldOutput
from paxos_ray.machines.actors.runs.signal_keys import SignalKeys
from paxos_ray.machines.actors.schema.item_rows import END, EVERYTHING, PageRequest
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.run_rows import (
    RESET_ENDING,
    OutputEnd,
    RunPage,
    RunRecord,
    collections_of,
)
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.items import ActorItems


class Journals:
    """They are among these `items`."""

    __slots__ = ("_items", "old_output", "signal_keys")

    def __init__(self, tables: Tables, items: ActorItems) -> None:
        self._items = items
        self.old_output = OldOutput(tables, items)
        self.signal_keys = SignalKeys(tables)

    def page(self, run: RunRecord, is_output: bool, start: int, limit_bytes: int) -> RunPage:
        """The entries or the output of a run, from the index `start` on."""
        if not (run.entries or run.outputs):
            return RunPage(run.method, run.state, total=0, size=0, rows=[])
        journal, output = collections_of(run)
        collection = output if is_output else journal
        total = run.outputs if is_output else run.entries
        first_key = encode_key(min(start, total))
        request = PageRequest(collection, first_key, END, reverse=False, limit_bytes=limit_bytes)
        page = self._items.page(run.key, request, limit_bytes, with_gap=False)
        rows = [item.packed for item in page.items]
        size = self._items.size(run.key, journal)
        if run.outputs:
            size += self._items.size(run.key, output)
        return RunPage(run.method, run.state, total, size - self.old_output.of(run).size, rows)

    def output_end(self, run: RunRecord, limit_bytes: int) -> OutputEnd:
        """The end of a run's output, within `limit_bytes`."""
        if not run.outputs:
            return []
        _, output = collections_of(run)
        request = PageRequest(output, "", END, reverse=True, limit_bytes=limit_bytes)
        (last,) = self._items.page(run.key, request, limit_bytes=0).items
        if len(last.packed) > limit_bytes:
            return len(last.packed)
        if not last.packed.endswith(RESET_ENDING):
            return [last.packed]
        return [item.packed for item in self._items.page(run.key, request, limit_bytes).items]

    def append(self, run: RunRecord, entries: tuple[bytes, ...], output: tuple[bytes, ...]) -> None:
        """Add rows after those that the record of a run counts."""
        journal_number, output_number = collections_of(run)
        if entries:
            self._items.append((run.key, journal_number), run.entries, entries)
        if output:
            self._items.append((run.key, output_number), run.outputs, output)

    def clear_journal(self, run: RunRecord) -> None:
        """Remove the entries of a run."""
        journal, _ = collections_of(run)
        self._items.remove_list((run.key, journal), run.entries)

    def delete(self, run: RunRecord) -> None:
        """Remove the entries, the output and the signal keys of a run."""
        self.signal_keys.remove(run)
        self.old_output.remove(run)
        self.clear_journal(run)
        if run.outputs:
            _, output = collections_of(run)
            self._items.remove((run.key, output), *EVERYTHING)
