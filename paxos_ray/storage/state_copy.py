"""Copy a state file in parts while it is changing.

Either side may be killed between parts. A single long read would let SQLite's write-ahead log grow
without bound, so the receiver instead requests the rows and marks after the last number that it
received.
"""

import struct
import time
from collections.abc import Callable, Iterator
from typing import IO, Final, NamedTuple

from paxos_ray.machines.values.plain_pickle import dumps, loads
from paxos_ray.storage import state_transaction
from paxos_ray.storage.database import rows_of, used_bytes_in
from paxos_ray.storage.state_file import SqliteStateFile
from paxos_ray.storage.state_transaction import (
    ID_BYTES,
    Numbers,
    checked_numbers_in,
    new_id,
    numbers_in,
)
from paxos_ray.wire.errors import StorageError

PART_BYTES: Final = 4 << 20
"""The approximate size of a part."""

_LENGTH = struct.Struct(">Q")
_ROW_BYTES: Final = 40  # a row's overhead in the file, excluding its key and value
_SORTED_KEY_BYTES: Final = 7  # a key's overhead in a sort
_FIRST_ESTIMATE_S: Final = 2.0

END_OF_PARTS: Final = _LENGTH.pack(0)
"""The marker that follows the last part in a stream."""


class CopyPosition(NamedTuple):
    """How far a copy has progressed.

    The copy contains all changes to the file `source` up to number `last`. `began` is the source's
    last number at the time the copy started.
    """

    source: bytes = b""
    began: int = 0
    last: int = 0

    @property
    def sender(self) -> str:
        """The sender name that was passed to `read_part`."""
        return self.source[:-ID_BYTES].decode()


class CopyPart(NamedTuple):
    """The changes from position `before` up to number `last`.

    `size` is the approximate number of bytes that they occupy, out of the file's `total`. `content`
    is a pickle of the marks, rows and head. The head is included only if the file had no more
    changes.
    """

    before: CopyPosition
    last: int
    size: int
    total: int
    content: bytes

    @property
    def after(self) -> CopyPosition:
        """A copy's position after it applies this part."""
        return self.before._replace(last=self.last)

    @property
    def builds_index(self) -> bool:
        """Whether this part contains the last rows that existed when the copy started.

        Those rows have distinct keys and are not affected by any mark, so they are stored without
        an index. Otherwise, each small row with a random key would rewrite a page.
        """
        began = self.before.began
        return self.before.last < began <= self.last or not (began or self.before.last)

    def plain(self) -> tuple[object, ...]:
        """Return the part's fields as plain values."""
        return tuple(self.before), *self[1:]

    def framed(self) -> bytes:
        """Serialize the part for a stream. See `parts_in`."""
        pickled = dumps(self.plain())
        return _LENGTH.pack(len(pickled)) + pickled


def part_of(fields: tuple[tuple[bytes, int, int], int, int, int, bytes]) -> CopyPart:
    """Rebuild a part from the fields that `plain` returned."""
    before, last, size, total, content = fields
    return CopyPart(CopyPosition(*before), last, size, total, content)


def parts_in(stream: IO[bytes]) -> Iterator[CopyPart]:
    """Read parts serialized by `framed`, up to `END_OF_PARTS`."""
    while (length := stream.read(_LENGTH.size)) != END_OF_PARTS:
        yield part_of(loads(stream.read(*_LENGTH.unpack(length))))


def position_of(copy: SqliteStateFile) -> CopyPosition:
    """Return a copy's position. Its source is empty unless the copy is unfinished."""
    with copy.connection() as db:
        numbers = numbers_in(db)
    return CopyPosition(numbers.source, numbers.began, numbers.last)


def is_up_to_date(file: SqliteStateFile, position: CopyPosition) -> bool:
    """Return whether a copy at this position contains everything in the file."""
    with file.connection() as db:
        numbers = numbers_in(db)
    return position.source[-ID_BYTES:] == numbers.id and position.last == numbers.last


