"""Copies a state file while it changes, in parts. Either side may be killed between two parts.

One long read would let SQLite's journal grow without bound. So the receiver asks for the rows and
marks after the last number that it has.
"""

from __future__ import annotations

from typing import NamedTuple

from paxos_ray.machines.stored.file import Row
from paxos_ray.storage import state_file
from paxos_ray.storage.state_file import Numbers, SqliteStateFile, new_id, numbers_in


class CopyPosition(NamedTuple):
    """A copy has all changes of the file `source` up to the number `last`. The last number of that
    file was `began` when the copy began. `receiver` is the id of the file that asks."""

    source: bytes
    began: int
    last: int
    receiver: bytes


class CopyPart(NamedTuple):
    """The changes from the position `before` to the number `last`: `marks`, each with its number
    and range, and `rows`, each after its number. Only the last part has the `head`."""

    before: CopyPosition
    last: int
    marks: list[tuple[int, bytes, bytes]]
    rows: list[tuple[int, Row]]
    head: list[bytes] | None


def position_of(copy: SqliteStateFile) -> CopyPosition:
    """How far a copy has come. A file that is no unfinished copy has no source."""
    with copy.connection() as db:
        numbers = numbers_in(db)
    return CopyPosition(numbers.source, numbers.began, numbers.last, numbers.id)


def read_part(file: SqliteStateFile, position: CopyPosition) -> CopyPart:
    """The part that follows a position; the first one if the copy has to begin again."""
    with file.connection() as db:
        db.execute("BEGIN")
        numbers = numbers_in(db)
        # A mark from before the copy began concerns no row that the copy has got.
        if position.source != numbers.id or numbers.purged > max(position.last, position.began):
            position = position._replace(source=numbers.id, began=numbers.last, last=0)
        rows, has_more_rows = file.rows_after(db, position.last)
        last = rows[-1][-1] if has_more_rows else numbers.last
        query = "SELECT * FROM mark WHERE number > ? AND number <= ? ORDER BY number LIMIT ?"
        most = state_file.ROWS_PER_STATEMENT
        marks = db.execute(query, (max(position.last, position.began), last, most)).fetchall()
        if len(marks) == most:
            last, _, _ = marks[-1]
        numbered = [(row[-1], file.checked(row)) for row in rows if row[-1] <= last]
        head = list(file.head_in(db)) if last == numbers.last else None
    return CopyPart(position, last, marks, numbered, head)


def write_part(copy: SqliteStateFile, part: CopyPart) -> bool:
    """Store a part, unless the copy is not at its position: it may have been sent twice. Returns
    whether the copy is finished with it. A first part replaces all that the file had."""
    source, began, first, receiver = part.before
    with copy.transaction() as transaction:
        numbers = transaction.numbers
        if not first and numbers.id == receiver:  # each part gives the file a new id
            transaction.empty()
        elif not first or (numbers.source, numbers.began, numbers.last) != (source, began, first):
            return False
        for mark in part.marks:
            transaction.remove(*mark)
        transaction.put_numbered(part.rows)
        if part.head is None:
            transaction.numbers = Numbers(new_id(), part.last, part.last, source, began)
            return False
        transaction.set_head(part.head)
        transaction.numbers = Numbers(new_id(), part.last, purged=part.last)
        return True
