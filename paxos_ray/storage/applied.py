"""The record of the entries that a citizen has applied, and of the calls that failed in them.

It is a file beside the citizen's own. A record is appended before the entry's replies are sent, and
is never synced: after a loss of power the last ones may be missing. The file makes it possible to
replay the log with the same outcomes (`machines.classes.recorded_failures`), and reveals if the
citizen's file has lost its end.
"""

from __future__ import annotations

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
"""The version of the format, which is part of each record."""

_HEAD = struct.Struct(">B?QQQI")  # format, synced, position, stamp, size of the failures
_CHECKSUM = struct.Struct(">I")
_OPEN_FLAGS = os.O_RDWR | os.O_CREAT | os.O_APPEND


class _Row(NamedTuple):
    synced: bool
    position: Position
    stamp: int
    failed: bytes
    end: int  # the offset in the file at which the next record begins


def record_path(citizen_file: Path) -> Path:
    """The path of the record, given that of the citizen's file."""
    return citizen_file.with_name(f"{citizen_file.name}-applied")


def describe_lost_end(citizen_file: Path, reach: Position) -> str | None:
    """Describe the entries that the citizen's file, whose log ends at `reach`, has lost; None if no
    loss is known. Entries that were not synced do not count: they may be lost with the power."""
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
    """The record of one citizen; `synced` says whether the citizen's file is synced. All methods
    need the citizen's lock. If the record cannot be written, the only effect is that the outcomes
    of entries are unknown."""

    def __init__(self, citizen_file: Path, synced: bool) -> None:
        """Raises `StorageError`."""
        self._path, self._synced = record_path(citizen_file), synced
        rows = list(_rows(_read(self._path)))
        self._size = rows[-1].end if rows else 0
        try:
            self._file = os.open(self._path, _OPEN_FLAGS, 0o600)
            os.ftruncate(self._file, self._size)  # a crash may have cut the last record
        except OSError as error:
            raise StorageError(self._path, error.strerror or str(error)) from None
        self.last = rows[-2].end if len(rows) > 1 else 0
        """The offset of the last record."""

    def outcomes(self) -> FailuresByEntry:
        """The failed calls of each recorded entry."""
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
        """Drop the records before `offset`, which was `last` when a checkpoint was begun."""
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
    """The records, up to the first incomplete or damaged one."""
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
