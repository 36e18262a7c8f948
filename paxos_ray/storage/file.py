"""The file of a citizen: an SQLite database, which one process at a time has open.

`CitizenFile` may be used by several threads, one at a time.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator, Sequence
from itertools import accumulate
from pathlib import Path
from typing import Any, NamedTuple
from zlib import crc32

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry, governments_in
from paxos_ray.core.messages import Register
from paxos_ray.core.position import NO_BALLOT, Ballot, Position
from paxos_ray.storage.applied import describe_lost_end
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.large_values import delete_values
from paxos_ray.storage.locations import make_directory
from paxos_ray.storage.log_edits import LogEdits
from paxos_ray.storage.rows import entry_of
from paxos_ray.system import sync_to_disk
from paxos_ray.wire.codec import VERSION, seal, unseal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.settings import Settings, TargetSize

SUFFIX = ".citizen"
"""The suffix of a file's name."""

USED = "another process uses it"
"""The reason why the file of a running citizen cannot be opened. Other releases compare this
text."""

FORMAT = 2
"""The version of the tables, see `PRAGMA user_version`."""

_APPLICATION_ID = 0x70786F73
"""Marks the files of this format, see `PRAGMA application_id`."""

_SCHEMA = """
CREATE TABLE citizen (
    id TEXT NOT NULL, republic TEXT NOT NULL, cookie TEXT NOT NULL, island TEXT NOT NULL,
    proof BLOB NOT NULL, about BLOB NOT NULL, starts INTEGER NOT NULL
);
CREATE TABLE vote (
    start BLOB, committed INTEGER NOT NULL, promised_number INTEGER NOT NULL,
    promised_id TEXT NOT NULL, ballot_number INTEGER, ballot_id TEXT
);
CREATE TABLE entry (
    place INTEGER PRIMARY KEY, government INTEGER NOT NULL, number INTEGER NOT NULL,
    previous_government INTEGER NOT NULL, previous_number INTEGER NOT NULL,
    stamp INTEGER NOT NULL, body BLOB NOT NULL, sum INTEGER NOT NULL,
    committed INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE checkpoint (
    number INTEGER PRIMARY KEY, government INTEGER NOT NULL, entry INTEGER NOT NULL
);
CREATE TABLE piece (
    checkpoint INTEGER NOT NULL, number INTEGER NOT NULL, content BLOB NOT NULL,
    sum INTEGER NOT NULL,
    PRIMARY KEY (checkpoint, number)
);
INSERT INTO vote VALUES (NULL, 0, 0, '', NULL, NULL);
"""

_DELETE_BATCH_BYTES = 1 << 20
"""The most bytes of entries that one transaction deletes, unless it is a single entry."""

_FROM_FORMAT_1 = """
BEGIN;
ALTER TABLE entry ADD COLUMN committed INTEGER NOT NULL DEFAULT 0;
PRAGMA user_version = 2;
COMMIT;
"""


def file_name(id: str, cookie: str) -> str:
    """The name of the file of a citizen, given its id and its incarnation id."""
    return f"{id}-{cookie[:12]}{SUFFIX}"


def citizen_id_of(path: str) -> str:
    """The id of the citizen whose file this is."""
    return Path(path).name.rpartition("-")[0]


def size_on_disk(path: Path) -> int:
    """The size of a citizen's file in bytes, with its journal."""
    return sum(member.stat().st_size for member in path.parent.glob(f"{path.name}*"))


def delete_files(path: Path, values: bool = True) -> None:
    """Delete a citizen's file, those that belong to it, and with `values` its large values."""
    for member in (path, *path.parent.glob(f"{path.name}-*")):
        member.unlink(missing_ok=True)
    if values:
        delete_values(path)


class FileOwner(NamedTuple):
    """The citizen that a file belongs to.

    `proof` is a signature against which a secret can be checked, `about` has the island's settings
    and target size, and `starts` counts the restarts of the citizen's process."""

    id: str
    republic: str
    cookie: str
    island: str
    proof: bytes
    about: bytes
    starts: int = 0


def decode_options(about: bytes) -> tuple[Settings, TargetSize] | None:
    """The settings and the target size in `FileOwner.about`; None if they are damaged."""
    try:
        settings, target = unseal(about)
    except Exception:  # noqa: BLE001 - a damaged pickle can raise nearly anything
        return None
    return settings, target


