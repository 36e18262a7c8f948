"""Detects a page of a state file whose last write the disk has lost.

Such a page is intact but stale, so the checksum inside it is valid. A second checksum of each page
is therefore kept outside the page, in memory and in the `-sums` file. Reading pages back after a
write would not be enough, because the operating system or the drive can answer from a cache.

A read that callers depend on uses `CheckingVfs`, which compares each page as SQLite reads it. A
transaction does not, because it would wait for the GIL several times per page. Instead, it compares
the pages that it replaces before it commits, so that it never gives stale content a new checksum.
"""

import os
import threading
from array import array
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Final
from zlib import crc32

import apsw

from paxos_ray.storage.database import SUMMING_VFS, rows_of, value_of
from paxos_ray.storage.file import Damaged
from paxos_ray.storage.page_source import PAGE_BYTES
from paxos_ray.storage.page_sums import RESERVE_OFFSET
from paxos_ray.storage.wal import FRAME_HEADER_BYTES, frames_in, split_frame
from paxos_ray.system import PROC
from paxos_ray.system.files import opened, sync_to_disk

FORMAT: Final = 1
"""The format version of the `-sums` file."""

SUMS: Final = "-sums"
"""The suffix of the file that stores the checksums."""

STALE_PAGE: Final = "a page is out of date: the disk has lost a write"

_UNKNOWN: Final = 0  # the checksum of a page that an earlier release wrote
_HEADER_BYTES: Final = 5
_READ_BYTES: Final = 256 * PAGE_BYTES

type _Frame = tuple[int, int]  # the index and checksum of a page in the write-ahead log

_numbers: Final = count()


class StalePage(Damaged):
    """A page differs from the one that was last committed."""