def read_part(file: SqliteStateFile, position: CopyPosition, sender: str = "") -> CopyPart:
    """Read the part after `position`, or the first part if the copy must restart.

    The copy's subsequent positions include the `sender` name.
    """
    with file.connection() as db:
        db.execute("BEGIN")
        numbers = checked_numbers_in(db, file.path)
        source = sender.encode() + numbers.id
        # A mark from before the copy started cannot affect any row that the copy received.
        if position.source != source or numbers.purged > max(position.last, position.began):
            position = CopyPosition(source, began=numbers.last)
        last = position.last
        size = 0
        marks = []
        rows = []
        while last < numbers.last and size < PART_BYTES:
            after = last
            found = file.rows_after(db, after)
            last = found.last_number if found.may_have_more else numbers.last
            query = "SELECT * FROM mark WHERE number > ? AND number <= ? ORDER BY number LIMIT ?"
            most = state_transaction.ROWS_PER_STATEMENT
            removals = rows_of(db, query, (max(after, position.began), last, most))
            if len(removals) == most:
                last, _, _ = removals[-1]
            numbered = [
                (number, file.checked((key, value, checksum)))
                for key, value, checksum, number in found.rows
                if key != b"" and number <= last
            ]
            size += sum(2 * len(key) + len(value) for key, value, *_ in found.rows)
            size += _ROW_BYTES * (len(found.rows) + len(removals))
            marks += removals
            rows += numbered
        head = list(file.head_in(db)) if last == numbers.last else None
        total = used_bytes_in(db)
    return CopyPart(position, last, size, total, dumps((marks, rows, head)))


def write_part(copy: SqliteStateFile, part: CopyPart, on_step: Callable[[], object] = bool) -> int:
    """Store the next part. A first part replaces the file's entire contents.

    The file remains a resumable copy until `end_copy`. If `part.builds_index` is true, this takes a
    long time and calls `on_step` repeatedly.

    Returns the space that the part's keys need in the temporary files for sorting the index. Raises
    `StorageError`.
    """
    marks, rows, head = loads(part.content)
    source, began, first = part.before
    with copy.transaction(use_wal=False) as transaction:
        numbers = transaction.numbers
        if not first:
            transaction.drop_index()
            transaction.empty()
        elif (numbers.source, numbers.began, numbers.last) != part.before:
            raise StorageError(copy.path, "a part does not continue this copy")
        if part.builds_index:
            transaction.build_index(copy.path.parent, on_step)
        for mark in marks:
            transaction.remove(*mark)
        transaction.put_numbered(rows)
        if head is not None:
            transaction.set_head(head)
        transaction.numbers = Numbers(new_id(), part.last, part.last, source, began)
    if part.builds_index or head is not None:  # the copy may be read from now on
        copy.use_wal(on_step)
    return sum(len(key) + _SORTED_KEY_BYTES for _, (key, _) in rows)


class CopyProgress:
    """Reports the progress of a copy that starts with `done_bytes` already copied."""

    def __init__(self, done_bytes: int = 0) -> None:
        self._before = self.done_bytes = done_bytes
        self._began = time.monotonic()

    def add(self, part: CopyPart) -> str:
        """Count a part's bytes. See `add_bytes`."""
        if not part.before.last:
            self._before = self.done_bytes = 0
            self._began = time.monotonic()
        return self.add_bytes(part.size, part.total)

    def add_bytes(self, size: int, total: int) -> str:
        """Count `size` more bytes out of about `total`, and describe the progress.

        After a while, the description includes the estimated time remaining.
        """
        self.done_bytes += size
        total = max(total, self.done_bytes)
        text = f"{self.done_bytes / 1e6:,.0f} of about {total / 1e6:,.0f} MB"
        took_s = time.monotonic() - self._began
        if took_s < _FIRST_ESTIMATE_S or self.done_bytes == self._before:
            return text
        left_s = took_s * (total - self.done_bytes) / (self.done_bytes - self._before)
        left = f"{left_s:.0f} s" if left_s < 120 else f"{left_s / 60:.0f} min"
        return f"{text}, {left} left"