class StoredLog(NamedTuple):
    """The votes and the log in a file; see `core.messages.Kept`. `reflected` is the position of the
    checkpoint; None if there is none."""

    start: Government | None
    entries: tuple[Entry, ...]
    register: Register | None
    promised: Ballot
    reflected: Position | None

    @property
    def government(self) -> Government | None:
        """The last committed government."""
        return [self.start, *governments_in(self.entries)][-1]

    @property
    def top(self) -> Position:
        """The end of the committed log."""
        return self.entries[-1].position if self.entries else NOTHING


class FileSummary(NamedTuple):
    """The ends of the log in a file, and its last governments; see `inventory.StoredCitizen`."""

    top: Position
    reach: Position
    checkpoint: Position | None
    governments: tuple[Government, ...]


class CitizenFile:
    """An open file. With `sync`, each change is on the disk when its method returns, otherwise it
    survives only the end of the process.

    Raises `StorageError` if the file is in use, damaged, from a newer release, or cannot be
    written."""

    def __init__(
        self, path: Path, owner: FileOwner | None = None, sync: bool = True, wait_s: float = 0.0
    ) -> None:
        """Open the file; with an `owner`, create it. If another process uses it, wait for `wait_s`
        seconds."""
        self.path = path
        self._name = bytes(path)
        self._edits = LogEdits()
        self._last_checkpoint = 0  # the number of the latest checkpoint, whole or not
        self._first_needed = (
            0  # the place of the first entry that is still needed, as far as is known
        )
        if owner is None and not path.is_file():
            raise StorageError(path, "there is no such file")
        with _as_storage_error(path):
            if owner is not None:
                make_directory(path.parent)
                os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600))
            self._db = sqlite3.connect(
                path, timeout=wait_s, isolation_level=None, check_same_thread=False
            )
            try:
                self._open(owner, sync)
            except BaseException:
                self._db.close()
                raise
            self._cursor = self._db.cursor()
            self._inode = os.stat(path).st_ino

    def _open(self, owner: FileOwner | None, sync: bool) -> None:
        # In this order: then the journal's index is in memory, and the file has one owner.
        self._db.execute("PRAGMA locking_mode = EXCLUSIVE")
        self._db.execute("PRAGMA journal_mode = WAL")
        # Commits wait while the journal is moved into the file: 1 MiB at a time, instead of 4.
        self._db.execute("PRAGMA wal_autocheckpoint = 250")
        self._db.execute("PRAGMA secure_delete = OFF")  # Debian's SQLite overwrites by default
        self._db.execute(f"PRAGMA synchronous = {'FULL' if sync else 'OFF'}")
        self._db.execute("PRAGMA fullfsync = ON")  # or macOS leaves commits in the drive's cache
        if owner is not None:
            self._create(owner)
        self._format = self._check()

    def _create(self, owner: FileOwner) -> None:
        self._db.execute(f"PRAGMA application_id = {_APPLICATION_ID}")
        self._db.execute(f"PRAGMA user_version = {FORMAT}")
        self._db.executescript(f"BEGIN; {_SCHEMA}")
        self._db.execute("INSERT INTO citizen VALUES (?, ?, ?, ?, ?, ?, ?)", owner)
        self._db.execute("COMMIT")
        sync_to_disk(self.path.parent)  # so that the file's name is on the disk, too

    def _check(self) -> int:
        (application,) = self._db.execute("PRAGMA application_id").fetchone()
        (version,) = self._db.execute("PRAGMA user_version").fetchone()
        if application != _APPLICATION_ID:
            raise StorageError(self.path, "this is not a citizen's file")
        if version > FORMAT:
            reason = f"it has format {version}, and this release reads formats up to {FORMAT}"
            raise StorageError(
                self.path, f"{reason}: install the release that wrote it, or a later one"
            )
        return int(version)

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    def delete(self) -> None:
        """Close the file, and delete it."""
        self.close()
        delete_files(self.path)

    # -- writing -----------------------------------------------------------------------------

    def write(self, changes: Sequence[DiskChange]) -> None:
        """Write one or more changes in one transaction."""
        with _as_storage_error(self.path):
            if os.stat(self._name).st_ino != self._inode:
                raise StorageError(self.path, "it was replaced while it was in use")
            if self._format == 1:  # only now: a file that is just read stays as it is
                self._db.executescript(_FROM_FORMAT_1)
                self._format = 2
            for statement, values in self._edits.transaction(changes):
                self._cursor.execute(statement, values)

    def store_options(self, settings: Settings, target: TargetSize) -> None:
        """Store these in `FileOwner.about`, unless the file has newer ones. A recovery from the
        files uses them."""
        stored = decode_options(self.owner().about)
        if stored is None or (stored[0].launch, stored[1]) < (settings.launch, target):
            about = seal((settings, target), version=VERSION)
            with _as_storage_error(self.path):
                self._db.execute("UPDATE citizen SET about = ?", (about,))

    def truncate_wal(self) -> None:
        """Move all changes from SQLite's journal into the file itself."""
        with _as_storage_error(self.path):
            self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")

    # -- checkpoints -------------------------------------------------------------------------

    def begin_checkpoint(self) -> int:
        """The number for a new checkpoint. It takes effect with `adopt`."""
        with _as_storage_error(self.path):
            (last,) = self._db.execute("SELECT max(checkpoint) FROM piece").fetchone()
        self._last_checkpoint = max(self._last_checkpoint, last or 0) + 1
        return self._last_checkpoint

    def add_piece(self, checkpoint: int, number: int, content: bytes | memoryview) -> None:
        """Write a piece of a checkpoint. Pieces are numbered from 0."""
        with _as_storage_error(self.path):
            row = checkpoint, number, content, crc32(content)
            self._db.execute("INSERT INTO piece VALUES (?, ?, ?, ?)", row)

    def adopt(self, checkpoint: int, reflected: Position, minimum: Position) -> bool:
        """Replace the current checkpoint by this one, all of whose pieces are written. `reflected`
        is its position, and `minimum` the island's trim point. The entries before both become
        obsolete, and `drop_entries` deletes them.

        Returns False, and changes nothing, if the log has meanwhile restarted after `reflected`:
        it would not continue the checkpoint."""
        with _as_storage_error(self.path):
            first = self._db.execute(
                "SELECT previous_government, previous_number FROM entry ORDER BY place LIMIT 1"
            ).fetchone()
            if first is not None and reflected < first:
                return False
            # From the end: millions of entries may come before it.
            (dropped,) = self._db.execute(
                "SELECT place FROM entry WHERE (government, number) < (?, ?) "
                "ORDER BY place DESC LIMIT 1",
                min(reflected, minimum),
            ).fetchone() or (0,)
            self._first_needed = min(dropped + 1, self._edits.committed)
            self._db.execute("BEGIN")
            self._db.execute("DELETE FROM checkpoint")
            self._db.execute("INSERT INTO checkpoint VALUES (?, ?, ?)", (checkpoint, *reflected))
            self._db.execute("COMMIT")
            return True

    def drop_entries(self) -> bool:
        """Delete a batch of the entries that `adopt` has made obsolete. Deleting all at once would
        delay writes. Returns whether there were any."""
        with _as_storage_error(self.path):
            rows = self._db.execute(
                "SELECT place, length(body) FROM entry WHERE place < ? ORDER BY place LIMIT 1000",
                (self._first_needed,),
            ).fetchall()
            if not rows:
                return False
            sizes = accumulate(size for _, size in rows)
            first = 1 + max(
                place
                for (place, _), size in zip(rows, sizes, strict=True)
                if size <= _DELETE_BATCH_BYTES or place == rows[0][0]
            )
            start = self._db.execute(
                "SELECT body FROM entry WHERE place <= ? AND number = 0 "
                "ORDER BY place DESC LIMIT 1",
                (first,),
            ).fetchone()
            self._db.execute("BEGIN")
            if start is not None:
                self._db.execute("UPDATE vote SET start = ?", start)
            self._db.execute("DELETE FROM entry WHERE place < ?", (first,))
            self._db.execute("COMMIT")
            return True

    def drop_piece(self, before: int) -> bool:
        """Delete one piece of an obsolete checkpoint. Deleting all at once would delay writes.
        Returns whether there was one. Checkpoints from the number `before` on are still being
        written, and are kept."""
        with _as_storage_error(self.path):
            deleted = self._db.execute(
                "DELETE FROM piece WHERE rowid = (SELECT rowid FROM piece "
                "WHERE checkpoint NOT IN (SELECT number FROM checkpoint) AND checkpoint < ? "
                "LIMIT 1)",
                (before,),
            )
            return deleted.rowcount > 0

    # -- reading -----------------------------------------------------------------------------

    def owner(self) -> FileOwner:
        """The citizen that this file belongs to."""
        with _as_storage_error(self.path):
            return FileOwner(*self._db.execute("SELECT * FROM citizen").fetchone())

    def unused_bytes(self) -> int:
        """How much can be written before the file has to grow."""
        with _as_storage_error(self.path):
            (pages,) = self._db.execute("PRAGMA freelist_count").fetchone()
            (size,) = self._db.execute("PRAGMA page_size").fetchone()
        return int(pages * size)

    def start_again(self) -> FileOwner:
        """Count a start of the citizen's process. Returns the owner."""
        with _as_storage_error(self.path):
            self._db.execute("UPDATE citizen SET starts = starts + 1")
        return self.owner()

    def read(self) -> StoredLog:
        """The votes and the log. An existing file must be read before changes are written."""
        with _as_storage_error(self.path):
            rows = self._db.execute("SELECT * FROM entry ORDER BY place").fetchall()
            reflected = self._db.execute("SELECT government, entry FROM checkpoint").fetchone()
            start, last, number, id, *ballot = self._vote()
            committed = tuple(self._entry(row) for row in rows if row[0] <= last)
            accepted = tuple(self._entry(row) for row in rows if row[0] > last)
            self._edits = LogEdits(last, accepted)
            return StoredLog(
                None if start is None else unseal(start),
                committed,
                Register(Ballot(*ballot), accepted) if accepted else None,
                Ballot(number, id) if id else NO_BALLOT,
                None if reflected is None else Position(*reflected),
            )

    def _vote(self) -> tuple[Any, ...]:
        """The row of the table `vote`, with the place up to which the log is really committed."""
        start, committed, *ballots = self._db.execute("SELECT * FROM vote").fetchone()
        if self._format > 1:
            last = self._db.execute("SELECT committed FROM entry ORDER BY place DESC LIMIT 1")
            committed = max([committed, *(place for (place,) in last)])
        return start, committed, *ballots

    def head(self) -> FileSummary:
        """The ends of the log, and the last governments. Raises `StorageError` also if the log has
        lost its end."""
        with _as_storage_error(self.path):
            start, committed, *_ = self._vote()
            ends = "SELECT government, number FROM entry WHERE place <= ? ORDER BY place DESC"
            top = self._db.execute(f"{ends} LIMIT 1", (committed,)).fetchone() or NOTHING
            reach = self._db.execute(f"{ends} LIMIT 1", (1 << 62,)).fetchone() or NOTHING
            if lost := describe_lost_end(self.path, Position(*reach)):
                raise StorageError(self.path, lost)
            reflected = self._db.execute("SELECT government, entry FROM checkpoint").fetchone()
            rows = self._db.execute(
                "SELECT * FROM entry WHERE number = 0 ORDER BY place"
            ).fetchall()
            before = [self._entry(row).body for row in rows if row[0] <= committed]
            pending = [self._entry(row).body for row in rows if row[0] > committed]
            in_force = before[-1] if before else None if start is None else unseal(start)
            return FileSummary(
                Position(*top),
                Position(*reach),
                None if reflected is None else Position(*reflected),
                () if in_force is None else (in_force, *pending),
            )

    def pieces(self) -> Iterator[memoryview]:
        """The content of the current checkpoint."""
        with _as_storage_error(self.path):
            rows = self._db.execute(
                "SELECT rowid FROM piece WHERE checkpoint = (SELECT number FROM checkpoint) "
                "ORDER BY number"
            ).fetchall()
        for row in rows:
            with _as_storage_error(self.path):
                content, expected = self._db.execute(
                    "SELECT content, sum FROM piece WHERE rowid = ?", row
                ).fetchone()
                intact = crc32(content) == expected
            if not intact:
                raise StorageError(self.path, "the stored state is damaged")
            yield memoryview(content)

    def _entry(self, row: Sequence[Any]) -> Entry:
        entry = entry_of(row[1:8])
        if entry is None:
            raise StorageError(self.path, "the stored log is damaged")
        return entry

    def damage(self) -> str | None:
        """Read the whole file, and describe its damage; None if there is none."""
        try:
            with _as_storage_error(self.path):
                (verdict,) = self._db.execute("PRAGMA integrity_check(1)").fetchone()
            self.head()
            self.read()
            for _ in self.pieces():
                pass
        except StorageError as error:
            return error.why
        return None if verdict == "ok" else str(verdict)


class _as_storage_error:  # noqa: N801 - used like a function
    """Turns errors into `StorageError`, and not only those of the database and the system: damage
    that SQLite does not notice can cause nearly any error."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        if isinstance(error, StorageError):
            return
        if isinstance(error, sqlite3.Error):
            used = getattr(error, "sqlite_errorname", "") == "SQLITE_BUSY"
            raise StorageError(self._path, USED if used else str(error))
        if isinstance(error, OSError):
            raise StorageError(self._path, error.strerror or str(error)) from None
        if isinstance(error, Exception) and not isinstance(error, MemoryError):
            reason = f"it cannot be read ({type(error).__name__}: {error})"
            raise StorageError(self._path, reason) from error