class ExpectedPages:
    """The checksum of each page as of a database's last commit.

    `descriptor` is the database's open file. Only one thread at a time may change the checksums.
    """

    def __init__(self, database: Path, descriptor: int, sync: bool) -> None:
        self.path = Path(f"{database}{SUMS}")
        self.are_outdated = False
        """Whether the stored checksums were ignored, because they do not describe this file.

        Either a write was lost, or an earlier release has changed the file since.
        """
        self.commit_lock = threading.Lock()
        """Held during a commit, when the checksums can differ from the pages that a read sees."""
        self._database = database
        self.vfs_path = database.resolve()
        """The database's path in a form that APSW's VFS classes accept."""
        self._wal = Path(f"{self.vfs_path}-wal")
        self._folder: int | None = None
        if not _is_utf8(self.vfs_path):  # only Linux allows such a path
            self._folder = os.open(self.vfs_path.parent, os.O_RDONLY)
            self.vfs_path = PROC / f"self/fd/{self._folder}" / self.vfs_path.name
        self._descriptor = descriptor
        self._sync = sync
        self._sums = array("I")
        self._in_wal: set[int] = set()  # pages whose last commit is not in the main file yet
        self._summed_bytes = PAGE_BYTES

    def close(self) -> None:
        """Release `vfs_path`. No connection may be using it."""
        if self._folder is not None:
            os.close(self._folder)
            self._folder = None

    def load(self, db: apsw.Connection) -> None:
        """Read the stored checksums, and update them from the write-ahead log's commits."""
        self.forget()
        frames = self._frames()[: max(0, _committed_frames(db))]
        with suppress(FileNotFoundError):
            stored = self.path.read_bytes()
            content = stored[_HEADER_BYTES:]
            if content and stored.startswith(_header(content)):
                self._sums.frombytes(content)
            if not self._sums or not self._describe_own_commit(db, frames):
                self.forget()
                self.are_outdated = True
        has_stored_sums = bool(self._sums)
        self._add(db, frames)
        if has_stored_sums and frames:
            self.save()

    def _describe_own_commit(self, db: apsw.Connection, frames: list[_Frame]) -> bool:
        """Return whether the checksums are of a commit in the main file or among `frames`.

        The first page only counts the commits, and an old copy that an earlier release continued
        can reach the same count. The head and the numbers have random values.
        """
        identifying = rows_of(db, "SELECT pageno - 1 FROM dbstat WHERE name IN ('head', 'numbers')")
        return all(
            self.matches(page, os.pread(self._descriptor, PAGE_BYTES, page * PAGE_BYTES))
            or (page, self._sums[page]) in frames
            for (page,) in ((0,), *identifying)
            if not page or self.is_known(page)
        )

    def forget(self) -> None:
        """Expect nothing of the pages until they are next written."""
        self._sums = array("I")
        self._in_wal.clear()
        # SQLite fills in the reserved bytes only when a page leaves the write-ahead log.
        reserved = os.pread(self._descriptor, 1, RESERVE_OFFSET)
        self._summed_bytes = PAGE_BYTES - int.from_bytes(reserved)

    def read_all(self, on_step: Callable[[], object] = bool) -> None:
        """Expect the main file's current pages. The write-ahead log must be empty."""
        self.forget()
        while content := os.pread(self._descriptor, _READ_BYTES, len(self._sums) * PAGE_BYTES):
            starts = range(0, len(content), PAGE_BYTES)
            self._sums.extend(self._checksum(content[at : at + PAGE_BYTES]) for at in starts)
            on_step()

    def save(self) -> None:
        """Store the checksums. If this fails, the next `load` finds them outdated."""
        content = self._sums.tobytes()
        with suppress(OSError):
            is_new = not self.path.exists()
            with opened(self.path, os.O_WRONLY | os.O_CREAT) as descriptor:
                size = os.pwrite(descriptor, _header(content) + content, 0)
                os.ftruncate(descriptor, size)
            if self._sync:
                sync_to_disk(self.path)
                if is_new:
                    sync_to_disk(self.path.parent)

    def commit(self, db: apsw.Connection) -> None:
        """Commit the open transaction, or raise `StalePage` if it would replace a stale page."""
        if not uses_wal(db):  # `read_all` follows
            db.execute("COMMIT")
            return
        # Until the commit's fsync, the operating system still has the frames as they were written.
        db.cache_flush()
        frames = self._frames()
        self._check({0, *(page for page, _ in frames)})
        with self.commit_lock:
            db.execute("COMMIT")  # adds a frame for the first page
            count = _committed_frames(db)
            del frames[max(0, count - 1) :]
            frames += self._frames(len(frames))
            self._add(db, frames[:count])
        self.save()

    @contextmanager
    def rewriting(self, db: apsw.Connection) -> Iterator[None]:
        """Check all pages, and then record those that the block rewrites and commits."""
        self._check(range(len(self._sums)))
        with self.commit_lock:
            yield
            self._add(db, self._frames()[: _committed_frames(db)])
        self.save()

    def note_empty_wal(self) -> None:
        """Note that all commits have been moved into the main file."""
        self._in_wal.clear()

    def is_known(self, page: int) -> bool:
        """Return whether the page with this index has a checksum."""
        return any(self._sums[page : page + 1])

    def matches(self, page: int, content: bytes) -> bool:
        """Return whether `content` is the last commit of the page with this index."""
        return self._checksum(content) in self._sums[page : page + 1]

    def stale_page(self) -> StalePage:
        """Return the error for a page that does not match."""
        return StalePage(self._database, STALE_PAGE)

    def _check(self, pages: Iterable[int]) -> None:
        # Unlike `os.pread`, this keeps the GIL. SQLite has just read the pages, so they are cached.
        flags = [apsw.SQLITE_OPEN_MAIN_DB | apsw.SQLITE_OPEN_READONLY, 0]
        file = apsw.VFSFile("unix", str(self.vfs_path), flags)
        try:
            for page in pages:
                if page < 0:  # a frame without its header
                    raise self.stale_page()
                if page in self._in_wal or not self.is_known(page):
                    continue
                if not self.matches(page, file.xRead(PAGE_BYTES, page * PAGE_BYTES)):
                    raise self.stale_page()
        finally:
            file.xClose()

    def _add(self, db: apsw.Connection, frames: list[_Frame]) -> None:
        count = value_of(db, "PRAGMA page_count")
        del self._sums[count:]
        self._sums.extend(array("I", [_UNKNOWN]) * (count - len(self._sums)))
        for page, checksum in frames:
            if 0 <= page < count:
                self._sums[page] = checksum
                self._in_wal.add(page)

    def _frames(self, first: int = 0) -> list[_Frame]:
        with suppress(FileNotFoundError):
            return [
                (page, self._checksum(content)) for page, content in frames_in(self._wal, first)
            ]
        return []

    def _checksum(self, content: bytes) -> int:
        return crc32(content[: self._summed_bytes])


