"""Adds checksums to the pages of an SQLite file.

The `cksumvfs` extension maintains checksums in any file whose header reserves 8 bytes per page. It
computes a checksum when it writes a page to the main file, so pages in the write-ahead log have
none.
"""

import os
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import apsw

from paxos_ray.storage.database import connect, value_of
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.wal import SPARE, pages_in
from paxos_ray.system.files import sync_to_disk
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError

MAX_CONVERTED_BYTES: Final = 32 << 20
"""Converting a larger file would delay the citizen's startup too long."""

WRONG_PAGE: Final = "a page is damaged: its checksum is wrong"
WRONG_HEADER: Final = "its header is damaged"

RESERVE_OFFSET: Final = 20
"""Where the SQLite file header states how many bytes of each page are reserved."""

_SUM_BYTES: Final = 8
_NO_ROOM: Final = "there is not enough disk space for the conversion"


def reserve_sums(db: apsw.Connection) -> None:
    """Enable checksums for an empty file. Call this before the first write."""
    db.reserve_bytes("main", _SUM_BYTES)


def verifies_sums(db: apsw.Connection) -> bool:
    """Return whether checksum verification is on for a file that should have it.

    A single flipped bit in the header turns it off.
    """
    query = "PRAGMA checksum_verification"
    if not int(value_of(db, query)):  # an interrupted conversion leaves its header in the WAL
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    return bool(int(value_of(db, query)))


def add_sums(db: apsw.Connection, path: Path, version: int, check: Callable[[], None]) -> bool:
    """Rewrite a file with checksums and a new format `version` in one transaction.

    Returns whether the file was converted. It is skipped if it is large, if disk space is short, or
    if `check` raises `StorageError`, in which case new checksums would hide the damage.
    """
    try:
        size = value_of(db, "PRAGMA page_count") * value_of(db, "PRAGMA page_size")
        if size > MAX_CONVERTED_BYTES:
            raise StorageError(path, "it is too large to convert during startup")
        if usable_bytes(path) < 2 * size:
            raise StorageError(path, _NO_ROOM)
        check()
        _rewrite(db, path, version)
    except StorageError as error:
        advice = "Run `paxos-ray renew` to give the citizens new files"
        log.warning("cannot add page checksums to %s: %s. %s", path, error.why, advice)
        return False
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    return True


def _rewrite(db: apsw.Connection, path: Path, version: int) -> None:
    # A `VACUUM` of the file itself could not change the version in the same transaction.
    with closing(connect()) as copy:
        copy.execute(f"PRAGMA page_size = {value_of(db, 'PRAGMA page_size')}")
        _copy_pages(db, copy)
        reserve_sums(copy)
        copy.execute(f"PRAGMA temp_store = MEMORY; VACUUM; PRAGMA user_version = {version}")
        try:
            _copy_pages(copy, db)
        except apsw.Error as error:
            code = getattr(error, "extendedresult", None)
            # The disk is full or over quota.
            if code in (apsw.SQLITE_FULL, apsw.SQLITE_IOERR_WRITE):
                raise StorageError(path, _NO_ROOM) from None
            raise


def _copy_pages(source: apsw.Connection, target: apsw.Connection) -> None:
    with target.backup("main", source, "main") as backup:
        backup.step()


def undo_foreign_move(path: Path) -> None:
    """Repair a file that SQLite opened without the extension after a crash.

    Even an earlier release that rejects the file checkpoints the write-ahead log into it, without
    checksums. The log survives under its second hard link, so it is put back to be checkpointed
    again. Raises `OSError`.
    """
    wal = Path(f"{path}-wal")
    spare = Path(f"{path}{SPARE}")
    with suppress(FileNotFoundError, FileExistsError):  # another process got there first
        if spare.exists() and not wal.exists() and _has_unsummed_page_of(spare, path):
            os.link(spare, wal)
            sync_to_disk(path.parent)


def _has_unsummed_page_of(wal: Path, path: Path) -> bool:
    """Return whether a page from the WAL appears in the file without a checksum.

    Such a page proves that the WAL belongs to this file, not to an earlier file that it replaced.
    """
    with path.open("rb") as file, closing(connect()) as db:
        if os.pread(file.fileno(), 1, RESERVE_OFFSET) != bytes([_SUM_BYTES]):
            return False
        return any(
            os.pread(file.fileno(), len(page), index * len(page)) == page
            and not value_of(db, "SELECT verify_checksum(?)", (page,))
            for index, page in pages_in(wal)
        )
