"""The tables that a replica stores in one state file, and their checkpoints.

The first piece of the file's head is the *catalog*, which lists the name, number and `Totals` of
each non-empty table. The remaining pieces identify the replica state that the rows belong to.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import replace
from itertools import chain, islice
from typing import Any, NamedTuple, Self

from paxos_ray.machines.stored.changes import Changes
from paxos_ray.machines.stored.file import StateFile, Transaction
from paxos_ray.machines.stored.file_rows import Checked, FileRows, Totals
from paxos_ray.machines.stored.rows import RowCache, StoredRows
from paxos_ray.machines.values.digest import run_steps
from paxos_ray.machines.values.plain_pickle import dumps, loads

TableName = tuple[str, ...]
"""The name of the object that owns a table, followed by the table's own names."""


class Outdated(Exception):
    """A digest was abandoned because the file changed while it was being computed."""


class Checkpoint(NamedTuple):
    """The `tables` at one log position, each with its unwritten changes.

    Checkpoints are numbered sequentially.
    """

    number: int
    last_table: int
    tables: dict[TableName, tuple[StoredRows, list[Changes]]]


class TablePlace(NamedTuple):
    """A namespace of tables: those in `stored` whose names start with `name`."""

    stored: StoredTables
    name: TableName

    def within(self, name: str) -> TablePlace:
        """Return a nested namespace."""
        return TablePlace(self.stored, (*self.name, name))

    def open(self) -> StoredRows:
        """Open the table that has exactly this name."""
        return self.stored.open(*self.name)