def uses_wal(db: apsw.Connection) -> bool:
    """Return whether a database's commits go to a write-ahead log."""
    return bool(value_of(db, "PRAGMA journal_mode") == "wal")


def _committed_frames(db: apsw.Connection) -> int:
    """Return how many frames of the write-ahead log are committed, or -1 if it is not in use."""
    ((_, frames, _),) = rows_of(db, "PRAGMA wal_checkpoint(NOOP)")
    return int(frames)


def _is_utf8(path: Path) -> bool:
    return bytes(path) == str(path).encode(errors="replace")


def _header(content: bytes) -> bytes:
    return bytes([FORMAT]) + crc32(content).to_bytes(4)


class CheckingVfs(apsw.VFS):
    """An SQLite file system (VFS) that compares each page it reads with `ExpectedPages`.

    Raises `StalePage` from the statements of connections that are opened with its `name`.

    It serves only the database at `expected.vfs_path`, and `descriptor` is its open file.
    """

    def __init__(self, expected: ExpectedPages, descriptor: int) -> None:
        self.name = f"paxos-ray-{next(_numbers)}"
        self.expected = expected
        self.descriptor = descriptor
        super().__init__(self.name, SUMMING_VFS)

    def xFullPathname(self, name: str) -> str:  # noqa: N802
        """Keep `ExpectedPages.vfs_path` as it is."""
        return name

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> apsw.VFSFile:  # noqa: N802
        """Open the database, its write-ahead log or a temporary file."""
        if flags[0] & apsw.SQLITE_OPEN_MAIN_DB:
            return _MainFile(self, name, flags)
        if flags[0] & apsw.SQLITE_OPEN_WAL:
            return _WalFile(self, name, flags)
        return apsw.VFSFile(SUMMING_VFS, name, flags)


class _CheckedFile(apsw.VFSFile):
    def __init__(
        self, vfs: CheckingVfs, name: str | apsw.URIFilename | None, flags: list[int]
    ) -> None:
        super().__init__(SUMMING_VFS, name, flags)
        self._expected = vfs.expected
        self._descriptor = vfs.descriptor


class _MainFile(_CheckedFile):
    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802
        page, start = divmod(offset, PAGE_BYTES)
        # SQLite reads the first page even if the write-ahead log has a later one. It has no rows.
        if not page or not self._expected.is_known(page):
            return super().xRead(amount, offset)
        with suppress(OSError):
            # Unlike the inherited method, this lets other threads run while the disk is busy.
            content = os.pread(self._descriptor, PAGE_BYTES, offset - start)
            if self._expected.matches(page, content):
                return content[start : start + amount]
        content = super().xRead(PAGE_BYTES, offset - start)  # raises for any other kind of damage
        if not self._expected.matches(page, content):
            raise self._expected.stale_page()
        return content[start : start + amount]


class _WalFile(_CheckedFile):
    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802
        if amount != PAGE_BYTES:  # recovery, which verifies the log's own checksums
            return super().xRead(amount, offset)
        frame = super().xRead(FRAME_HEADER_BYTES + amount, offset - FRAME_HEADER_BYTES)
        page, content = split_frame(frame)
        if page < 0 or not self._expected.matches(page, content):
            raise self._expected.stale_page()
        return content
