"""All tables of a replica that lie in one state file, and their checkpoints.

The first piece of the file's head is the *catalogue*: the name, the number and the `Totals` of each
table that has rows. The other pieces are the rest of the replica's state.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import chain, islice
from typing import NamedTuple

from paxos_ray.machines.stored.changes import Changes
from paxos_ray.machines.stored.file import StateFile, Transaction
from paxos_ray.machines.stored.file_rows import FileRows, Totals
from paxos_ray.machines.stored.rows import RowCache, StoredRows
from paxos_ray.machines.values.digest import run_steps
from paxos_ray.machines.values.plain_pickle import dumps, loads

TableName = tuple[str, ...]
"""The name of the object that owns a table, and then the table's own names."""


class Outdated(Exception):
    """A digest was abandoned, since the file has changed meanwhile."""


class Checkpoint(NamedTuple):
    """The `tables` at one position of the log, each with the changes that the file lacks.
    Checkpoints are numbered in their order."""

    number: int
    last_table: int
    tables: dict[TableName, tuple[StoredRows, list[Changes]]]


class TablePlace(NamedTuple):
    """The tables among `stored` whose names begin with `name`."""

    stored: StoredTables
    name: TableName

    def within(self, name: str) -> TablePlace:
        """The place of a part of these."""
        return TablePlace(self.stored, (*self.name, name))

    def open(self) -> StoredRows:
        """The table that has just this name."""
        return self.stored.open(*self.name)


class StoredTables:
    """Those in `file`, with a cache of `cache_bytes`.

    A checkpoint takes `freeze`, `write` and `finish`. It may be given up after any of them, and the
    next one then includes its changes. Only `write`, `damage` and the steps of a digest may run in
    other threads than the replica. `freeze`, `write` and `finish` must not overlap."""

    __slots__ = (
        *("_file", "_last_frozen", "_last_table", "_last_written", "_tables", "_totals"),
        *("_is_committing", "cache"),
    )

    def __init__(self, file: StateFile, cache_bytes: int) -> None:
        """Reads only the catalogue. Raises whatever the file raises."""
        self._file = file
        self.cache = RowCache(cache_bytes)
        self._last_frozen = 0
        self._last_written = 0
        self._is_committing = False  # if so, the file may be ahead of `_totals`
        self._tables: dict[TableName, StoredRows] = {}
        self._totals: dict[int, Totals] = {}  # of the file, by the number of the table
        catalogue = next(file.head(), None)
        self._last_table, listed = (0, []) if catalogue is None else loads(catalogue)
        for name, number, count, hashes in listed:
            self._tables[name] = StoredRows(FileRows(file, number), count, self.cache)
            self._totals[number] = Totals(count, hashes)

    def head(self) -> Iterator[bytes]:
        """The pieces that the last checkpoint was written with."""
        return islice(self._file.head(), 1, None)

    def open(self, *name: str) -> StoredRows:
        """The table with this `TableName`. A new one is empty."""
        if name not in self._tables:
            self._last_table += 1
            self._tables[name] = StoredRows(FileRows(self._file, self._last_table), 0, self.cache)
        return self._tables[name]

    def drop(self, owner: str) -> None:
        """Remove the tables of an object at once. The next checkpoint removes their rows."""
        self._tables = {name: rows for name, rows in self._tables.items() if name[0] != owner}

    # -- checkpoints --------------------------------------------------------------------------

    def freeze(self) -> Checkpoint:
        """Begin a checkpoint. It takes no time for each row."""
        self._last_frozen += 1
        tables = {name: (rows, rows.freeze()) for name, rows in self._tables.items()}
        return Checkpoint(self._last_frozen, self._last_table, tables)

    def write(self, checkpoint: Checkpoint, head: Iterable[bytes]) -> None:
        """Write the latest checkpoint together with the rest of the state at its position: rule
        "atomic checkpoint". Raises `UnreadableState`, and whatever the file raises."""
        assert checkpoint.number == self._last_frozen
        self._last_written = checkpoint.number
        totals = {}
        listed = []
        try:
            with self._file.transaction() as transaction:
                for name, (rows, changes) in checkpoint.tables.items():
                    after = run_steps(self._applying(rows, changes, transaction))
                    if after.rows:
                        totals[rows.in_file.number] = after
                        listed.append((name, rows.in_file.number, *after))
                for number in self._totals:
                    if number not in totals:
                        FileRows(self._file, number).drop(transaction)
                transaction.set_head(chain([dumps((checkpoint.last_table, listed))], head))
                self._is_committing = True
            self._totals = totals
        finally:
            self._is_committing = False

    def finish(self, checkpoint: Checkpoint) -> None:
        """Free the changes of the latest checkpoint, which was written."""
        assert checkpoint.number == self._last_frozen == self._last_written
        for rows, _ in checkpoint.tables.values():
            rows.note_written(self._totals.get(rows.in_file.number, Totals()).rows)

    def _applying(
        self, rows: StoredRows, layers: list[Changes], transaction: Transaction | None
    ) -> Generator[None, None, Totals]:
        *later, changes = layers or [Changes()]
        if any(later):
            changes = changes.copy()
            for each in reversed(later):
                changes.update(each)
                yield
        before = self._totals.get(rows.in_file.number, Totals())
        return (yield from rows.in_file.applying(changes, before, rows.hasher, transaction))

    # -- checks -------------------------------------------------------------------------------

    def totalling(self, rows: StoredRows) -> Generator[None, None, Totals]:
        """The present totals of a table, in short steps that read only the rows which were changed.
        The table may change meanwhile. A step raises `Outdated` if a checkpoint was written since
        the first, or one that was frozen after this call."""
        return self._totalling(rows, rows.pending(), self._last_frozen)

    def _totalling(
        self, rows: StoredRows, layers: list[Changes], last_frozen: int
    ) -> Generator[None, None, Totals]:
        before = self._totals
        totals = yield from self._applying(rows, layers, None)
        if self._has_changed(before) or self._last_written > last_frozen:
            raise Outdated
        return totals

    def damage(self) -> Generator[None, None, list[TableName]]:
        """Read all rows in short steps. Returns the tables whose rows do not add up to their
        totals: rule "damage is found". Raises `UnreadableState`; and `Outdated` if a checkpoint was
        written meanwhile."""
        expected = self._totals
        damaged = []
        for name, rows in list(self._tables.items()):
            found = yield from rows.in_file.totalling()
            if found != expected.get(rows.in_file.number, Totals()):
                damaged.append(name)
        if self._has_changed(expected):
            raise Outdated
        return damaged

    def _has_changed(self, totals: dict[int, Totals]) -> bool:
        """Whether the file may have other totals by now. `write` may run meanwhile."""
        return self._is_committing or self._totals is not totals