class StoredTables:
    """The tables in `file`, with a shared cache of `cache_bytes`.

    The tables stay in memory and do not touch the file until the first checkpoint or `load`.

    A checkpoint has three phases: `freeze`, `write` and `finish`. It can be abandoned after any of
    them, in which case the next checkpoint includes its changes. Only `write`, `damage` and the
    steps of a digest may run outside the replica's thread. `write` must not overlap with `freeze`,
    `finish` or a step of `damage`.
    """

    def __init__(self, file: StateFile, cache_bytes: int) -> None:
        self._file = file
        self.cache = RowCache(cache_bytes)
        self.is_in_file = False
        """Whether snapshots omit the rows that are in the file."""
        self.has_lost_rows = False
        """Whether the file is missing rows that a snapshot counts, so `load` must recount."""
        self._last_frozen = 0
        self._last_written = 0
        self._last_table = 0
        self._is_committing = False  # if so, the file may be ahead of `_totals`
        self._tables: dict[TableName, StoredRows] = {}
        self._totals: dict[int, Totals] = {}  # the file's totals, by table number
        self._checked: Checked | None = None  # the progress of `damage`

    def load(self, pending: Any = None) -> Self:
        """Replace the tables with those in the file.

        Given the pickled result of `pending`, restores the tables that it was taken from. Reads
        only the catalog. File errors propagate.
        """
        catalogue = next(self._file.head(), None)
        if catalogue is None:
            raise ValueError("the state file has no checkpoint")
        last_table, listed = loads(catalogue)
        self._totals = {number: Totals(count, hashes) for _, number, count, hashes in listed}
        unchanged: list[Any] = [(name, number, count, []) for name, number, count, _ in listed]
        self._last_table, tables = pending or (last_table, unchanged)
        self._tables = {}
        for name, number, count, layers in tables:
            in_file = self._totals.get(number, Totals()).rows
            self._tables[name] = StoredRows(FileRows(self._file, number), in_file, self.cache)
            changes = [Changes().load(each) for each in layers]
            if self.has_lost_rows:
                count = run_steps(self._applying(self._tables[name], changes, None)).rows
            self._tables[name].restore_pending(changes, count)
            self.cache.changed_bytes += sum(len(part) for each in layers for part in each)
        self.is_in_file = True
        return self

    def pending(self) -> object:
        """Return a picklable copy of everything that may be missing from the file.

        The copy is also valid for a slightly older version of the file, unless a checkpoint has
        finished in between.
        """
        return self._last_table, [
            (name, rows.in_file.number, len(rows), list(filter(None, rows.pending())))
            for name, rows in self._tables.items()
        ]

    def head(self) -> Iterator[bytes]:
        """Return the head pieces that were written with the last checkpoint."""
        return islice(self._file.head(), 1, None)

    def read_all(self) -> None:
        """Move all rows into memory for an island without storage, making the file unnecessary."""
        for rows in self._tables.values():
            rows.read_all()
        self.is_in_file = False

    def open(self, *name: str) -> StoredRows:
        """Return the table with this `TableName`, creating an empty one if necessary."""
        if name not in self._tables:
            self._last_table += 1
            self._tables[name] = StoredRows(FileRows(self._file, self._last_table), 0, self.cache)
        return self._tables[name]

    def drop(self, owner: str) -> None:
        """Remove an object's tables immediately. The next checkpoint deletes their rows."""
        self._tables = {name: rows for name, rows in self._tables.items() if name[0] != owner}

    # -- checkpoints --------------------------------------------------------------------------

    def freeze(self) -> Checkpoint:
        """Start a checkpoint. This handles few rows individually, unless several have failed."""
        self._last_frozen += 1
        self.cache.changed_bytes = 0
        tables = {name: (rows, rows.freeze()) for name, rows in self._tables.items()}
        return Checkpoint(self._last_frozen, self._last_table, tables)

    def write(
        self, checkpoint: Checkpoint, head: Iterable[bytes], on_step: Callable[[], object] = bool
    ) -> None:
        """Write the latest checkpoint together with its `head` (rule "atomic checkpoint").

        The first checkpoint requires an empty file. Raises `UnreadableState`, or any error from the
        file or `on_step`.
        """
        assert checkpoint.number == self._last_frozen
        self._last_written = checkpoint.number
        checked = self._checked and replace(self._checked)
        totals = {}
        listed = []
        try:
            with self._file.transaction() as transaction:
                for name, (rows, changes) in checkpoint.tables.items():
                    own = checked if checked and checked.number == rows.in_file.number else None
                    after = run_steps(self._applying(rows, changes, transaction, own), on_step)
                    if after.rows:
                        totals[rows.in_file.number] = after
                        listed.append((name, rows.in_file.number, *after))
                for number in self._totals:
                    if number not in totals:
                        FileRows(self._file, number).drop(transaction)
                transaction.set_head(chain([dumps((checkpoint.last_table, listed))], head))
                self._is_committing = True
            self._totals = totals
            self._checked = checked
        finally:
            self._is_committing = False

    def finish(self, checkpoint: Checkpoint) -> None:
        """Free the latest checkpoint's changes after it has been written."""
        assert checkpoint.number == self._last_frozen == self._last_written
        for rows, _ in checkpoint.tables.values():
            rows.note_written(self._totals.get(rows.in_file.number, Totals()).rows)
        self.is_in_file = True

    def give_up(self) -> None:
        """Abandon the latest checkpoint unwritten. If it was the first, unfreeze the tables."""
        if not self.is_in_file:
            for rows in self._tables.values():
                rows.fill(rows.in_memory())

    def _applying(
        self,
        rows: StoredRows,
        layers: list[Changes],
        transaction: Transaction | None,
        checked: Checked | None = None,
    ) -> Generator[None, None, Totals]:
        *later, changes = layers or [Changes()]
        if any(later):
            changes = changes.copy()
            for each in reversed(later):
                changes.update(each)
                yield
        before = self._totals.get(rows.in_file.number, Totals())
        steps = rows.in_file.applying(changes, before, rows.hasher, transaction, checked)
        return (yield from steps)

    # -- checks -------------------------------------------------------------------------------

    def totalling(self, rows: StoredRows) -> Generator[None, None, Totals]:
        """Incrementally compute a table's current totals, reading only its changed rows.

        The table may be modified between steps. A step raises `Outdated` if any checkpoint has been
        written since the first step, or if a checkpoint frozen after this call has been written.
        """
        return self._totalling(rows, rows.pending(), self._last_frozen)

    def _totalling(
        self, rows: StoredRows, layers: list[Changes], last_frozen: int
    ) -> Generator[None, None, Totals]:
        before = self._totals
        totals = yield from self._applying(rows, layers, None)
        if self._is_committing or self._totals is not before or self._last_written > last_frozen:
            raise Outdated
        return totals

    @property
    def checked(self) -> Checked | None:
        """The progress of `damage` through the file's current contents."""
        return self._checked

    def damage(self, start: Checked | None = None) -> Generator[None, None, list[TableName]]:
        """Incrementally scan all rows for corruption (rule "damage is found").

        Checkpoints may be written between steps. Returns the first table whose rows do not match
        its totals, if any. To resume after a restart, pass `checked` as `start`. May raise
        `UnreadableState`.
        """
        self._checked = start  # set now, since a checkpoint may precede the first step
        return self._damage(0 if start is None else start.number)

    def _damage(self, first: int) -> Generator[None, None, list[TableName]]:
        for name, rows in sorted(self._tables.items(), key=lambda each: each[1].in_file.number):
            number = rows.in_file.number
            if number < first:
                continue
            if self._checked is None or self._checked.number != number:
                self._checked = Checked(number)
            while rows.in_file.check_next(self._checked):
                yield
            found = Totals(self._checked.rows, self._checked.hashes)
            self._checked = None
            if self._tables.get(name) is rows and found != self._totals.get(number, Totals()):
                return [name]
        return []
