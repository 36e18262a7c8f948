"""Sum the rows in a copy of a state file and check them against its catalog totals.

Each row has a checksum, but only the totals reveal that the source lost a row.
"""

import errno
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from paxos_ray.machines.stored.changes import Ranges
from paxos_ray.machines.stored.file import Row
from paxos_ray.machines.stored.file_rows import HASH_BYTES, key_to_bytes
from paxos_ray.machines.values.plain_pickle import dumps, loads
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.state_copy import CopyPart
from paxos_ray.storage.state_file import SqliteStateFile
from paxos_ray.storage.state_transaction import ROWS_PER_STATEMENT
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError

KEYS_PER_PASS: Final = 500_000
"""`StreamedPartsChecker` keeps about this many changed keys in memory."""


class WrongTotals(StorageError):
    """The rows of a copy do not add up to its totals."""


class RowSums:
    """The number of rows in each table of a copy, and the sum of their hashes."""

    def __init__(self) -> None:
        self._rows: Counter[bytes] = Counter()  # both are keyed by the table's key prefix
        self._hashes: Counter[bytes] = Counter()

    def add(self, rows: Iterable[Row], sign: int = 1) -> None:
        """Add rows to the sums, or subtract them if `sign` is -1."""
        for key, value in rows:
            table = key[: 2 + key[1]]  # the table number's type, length and digits
            self._rows[table] += sign
            self._hashes[table] += sign * int.from_bytes(value[:HASH_BYTES])

    def add_file(self, copy: SqliteStateFile, on_step: Callable[[], object]) -> None:
        """Add all rows in a file, which must not change during the call."""
        number: int | None = 0
        while number is not None:
            rows, number = copy.checked_rows_after(number)
            self.add(rows)
            on_step()

    def add_part(self, copy: SqliteStateFile, part: CopyPart) -> None:
        """Add the changes that a part will make to a copy that is already indexed."""
        marks, numbered, _ = loads(part.content)
        rows = [row for _, row in numbered]
        ranges = Ranges()
        keys = {key for key, _ in rows}.union(_split_marks(marks, ranges))
        self.add(copy.get([key for key in keys if key not in ranges]).items(), -1)
        for start, end in ranges:
            while removed := copy.scan(start, end, False, ROWS_PER_STATEMENT).rows:
                self.add(removed, -1)
                last, _ = removed[-1]
                start = last + b"\0"
        self.add(rows)

    def check(self, catalogue: bytes) -> None:
        """Raise `WrongTotals`, naming the tables, if the sums do not match the catalog."""
        _, listed = loads(catalogue)
        faults = []
        for name, number, rows, hashes in listed:
            table = key_to_bytes(number)
            missing = rows - self._rows[table]
            if missing > 0:
                faults.append(f"the table {'/'.join(name)} lacks {missing:,} of {rows:,} rows")
            elif missing or hashes != self._hashes[table]:
                faults.append(f"the table {'/'.join(name)} has outdated rows")
        if self._unlisted(catalogue):
            faults.append("a table that should be empty has rows")
        if faults:
            raise WrongTotals("the copy of the state", "; ".join(faults))

    def accept(self, copy: SqliteStateFile) -> None:
        """Overwrite a complete copy's totals with these sums."""
        catalogue, *rest = copy.head()
        last_table, listed = loads(catalogue)
        corrected = []
        for name, number, *_ in listed:
            table = key_to_bytes(number)
            if self._rows[table]:
                corrected.append((name, number, self._rows[table], self._hashes[table]))
        with copy.transaction() as transaction:
            for table in self._unlisted(catalogue):
                transaction.drop(table, table + b"\xff")
            transaction.set_head([dumps((last_table, corrected)), *rest])

    def _unlisted(self, catalogue: bytes) -> set[bytes]:
        _, listed = loads(catalogue)
        return set(+self._rows) - {key_to_bytes(number) for _, number, *_ in listed}


def check_totals(file: SqliteStateFile) -> None:
    """Raise `StorageError` if the rows in an unchanging file do not match its totals."""
    catalogue, *_ = file.head()
    sums = RowSums()
    sums.add_file(file, on_step=bool)
    sums.check(catalogue)


class StreamedPartsChecker:
    """Verifies the parts that are streamed into a backup.

    A later part can replace or remove any row, so keys and hashes are spooled to a temporary file.
    If there is no space for the file, this only logs a warning: an unchecked backup is better than
    none, and a restore checks it anyway.
    """

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._begin()

    def _begin(self) -> None:
        self.close()
        self._sizes: list[int] = []  # the size of each part's record in the file
        self._changes = 0  # rows and marks that were written after the copy started
        self._catalogue: bytes | None = None

    def close(self) -> None:
        """Delete the temporary file."""
        if self._file is not None:
            with suppress(OSError):  # closing retries the write that did not fit
                self._file.close()
        self._file = None

    def add(self, part: CopyPart) -> CopyPart:
        """Record the next part and return it."""
        try:
            if not part.before.last:
                self._begin()
                self._file = tempfile.TemporaryFile()  # noqa: SIM115 - see `close`
            if self._file is not None:
                self._write(self._file, part)
        except OSError as error:
            self.close()
            log.warning(
                "cannot verify this copy's row totals, because writing to TMPDIR failed: %s", error
            )
        return part

    def _write(self, file: IO[bytes], part: CopyPart) -> None:
        marks, numbered, head = loads(part.content)
        rows = [(key, value[:HASH_BYTES]) for _, (key, value) in numbered]
        changed = [key for number, (key, _) in numbered if number > part.before.began]
        record = dumps((marks, rows, changed))
        if usable_bytes(Path(tempfile.gettempdir())) < len(record):
            raise OSError(errno.ENOSPC, "the disk is full")
        self._sizes.append(file.write(record))
        file.flush()
        self._changes += len(marks) + len(changed)
        self._catalogue = head[0] if head else None

    def check(self, on_step: Callable[[], object] = bool) -> None:
        """Raise `WrongTotals` unless the parts so far are a complete copy."""
        if self._file is None:
            return
        if self._catalogue is None:
            raise WrongTotals("the copy of the state", "it lacks its totals")
        sums = RowSums()
        passes = 1 + self._changes // KEYS_PER_PASS
        for share in range(passes):
            # Go through the parts in reverse. A row counts unless a later part covers its key.
            keys: set[bytes] = set()
            ranges = Ranges()
            for marks, rows, changed in map(loads, self._records_backwards(self._file)):
                sums.add(
                    (key, value)
                    for key, value in rows
                    if hash(key) % passes == share and key not in keys and key not in ranges
                )
                later = changed + _split_marks(marks, ranges)
                keys.update(key for key in later if hash(key) % passes == share)
                on_step()
        sums.check(self._catalogue)

    def _records_backwards(self, file: IO[bytes]) -> Iterator[bytes]:
        offset = end = sum(self._sizes)
        for size in reversed(self._sizes):
            offset = file.seek(offset - size)
            yield file.read(size)
        file.seek(end)


def _split_marks(marks: Iterable[tuple[int, bytes, bytes]], ranges: Ranges) -> list[bytes]:
    """Return the keys of the marks that remove one row, and add the others to `ranges`."""
    keys = []
    for _, start, end in marks:
        if end == start + b"\0":
            keys.append(start)
        elif start < end:
            ranges.add(start, end)
    return keys
