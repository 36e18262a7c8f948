"""Protect an SQLite database's write-ahead log (WAL), the `-wal` file."""

import errno
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from paxos_ray.system.files import sync_to_disk
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError

SPARE = "-spare"
"""The suffix of the spare hard link to a write-ahead log."""

FRAME_HEADER_BYTES = 24
"""The size of the header before each page in a log."""

_READ_BYTES = 1 << 20
_HEADER_BYTES = 32
_MAX_PAGE_BYTES = 1 << 16
_NOT_WRITABLE = errno.ENOENT, errno.EACCES, errno.EROFS, errno.ENOSPC, errno.EDQUOT


class WalGuard:
    """Restores the write-ahead log of an open `database` if it is deleted.

    SQLite would otherwise keep writing to an unlinked file. The guard restores the log from a spare
    hard link.
    """

    def __init__(self, database: Path) -> None:
        self._database = database
        self._wal = f"{database}-wal"
        self._spare = f"{database}{SPARE}"
        self._inode: int | None = None

    @property
    def is_active(self) -> bool:
        """Whether `begin` found a log."""
        return self._inode is not None

    def begin(self) -> None:
        """Guard the log, if there is one. A connection must keep it open until `end`."""
        self.end()
        with suppress(OSError):  # without hard links, `check` still notices the loss
            self._inode = os.stat(self._wal).st_ino
            os.link(self._wal, self._spare)

    def end(self) -> None:
        """Delete the spare link, even if an earlier process created it."""
        self._inode = None
        with suppress(OSError):
            os.unlink(self._spare)

    def check(self) -> None:
        """Restore the log if it is missing, or raise `StorageError` if that fails."""
        if self._inode is None or self._is_at(self._wal) or not self._database.exists():
            return
        if self._is_at(self._spare):
            with suppress(FileExistsError):
                os.link(self._spare, self._wal)
                log.warning("%s was deleted while it was in use and has been restored", self._wal)
            sync_to_disk(self._database.parent)
        if not self._is_at(self._wal):
            why = f"{self._database.name}-wal was deleted or replaced while it was in use"
            raise StorageError(self._database, why)

    def _is_at(self, path: str) -> bool:
        try:
            return os.stat(path).st_ino == self._inode
        except FileNotFoundError:
            return False


def rewrite_wal(database: Path) -> None:
    """Make everything that an earlier process left in the log durable.

    The caller must hold SQLite's write lock. Raises `OSError`.

    After a failed fsync, Linux keeps the pages in its cache, but no later fsync writes them. A
    power failure would then leave a hole in the log, and SQLite ignores all commits after a hole.
    """
    path = Path(f"{database}-wal")
    try:
        with path.open("r+b", buffering=0) as file:
            offset = 0
            while content := os.pread(file.fileno(), _READ_BYTES, offset):
                offset += os.pwrite(file.fileno(), content, offset)
        if offset:
            sync_to_disk(path)
    except OSError as error:
        if error.errno not in _NOT_WRITABLE:  # a file on such a disk must stay readable
            raise


def pages_in(wal: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the database index and content of each page in a log, committed or not.

    Raises `OSError`.
    """
    return ((index, page) for index, page in frames_in(wal) if index >= 0)


def frames_in(wal: Path, first: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield the index (-1 if blank) and content of the pages in a log, from frame `first` on."""
    with wal.open("rb", _READ_BYTES) as file:  # SQLite holds no locks on this file
        page_bytes = min(int.from_bytes(file.read(_HEADER_BYTES)[8:12]), _MAX_PAGE_BYTES)
        frame_bytes = FRAME_HEADER_BYTES + page_bytes
        file.seek(first * frame_bytes, os.SEEK_CUR)
        while page_bytes and len(frame := file.read(frame_bytes)) == frame_bytes:
            yield split_frame(frame)


def split_frame(frame: bytes) -> tuple[int, bytes]:
    """Return the database index and content of a frame's page."""
    return int.from_bytes(frame[:4]) - 1, frame[FRAME_HEADER_BYTES:]
