"""Copies a state file while it changes, in parts. Either side may be killed between two parts.

One long read would let SQLite's journal grow without bound. So the receiver asks for the rows and
marks after the last number that it has.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Iterator
from typing import IO, Final, NamedTuple

from paxos_ray.machines.values.plain_pickle import dumps, loads
from paxos_ray.storage import state_rows
from paxos_ray.storage.database import rows_of, used_bytes_in
from paxos_ray.storage.state_file import SqliteStateFile
from paxos_ray.storage.state_rows import ID_BYTES, Numbers, checked_numbers_in, new_id, numbers_in
from paxos_ray.wire.errors import StorageError

PART_BYTES: Final = 4 << 20
"""A part ends after about this size."""

_LENGTH = struct.Struct(">Q")
_ROW_BYTES: Final = 40  # that a row takes in a file, besides its key and its value
_SORTED_KEY_BYTES: Final = 7  # that a key takes in a sort, besides its own
_FIRST_ESTIMATE_S: Final = 2.0

END_OF_PARTS: Final = _LENGTH.pack(0)
"""The marker that follows the last part in a stream."""


class CopyPosition(NamedTuple):
    """A copy has all changes of the file `source` up to the number `last`. The last number of that
    file was `began` when the copy began."""

    source: bytes = b""
    began: int = 0
    last: int = 0

    @property
    def sender(self) -> str:
        """The name that was given to `read_part`."""
        return self.source[:-ID_BYTES].decode()


class CopyPart(NamedTuple):
    """The changes from the position `before` to the number `last`. They take about `size` bytes of
    the `total` of their file. `content` is a pickle of the marks, the rows and the head. It has the
    head only if the file had no further changes."""

    before: CopyPosition
    last: int
    size: int
    total: int
    content: bytes

    @property
    def after(self) -> CopyPosition:
        """The position of a copy that has this part."""
        return self.before._replace(last=self.last)

    @property
    def builds_index(self) -> bool:
        """Whether the part has the last of the rows that were there when the copy began. Those have
        different keys, and no mark concerns them, so they are stored without an index. Otherwise
        each small row with a random key would rewrite a page."""
        began = self.before.began
        return self.before.last < began <= self.last or not (began or self.before.last)

    def plain(self) -> tuple[object, ...]:
        """The part's fields as plain values."""
        return tuple(self.before), *self[1:]

    def framed(self) -> bytes:
        """The part's bytes in a stream, see `parts_in`."""
        pickled = dumps(self.plain())
        return _LENGTH.pack(len(pickled)) + pickled


def part_of(fields: tuple[tuple[bytes, int, int], int, int, int, bytes]) -> CopyPart:
    """The part that has these `plain` fields."""
    before, last, size, total, content = fields
    return CopyPart(CopyPosition(*before), last, size, total, content)


def parts_in(stream: IO[bytes]) -> Iterator[CopyPart]:
    """Read `framed` parts, up to `END_OF_PARTS`."""
    while (length := stream.read(_LENGTH.size)) != END_OF_PARTS:
        yield part_of(loads(stream.read(*_LENGTH.unpack(length))))


def position_of(copy: SqliteStateFile) -> CopyPosition:
    """How far a copy has come. A file that is no unfinished copy has no source."""
    with copy.connection() as db:
        numbers = numbers_in(db)
    return CopyPosition(numbers.source, numbers.began, numbers.last)


def is_up_to_date(file: SqliteStateFile, position: CopyPosition) -> bool:
    """Whether a copy at this position has all that the file has."""
    with file.connection() as db:
        numbers = numbers_in(db)
    return position.source[-ID_BYTES:] == numbers.id and position.last == numbers.last


def read_part(file: SqliteStateFile, position: CopyPosition, sender: str = "") -> CopyPart:
    """The part that follows a position; the first one if the copy has to begin again. Later
    positions of the copy have the name of the `sender`."""
    with file.connection() as db:
        db.execute("BEGIN")
        numbers = checked_numbers_in(db, file.path)
        source = sender.encode() + numbers.id
        # A mark from before the copy began concerns no row that the copy has got.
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
            most = state_rows.ROWS_PER_STATEMENT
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
    """Store the next part. A first part replaces all that the file had. The file stays a copy that
    can go on, until `end_copy`. If the part `builds_index`, that takes long, and `on_step` is
    called again and again. Returns the size that its keys have in the temporary files of that sort.
    Raises `StorageError`."""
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
    if head is not None:  # so it may be read from now on
        copy.use_wal()
    return sum(len(key) + _SORTED_KEY_BYTES for _, (key, _) in rows)


class CopyProgress:
    """Describes a copy, of which `done_bytes` were there before."""

    def __init__(self, done_bytes: int = 0) -> None:
        self._before = self.done_bytes = done_bytes
        self._began = time.monotonic()

    def add(self, part: CopyPart) -> str:
        """Count the bytes of a part: see `add_bytes`."""
        if not part.before.last:
            self._before = self.done_bytes = 0
            self._began = time.monotonic()
        return self.add_bytes(part.size, part.total)

    def add_bytes(self, size: int, total: int) -> str:
        """Count `size` more of about `total` bytes. Returns how far the copy is, and after a while
        also how long the rest will take."""
        self.done_bytes += size
        total = max(total, self.done_bytes)
        text = f"{self.done_bytes / 1e6:,.0f} of about {total / 1e6:,.0f} MB"
        took_s = time.monotonic() - self._began
        if took_s < _FIRST_ESTIMATE_S or self.done_bytes == self._before:
            return text
        left_s = took_s * (total - self.done_bytes) / (self.done_bytes - self._before)
        left = f"{left_s:.0f} s" if left_s < 120 else f"{left_s / 60:.0f} min"
        return f"{text}, {left} left"
