"""The scan of a state file for damage, and the record that lets it go on after a restart."""

from __future__ import annotations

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
"""The version of the record."""

_SAVE_INTERVAL_S: Final = 10.0
_HEADER_BYTES: Final = 5


class _Record(NamedTuple):
    """The last round `ended_at` this time. The present one has read the rows up to the `number`,
    of those `until` another. `checked` has the fields of a `Checked`, whose sums hold only for the
    checkpoint with the `label`."""

    ended_at: float | None = None
    number: int = 0
    until: int | None = None
    checked: tuple[Any, ...] | None = None
    label: tuple[bytes, ...] = ()


class DamageScan:
    """Reads the rows of `tables` in their `file`: first by their numbers, and then by their keys.
    It runs in the thread that writes the checkpoints. Its methods raise `StorageError`."""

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
        """When the last round ended, in seconds since 1970."""
        return self._record.ended_at

    def step(self) -> bool:
        """Read the next rows. Returns whether the round goes on; if not, the next call begins
        another."""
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
        """Restart the current table if the scan stopped at a key that was removed since. The
        record would otherwise keep that key."""
        checked = self._tables.checked
        if checked is not None and not self._file.get([checked.end.removesuffix(b"\0")]):
            self._by_keys = self._tables.damage(Checked(checked.number))
        self.save()

    def save(self) -> None:
        """Write the record, as is needed after each checkpoint. Its loss only repeats some work."""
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
