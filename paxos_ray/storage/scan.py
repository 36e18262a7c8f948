"""Scan a state file for damage, saving progress to resume after a restart."""

import time
from contextlib import suppress
from dataclasses import astuple
from pathlib import Path
from typing import Any, Final, NamedTuple
from zlib import crc32

from paxos_ray.machines.stored.file_rows import Checked
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.machines.values.plain_pickle import dumps, loads
from paxos_ray.storage.file import Damaged
from paxos_ray.storage.pairing import WRONG_TOTALS
from paxos_ray.storage.state_file import SCAN, SqliteStateFile

FORMAT: Final = 1
"""The format version of the progress record."""

_SAVE_INTERVAL_S: Final = 10.0
_HEADER_BYTES: Final = 5


class _Record(NamedTuple):
    """A scan's saved progress.

    Attributes:
        ended_at: When the last round finished.
        number: The last row number read in the current round.
        until: The row number at which the current round stops.
        checked: The fields of a `Checked`.
        label: Identifies the only checkpoint for which the sums in `checked` are valid.
    """

    ended_at: float | None = None
    number: int = 0
    until: int | None = None
    checked: tuple[Any, ...] | None = None
    label: tuple[bytes, ...] = ()


class DamageScan:
    """Reads the tables' rows from the state file, first by number and then by key.

    Runs in the thread that writes checkpoints. Methods can raise `StorageError`.
    """

    def __init__(self, file: SqliteStateFile, tables: StoredTables) -> None:
        self._file = file
        self._tables = tables
        self._path = Path(f"{file.path}{SCAN}")
        self._saved_at = time.monotonic()
        self._record = self._load()
        start = None if self._record.checked is None else Checked(*self._record.checked)
        if start is not None and self._record.label != tuple(tables.head()):
            start = Checked(start.number)
        self._by_keys = tables.damage(start)

    @property
    def ended_at(self) -> float | None:
        """When the last round finished, as a Unix timestamp."""
        return self._record.ended_at

    def step(self) -> bool:
        """Read the next rows and return whether the round continues.

        Once a round finishes, the next call starts a new one.
        """
        if time.monotonic() - self._saved_at >= _SAVE_INTERVAL_S:
            self.save()
        record = self._record
        until = self._file.numbers().last if record.until is None else record.until
        if record.number < until:
            _, number = self._file.checked_rows_after(record.number)
            self._record = record._replace(number=number or until, until=until)
            return True
        try:
            next(self._by_keys)
        except StopIteration as done:
            if done.value:
                raise Damaged(self._file.path, WRONG_TOTALS) from None
            self._record = _Record(ended_at=time.time())
            self._by_keys = self._tables.damage()
            self.save()
            return False
        return True

    def forget_removed_key(self) -> None:
        """Restart the current table if the scan stopped at a key that was since removed.

        The progress record would otherwise retain that key.
        """
        checked = self._tables.checked
        if checked is not None and not self._file.get([checked.end.removesuffix(b"\0")]):
            self._by_keys = self._tables.damage(Checked(checked.number))
        self.save()

    def save(self) -> None:
        """Write the progress record. Call this after each checkpoint.

        Losing the record only causes some work to be repeated.
        """
        self._saved_at = time.monotonic()
        if self._record == _Record() or not self._file.path.exists():
            return
        checked = None if self._tables.checked is None else astuple(self._tables.checked)
        record = self._record._replace(checked=checked, label=tuple(self._tables.head()))
        content = dumps(tuple(record))
        with suppress(OSError):
            self._path.touch(0o600)
            self._path.write_bytes(_header(content) + content)

    def _load(self) -> _Record:
        with suppress(OSError):
            stored = self._path.read_bytes()
            content = stored[_HEADER_BYTES:]
            if content and stored.startswith(_header(content)):
                return _Record(*loads(content))
        return _Record()


def _header(content: bytes) -> bytes:
    return bytes([FORMAT]) + crc32(content).to_bytes(4)
