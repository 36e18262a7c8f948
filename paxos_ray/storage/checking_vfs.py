"""An SQLite file system (VFS) that compares each page it reads with `ExpectedPages`."""

import os
from contextlib import suppress
from itertools import count
from typing import Final

import apsw

from paxos_ray.storage.database import SUMMING_VFS
from paxos_ray.storage.expected_pages import ExpectedPages
from paxos_ray.storage.page_source import PAGE_BYTES
from paxos_ray.storage.wal import FRAME_HEADER_BYTES, split_frame

_numbers: Final = count()


class CheckingVfs(apsw.VFS):
    """Raises `StalePage` from the statements of connections that are opened with its `name`.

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
