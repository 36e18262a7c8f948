"""A record of the entries that a citizen applied and the calls in them that failed.

The file is stored next to the citizen's file. A record is appended before the entry's replies are
sent but is never fsynced, so the last records may be missing after a power failure. The file allows
the log to be replayed with the same outcomes (`machines.classes.recorded_failures`), and reveals
when the tail of the citizen's log has been lost.
"""

import contextlib
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailedCalls, FailuresByEntry
from paxos_ray.machines.values.plain_pickle import dumps, loads
from paxos_ray.storage.disk_waits import on_disk
from paxos_ray.wire.errors import StorageError

FORMAT = 1
"""The format version, which is stored in each record."""

_HEAD = struct.Struct(">B?QQQI")  # format, synced, position, stamp, size of the failures
_CHECKSUM = struct.Struct(">I")
_OPEN_FLAGS = os.O_RDWR | os.O_CREAT | os.O_APPEND


class _Row(NamedTuple):
    synced: bool
    position: Position
    stamp: int
    failed: bytes
    end: int  # the file offset of the next record


def record_path(citizen_file: Path) -> Path:
    """Return the path of the applied record that belongs to a citizen's file."""
    return citizen_file.with_name(f"{citizen_file.name}-applied")


def describe_lost_end(citizen_file: Path, reach: Position) -> str | None:
    """Describe the entries lost from a citizen's file whose log ends at `reach`.

    Returns None if no loss is known. Unsynced entries do not count, since a power failure is
    allowed to lose them.
    """
    path = record_path(citizen_file)
    last = max((row.position for row in _rows(_read(path)) if row.synced), default=NOTHING)
    if last <= reach:
        return None
    return (
        f"its log ends at {reach}, but the citizen had applied {last}: the file is an earlier copy,"
        f" or {citizen_file.name}-wal is missing or damaged. Put the right files back, or delete "
        f"{path.name} to give up those entries"
    )


class AppliedRecord:
    """One citizen's record of applied entries.

    `synced` indicates whether the citizen's file is fsynced. Callers must hold the citizen's lock.
    If the record cannot be written, the only effect is that the entries' outcomes are unknown.
    """

    def __init__(self, citizen_file: Path, synced: bool) -> None:
        """Open or create the record. Raises `StorageError`."""
        self._path, self._synced = record_path(citizen_file), synced
        rows = list(_rows(_read(self._path)))
        self._size = rows[-1].end if rows else 0
        try:
            self._file = os.open(self._path, _OPEN_FLAGS, 0o600)
            os.ftruncate(self._file, self._size)  # a crash may have torn the last record
        except OSError as error:
            raise StorageError(self._path, error.strerror or str(error)) from None
        self.last = rows[-2].end if len(rows) > 1 else 0
        """The offset of the last record."""

    def outcomes(self) -> FailuresByEntry:
        """Return the failed calls for each recorded entry."""
        return {
            (row.position, row.stamp): loads(row.failed) if row.failed else {}
            for row in _rows(_read(self._path))
        }

    def append(self, entry: Entry, failed: FailedCalls) -> None:
        """Record an entry that was just applied."""
        packed = dumps(failed) if failed else b""
        record = _HEAD.pack(FORMAT, self._synced, *entry.position, entry.stamp, len(packed))
        record += packed
        try:
            written = on_disk(os.write, self._file, record + _CHECKSUM.pack(crc32(record)))
        except OSError:
            return
        self.last, self._size = self._size, self._size + written

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def drop_before(self, offset: int) -> None:
        """Drop the records before `offset`, the value of `last` at a checkpoint's start."""
        draft = self._path.with_name(f"{self._path.name}.part")
        with contextlib.suppress(OSError):
            draft.touch(0o600)
            draft.write_bytes(os.pread(self._file, self._size - offset, offset))
            file = os.open(draft, _OPEN_FLAGS)
            try:
                draft.replace(self._path)
                file, self._file = self._file, file
                self.last, self._size = self.last - offset, self._size - offset
            finally:
                os.close(file)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""


def _rows(content: bytes) -> Iterator[_Row]:
    """Yield records until one is incomplete or damaged."""
    offset = 0
    while offset + _HEAD.size <= len(content):
        version, synced, government, number, stamp, size = _HEAD.unpack_from(content, offset)
        end = offset + _HEAD.size + size
        if version != FORMAT or content[end : end + _CHECKSUM.size] != _CHECKSUM.pack(
            crc32(content[offset:end])
        ):
            return
        offset = end + _CHECKSUM.size
        yield _Row(synced, Position(government, number), stamp, content[end - size : end], offset)
