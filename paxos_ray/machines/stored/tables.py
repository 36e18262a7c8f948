"""All tables of a replica that lie in one state file, and their checkpoints.

The first piece of the file's head is the *catalogue*: the name, the number and the `Totals` of each
table that has rows. The other pieces say which state of the replica the rows belong to.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import replace
from itertools import chain, islice
from typing import Any, NamedTuple, Self

from paxos_ray.machines.stored.changes import Changes
from paxos_ray.machines.stored.file import StateFile, Transaction
from paxos_ray.machines.stored.file_rows import Checked, FileRows, Totals
from paxos_ray.machines.stored.rows import RowCache, StoredRows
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
    """New tables for `file`, with a cache of `cache_bytes`. They stay in memory, and do not touch
    the file, until their first checkpoint or `load`.

    A checkpoint takes `freeze`, `write` and `finish`. It may be given up after any of them, and the
    next one then includes its changes. Only `write`, `damage` and the steps of a digest may run in
    other threads than the replica. `write` must not overlap with `freeze`, `finish` or a step of
    `damage`."""

    __slots__ = (
        *("_checked", "_file", "_last_frozen", "_last_table", "_last_written", "_tables"),
        *("_is_committing", "_totals", "cache", "has_lost_rows", "is_in_file"),
    )

    def __init__(self, file: StateFile, cache_bytes: int) -> None:
        self._file = file
        self.cache = RowCache(cache_bytes)
        self.is_in_file = False
        """Whether snapshots leave out the rows that the file has."""
        self.has_lost_rows = False
        """Whether the file lacks rows that a snapshot counts, so that `load` must count again."""
        self._last_frozen = 0
        self._last_written = 0
        self._last_table = 0
        self._is_committing = False  # if so, the file may be ahead of `_totals`
        self._tables: dict[TableName, StoredRows] = {}
        self._totals: dict[int, Totals] = {}  # of the file, by the number of the table
        self._checked: Checked | None = None  # how far `damage` has come

    def load(self, pending: Any = None) -> Self:
        """Replace the tables by those in the file, and with the pickled result of `pending`, by
        those that it was taken from. Reads only the catalogue. Raises whatever the file raises."""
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
                count = _run(self._applying(self._tables[name], changes, None), bool).rows
            self._tables[name].restore_pending(changes, count)
            self.cache.changed_bytes += sum(len(part) for each in layers for part in each)
        self.is_in_file = True
        return self

    def pending(self) -> object:
        """A copy of all that the file may lack, to be pickled. It also fits the file of a moment
        ago, unless a checkpoint was finished since."""
        return self._last_table, [
            (name, rows.in_file.number, len(rows), list(filter(None, rows.pending())))
            for name, rows in self._tables.items()
        ]

    def head(self) -> Iterator[bytes]:
        """The pieces that the last checkpoint was written with."""
        return islice(self._file.head(), 1, None)

    def read_all(self) -> None:
        """Move all rows into memory, for an island without storage. The file is needed no more."""
        for rows in self._tables.values():
            rows.read_all()
        self.is_in_file = False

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
        """Begin a checkpoint. It takes no time for each row, unless several have failed."""
        self._last_frozen += 1
        self.cache.changed_bytes = 0
        tables = {name: (rows, rows.freeze()) for name, rows in self._tables.items()}
        return Checkpoint(self._last_frozen, self._last_table, tables)

    def write(
        self, checkpoint: Checkpoint, head: Iterable[bytes], on_step: Callable[[], object] = bool
    ) -> None:
        """Write the latest checkpoint together with its `head`: rule "atomic checkpoint". The first
        one needs an empty file. Raises `UnreadableState`, and whatever the file or `on_step`
        raises."""
        assert checkpoint.number == self._last_frozen
        self._last_written = checkpoint.number
        checked = self._checked and replace(self._checked)
        totals = {}
        listed = []
        try:
            with self._file.transaction() as transaction:
                for name, (rows, changes) in checkpoint.tables.items():
                    own = checked if checked and checked.number == rows.in_file.number else None
                    after = _run(self._applying(rows, changes, transaction, own), on_step)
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
        """Free the changes of the latest checkpoint, which was written."""
        assert checkpoint.number == self._last_frozen == self._last_written
        for rows, _ in checkpoint.tables.values():
            rows.note_written(self._totals.get(rows.in_file.number, Totals()).rows)
        self.is_in_file = True

    def give_up(self) -> None:
        """The latest checkpoint was not written. If it was the first, the tables are as before."""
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
        """The present totals of a table, in short steps that read only the rows which were changed.
        The table may change meanwhile. A step raises `Outdated` if a checkpoint was written since
        the first, or one that was frozen after this call."""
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
        """How far `damage` has come in the file as it is now."""
        return self._checked

    def damage(self, start: Checked | None = None) -> Generator[None, None, list[TableName]]:
        """Read all rows in short steps, between which checkpoints may be written. Returns the
        first table whose rows do not add up to its totals, if any: rule "damage is found". To go on
        after a restart, pass `checked` as the `start`. Raises `UnreadableState`."""
        self._checked = start  # at once, since a checkpoint may come before the first step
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


def _run(steps: Generator[None, None, Totals], on_step: Callable[[], object]) -> Totals:
    while True:
        try:
            next(steps)
        except StopIteration as done:
            totals: Totals = done.value
            return totals
        on_step()
