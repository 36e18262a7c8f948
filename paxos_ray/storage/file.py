"""A citizen's file: an SQLite database that only one process can open at a time.

Multiple threads may use a `CitizenFile`, but not concurrently.
"""

import fcntl
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from heapq import heappushpop
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any, NamedTuple, cast
from zlib import crc32

import apsw

from paxos_ray.core.government import Government
from paxos_ray.core.log import ENTRY_HEFT, NOTHING, Entry, governments_in
from paxos_ray.core.message_checks import is_ballot, is_position
from paxos_ray.core.messages import Register
from paxos_ray.core.position import NO_BALLOT, Ballot, Position
from paxos_ray.storage.applied import describe_lost_end
from paxos_ray.storage.database import close, connect, format_of, rows_of, vacuum, value_of
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.large_values import delete_values
from paxos_ray.storage.locations import make_directory
from paxos_ray.storage.page_sums import (
    WRONG_HEADER,
    WRONG_PAGE,
    add_sums,
    reserve_sums,
    undo_foreign_move,
    verifies_sums,
)
from paxos_ray.storage.rows import Row
from paxos_ray.storage.tables import (
    SCHEMA,
    WITH_CHECKSUMS,
    WITH_PAGE_SUMS,
    Checkpoint,
    LogEdits,
    Vote,
    entry_in,
    has_tables_of,
    with_checksum,
)
from paxos_ray.storage.wal import SPARE, WalGuard, rewrite_wal
from paxos_ray.system.files import sync_to_disk
from paxos_ray.wire.codec import VERSION, seal, unseal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.settings import Settings, TargetSize

SUFFIX = ".citizen"
"""The file name suffix."""

USED = "another process uses it"
"""Why a running citizen's file cannot be opened. Other releases match this string."""

FORMAT = len(SCHEMA)
"""The schema version. See `PRAGMA user_version`."""

_APPLICATION_ID = 0x70786F73
"""Identifies files in this format. See `PRAGMA application_id`."""

_PAGE_BYTES = 8_192
"""The page size.

This is a tradeoff: a large entry takes several system calls per page, while a small entry writes a
whole page.
"""

_DELETE_BATCH_BYTES = 1 << 20
"""The maximum bytes of entries deleted per transaction, except for a single entry."""

LABEL = -1
"""The number of the extra piece in a checkpoint that needs a state file.

See `pairing`.
"""

_LOCKED_BYTES = 512, 1 << 30
"""The length and offset of the byte range that SQLite locks."""

_OVERSIZED_ENTRIES = 3
"""How many oversized entries to allow for.

A leader's log, its queue and the batch between them can each exceed their limit by one entry.
"""


def file_name(id: str, cookie: str) -> str:
    """Return a citizen's file name, given its ID and incarnation ID."""
    return f"{id}-{cookie[:12]}{SUFFIX}"


def citizen_id_of(path: str) -> str:
    """Return the ID of the citizen that owns a file."""
    return Path(path).name.rpartition("-")[0]


def size_on_disk(path: Path) -> int:
    """Return the size of a citizen's file in bytes, including its write-ahead log."""
    size = 0
    for member in path.parent.glob(f"{path.name}*"):
        with suppress(FileNotFoundError):  # the WAL vanishes if another process closes the file
            size += 0 if member.name.endswith(SPARE) else member.stat().st_size
    return size


def delete_files(path: Path, values: bool = True) -> None:
    """Delete a citizen's file, its sidecar files and, optionally, its large values."""
    for member in (path, *path.parent.glob(f"{path.name}-*")):
        member.unlink(missing_ok=True)
    if values:
        delete_values(path)


class FileOwner(NamedTuple):
    """The citizen that a file belongs to.

    Attributes:
        proof: A signature that a secret can be checked against.
        about: The island's settings and target size.
        starts: How many times the citizen's process has restarted.
    """

    id: str
    republic: str
    cookie: str
    island: str
    proof: bytes
    about: bytes
    starts: int = 0


def decode_options(about: bytes) -> tuple[Settings, TargetSize] | None:
    """Decode `FileOwner.about` into settings and target size, or None if damaged."""
    try:
        settings, target = unseal(about)
    except Exception:  # noqa: BLE001 - a damaged pickle can raise nearly anything
        return None
    return settings, target


class StoredLog(NamedTuple):
    """The votes and log stored in a file. See `core.messages.Kept`.

    `reflected` is the checkpoint's position, or None if there is no checkpoint.
    """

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
    """A file's final log positions and governments. See `inventory.StoredCitizen`."""

    top: Position
    reach: Position
    checkpoint: Position | None
    governments: tuple[Government, ...]


class CitizenFile:
    """An open citizen file.

    With `sync`, each change is fsynced before its method returns. Otherwise, a change is only
    guaranteed to survive the process exiting.

    Raises `StorageError` if the file is in use, damaged, from a newer release, or not writable.
    """

    def __init__(
        self, path: Path, owner: FileOwner | None = None, sync: bool = True, wait_s: float = 0.0
    ) -> None:
        """Open the file, or create it if `owner` is given.

        Waits up to `wait_s` seconds if another process is using the file.
        """
        self.path = path
        self._name = bytes(path)
        self._wal = WalGuard(path)
        self._descriptor: int | None = None  # see `check_ownership`
        self._edits = LogEdits(Vote())
        self._last_checkpoint = 0  # the number of the latest checkpoint, complete or not
        self._first_needed = 0  # the place of the first entry known to be needed
        if owner is None and not path.is_file():
            raise StorageError(path, "there is no such file")
        with as_storage_error(path):
            if owner is not None:
                make_directory(path.parent)
                os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600))
            undo_foreign_move(path)
            self._db = connect(path, wait_s)
            try:
                self._open(owner, sync)
            except BaseException:
                self._db.close()
                raise
            self._cursor = self._db.cursor()
            self._inode = os.stat(path).st_ino

    def _open(self, owner: FileOwner | None, sync: bool) -> None:
        self._db.execute(f"PRAGMA page_size = {_PAGE_BYTES}")  # no effect on an existing file
        if owner is not None:
            reserve_sums(self._db)
        # This order keeps the WAL index in memory and gives the file a single owner.
        self._db.execute("PRAGMA locking_mode = EXCLUSIVE")
        self._db.execute("PRAGMA journal_mode = WAL").fetchall()
        # WAL checkpoints block commits, so run them every 1 MB instead of every 1,000 pages.
        page_bytes = value_of(self._db, "PRAGMA page_size")
        self._db.execute(f"PRAGMA wal_autocheckpoint = {1_024_000 // page_bytes}")
        self._db.execute(f"PRAGMA synchronous = {'FULL' if sync else 'OFF'}")
        self._db.execute("PRAGMA fullfsync = ON")  # otherwise, macOS only writes to drive cache
        if owner is not None:
            self._create(owner)
        elif sync:
            rewrite_wal(self.path)
        self._format = self._check()
        self._wal.begin()

    def _create(self, owner: FileOwner) -> None:
        self._db.execute(f"PRAGMA application_id = {_APPLICATION_ID}")
        self._db.execute(f"PRAGMA user_version = {FORMAT}")
        self._db.execute(f"BEGIN; {''.join(SCHEMA)}")
        self._format = FORMAT
        self._replace_row("citizen", owner)
        self._replace_row("vote", Vote())
        self._db.execute("COMMIT")
        sync_to_disk(self.path.parent)  # make the directory entry durable too

    def _check(self) -> int:
        version = format_of(self._db, self.path, _APPLICATION_ID, "file", FORMAT)
        if version >= WITH_PAGE_SUMS and not verifies_sums(self._db):
            raise StorageError(self.path, WRONG_HEADER)
        if not has_tables_of(self._db, version):
            raise StorageError(self.path, "the definitions of its tables are damaged")
        return version

    def _convert(self) -> None:
        """Migrate the file to the current tables. Merely reading a file never does this."""
        owner, vote, checkpoint = self.owner(), self._vote(), self._checkpoint()
        self._db.execute(f"BEGIN; {''.join(SCHEMA[self._format :])}")
        self._db.execute(f"PRAGMA user_version = {WITH_CHECKSUMS}")
        self._format = WITH_CHECKSUMS
        self._replace_row("citizen", owner)
        self._replace_row("vote", vote)
        if checkpoint is not None:
            self._replace_row("checkpoint", checkpoint)
        self._db.execute("COMMIT")

    @property
    def has_page_sums(self) -> bool:
        """Whether the file's pages have checksums."""
        return self._format >= WITH_PAGE_SUMS

    def add_page_sums(self) -> None:
        """Convert a file whose pages have no checksums, if `page_sums.add_sums` can."""
        if self._format >= WITH_PAGE_SUMS:
            return
        with as_storage_error(self.path):
            if self._format < WITH_CHECKSUMS:
                self._convert()
            if add_sums(self._db, self.path, WITH_PAGE_SUMS, self.check_structure):
                self._format = WITH_PAGE_SUMS

    def check_ownership(self) -> None:
        """Check that the file is still at its path, and reacquire SQLite's lock.

        A process loses the lock when other code in that process reads the file. Raises
        `StorageError`. Safe to call from any thread.
        """
        with as_storage_error(self.path):
            self._check_name()
            if self._descriptor is None:
                self._descriptor = os.open(self._name, os.O_RDWR)
            try:
                fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, *_LOCKED_BYTES)
            except BlockingIOError, PermissionError:
                raise StorageError(self.path, USED) from None

    def _check_name(self) -> None:
        if os.stat(self._name).st_ino != self._inode:
            raise StorageError(self.path, "it was replaced while it was in use")

    def close(self, is_orderly: bool = True) -> None:
        """Close the file. See `database.close`."""
        self._wal.end()
        try:
            close(self._db, is_orderly)
        finally:
            if self._descriptor is not None:
                os.close(self._descriptor)
                self._descriptor = None

    def delete(self) -> None:
        """Close and delete the file."""
        self.close()
        delete_files(self.path)

    # -- writing -----------------------------------------------------------------------------

    def write(self, changes: Sequence[DiskChange]) -> None:
        """Write one or more changes in one transaction."""
        with as_storage_error(self.path):
            self._check_name()
            if self._format < WITH_CHECKSUMS:
                self._convert()
            for statement, values in self._edits.transaction(changes):
                self._cursor.execute(statement, values)
            self._wal.check()

    def store_options(self, settings: Settings, target: TargetSize) -> None:
        """Store the settings and target in `FileOwner.about`, unless it has newer ones.

        They are used when recovering from the files. The `kept_level` is always stored.
        """
        owner = self.owner()
        stored = decode_options(owner.about)
        if stored is None or (stored[0].launch, stored[1]) < (settings.launch, target):
            self.replace_options(settings, target)
        elif stored[0].kept_level != settings.kept_level:
            self.replace_options(replace(stored[0], kept_level=settings.kept_level), stored[1])

    def replace_options(self, settings: Settings, target: TargetSize) -> None:
        """Store the settings and the target unconditionally."""
        about = seal((settings, target), version=VERSION)
        self._store_row("citizen", self.owner()._replace(about=about))

    def _store_row(self, table: str, fields: Sequence[Any]) -> None:
        with as_storage_error(self.path):
            self._db.execute("BEGIN")
            self._replace_row(table, fields)
            self._db.execute("COMMIT")
            self._wal.check()

    def rebuild(self, max_bytes: int) -> str | None:
        """See `vacuum`."""
        with as_storage_error(self.path):
            problem = vacuum(self._db, self.path, max_bytes)
            self._wal.check()
        return problem

    def truncate_wal(self) -> None:
        """Checkpoint all changes from SQLite's write-ahead log into the main file."""
        with as_storage_error(self.path):
            self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()

    # -- checkpoints -------------------------------------------------------------------------

    def begin_checkpoint(self) -> int:
        """Allocate a number for a new checkpoint, which takes effect on `adopt`."""
        with as_storage_error(self.path):
            last = value_of(self._db, "SELECT max(checkpoint) FROM piece")
        self._last_checkpoint = max(self._last_checkpoint, last or 0) + 1
        return self._last_checkpoint

    def add_piece(self, checkpoint: int, number: int, content: bytes | memoryview) -> None:
        """Write a piece of a checkpoint. Pieces are numbered from 0."""
        with as_storage_error(self.path):
            row = checkpoint, number, content, crc32(content)
            self._db.execute("INSERT INTO piece VALUES (?, ?, ?, ?)", row)
            self._wal.check()

    def adopt(self, checkpoint: int, reflected: Position, minimum: Position) -> bool:
        """Make a fully written checkpoint the current one.

        `reflected` is its position, and `minimum` is the island's trim point. Entries that precede
        both become obsolete, and `drop_entries` deletes them.

        Returns False without changing anything if the log has since restarted after `reflected`,
        because the log would not connect to the checkpoint.
        """
        with as_storage_error(self.path):
            first = self._db.execute(
                "SELECT previous_government, previous_number FROM entry ORDER BY place LIMIT 1"
            ).fetchone()
            if first is not None and reflected < first:
                return False
            self._need_entries_from(min(reflected, minimum))
            if self._format < WITH_CHECKSUMS:
                self._convert()
            row = Checkpoint(checkpoint, *reflected, self._count_pieces(checkpoint))
            self._store_row("checkpoint", row)
            return True

    def release_entries(self, minimum: Position) -> None:
        """Mark the entries before the trim point `minimum` as obsolete.

        This is for a citizen that does not have the state. If its file contains a checkpoint
        anyway, the entries after the checkpoint are kept.
        """
        with as_storage_error(self.path):
            self._need_entries_from(min(self._reflected() or minimum, minimum))

    def _need_entries_from(self, position: Position) -> None:
        # Search backward, because millions of entries may precede the position.
        (dropped,) = self._db.execute(
            "SELECT place FROM entry WHERE (government, number) < (?, ?) "
            "ORDER BY place DESC LIMIT 1",
            position,
        ).fetchone() or (0,)
        self._first_needed = min(dropped + 1, self._edits.committed)

    def drop_entries(self) -> bool:
        """Delete one batch of obsolete entries and return whether there were any.

        Deleting them all at once would delay writes.
        """
        with as_storage_error(self.path):
            rows = rows_of(
                self._db,
                "SELECT place, length(body) FROM entry WHERE place < ? ORDER BY place LIMIT 1000",
                (self._first_needed,),
            )
            if not rows:
                return False
            sizes = accumulate(size for _, size in rows)
            first = 1 + max(
                place
                for (place, _), size in zip(rows, sizes, strict=True)
                if size <= _DELETE_BATCH_BYTES or place == rows[0][0]
            )
            start = self._government_at(first)
            self._db.execute("BEGIN")
            if start is not None:
                sealed = seal(start, version=VERSION)
                self._db.execute(*self._edits.set_start(sealed))
            self._db.execute("DELETE FROM entry WHERE place < ?", (first,))
            self._db.execute("COMMIT")
            return True

    def drop_piece(self, before: int) -> bool:
        """Delete one piece of an obsolete checkpoint and return whether there was one.

        Deleting all pieces at once would delay writes. Checkpoints numbered `before` or higher are
        still being written and are kept.
        """
        with as_storage_error(self.path):
            self._db.execute(
                "DELETE FROM piece WHERE rowid = (SELECT rowid FROM piece "
                "WHERE checkpoint NOT IN (SELECT number FROM checkpoint) AND checkpoint < ? "
                "LIMIT 1)",
                (before,),
            )
            return self._db.changes() > 0

    # -- reading -----------------------------------------------------------------------------

    def owner(self) -> FileOwner:
        """Return the citizen that this file belongs to."""
        with as_storage_error(self.path):
            row = self._only_row("citizen") or ()
            if tuple(map(type, row)) != (str, str, str, str, bytes, bytes, int):
                raise self._damaged("citizen")
            return FileOwner(*row)

    def unused_bytes(self) -> int:
        """Return how many bytes can be written before the file has to grow."""
        with as_storage_error(self.path):
            pages = value_of(self._db, "PRAGMA freelist_count")
            size = value_of(self._db, "PRAGMA page_size")
        return int(pages * size)

    def start_again(self) -> FileOwner:
        """Increment the citizen's start count and return the owner."""
        owner = self.owner()
        self._store_row("citizen", owner._replace(starts=owner.starts + 1))
        return self.owner()

    def read(self, since: int = 0) -> StoredLog:
        """Read the votes and the log, starting at place `since` (see `place_of_tail`).

        An existing file must be read before changes are written.
        """
        with as_storage_error(self.path):
            rows = rows_of(
                self._db, "SELECT * FROM entry WHERE place >= ? ORDER BY place", (since,)
            )
            entries, vote = tuple(map(self._entry, rows)), self._vote()
            first = rows[0][0] if rows else 1
            for (before, earlier), (after, later) in pairwise(zip(rows, entries, strict=True)):
                if after[0] != before[0] + 1:
                    gap = f"entries are missing between {earlier.position} and {later.position}"
                    raise StorageError(self.path, gap)
            count = vote.committed - first + 1
            committed, accepted = entries[:count], entries[count:]
            ballot = Ballot(vote.ballot_number or 0, vote.ballot_id or "")
            if not 0 <= count <= len(entries) or (accepted and not is_ballot(ballot)):
                raise self._damaged("vote")
            self._edits = LogEdits(vote, accepted)
            return StoredLog(
                self._government_at(since) or self._start(vote),
                committed,
                Register(ballot, accepted) if accepted else None,
                Ballot(vote.promised_number, vote.promised_id) if vote.promised_id else NO_BALLOT,
                self._reflected(),
            )

    def has_state(self) -> bool:
        """Return whether the state can be rebuilt from a checkpoint or a complete log."""
        with as_storage_error(self.path):
            first = self._db.execute("SELECT * FROM entry ORDER BY place LIMIT 1").fetchone()
            is_whole = first is not None and self._entry(first).previous == NOTHING
            return is_whole or self._checkpoint() is not None

    def place_of_tail(self, weight: int) -> int:
        """Return the place where the committed log's tail of the given weight starts.

        The largest entries do not count toward the weight. Returns 0 if the log is too short.
        """
        query = "SELECT place, length(body) FROM entry WHERE place <= ? ORDER BY place DESC"
        largest = [0] * _OVERSIZED_ENTRIES
        with as_storage_error(self.path):
            for place, size in self._db.execute(query, (self._vote().committed,)):
                weight -= heappushpop(largest, size + ENTRY_HEFT)
                if weight <= 0:
                    return int(place)
        return 0

    def entries_before(self, end: int, after: Position) -> Iterator[Entry]:
        """Read the entries between position `after` and place `end`, one at a time."""
        with as_storage_error(self.path):
            first = value_of(
                self._db,
                "SELECT min(place) FROM entry WHERE place < ? AND (government, number) > (?, ?)",
                (end, *after),
            )
            for place in range(first or end, end):
                row = self._db.execute("SELECT * FROM entry WHERE place = ?", (place,)).fetchone()
                if row is None:
                    raise self._damaged("log")
                yield self._entry(row)

    def head(self) -> FileSummary:
        """Return the log's final positions and the latest governments.

        Among other cases, raises `StorageError` if the log's tail was lost.
        """
        with as_storage_error(self.path):
            vote = self._vote()
            top, reach = self._last_up_to(vote.committed), self._last_up_to(1 << 62)
            if lost := describe_lost_end(self.path, reach):
                raise StorageError(self.path, lost)
            rows = rows_of(self._db, "SELECT * FROM entry WHERE number = 0 ORDER BY place")
            before = [self._entry(row).body for row in rows if row[0] <= vote.committed]
            pending = [self._entry(row).body for row in rows if row[0] > vote.committed]
            in_force = before[-1] if before else self._start(vote)
            if in_force is not None and _is_outdated(vote, in_force, top):
                raise StorageError(self.path, "its vote is out of date: the disk has lost a write")
            governments = () if in_force is None else (in_force, *pending)
            return FileSummary(top, reach, self._reflected(), governments)

    def pieces(self) -> Iterator[memoryview]:
        """Yield the content of the current checkpoint."""
        with as_storage_error(self.path):
            checkpoint = self._checkpoint()
        if checkpoint is None:
            return
        for number in range(checkpoint.pieces):
            with as_storage_error(self.path):
                content, expected = self._db.execute(
                    "SELECT content, sum FROM piece WHERE checkpoint = ? AND number = ?",
                    (checkpoint.number, number),
                ).fetchone() or (None, None)
            if type(content) is not bytes or crc32(content) != expected:
                raise self._damaged("state")
            yield memoryview(content)

    def labels(self) -> dict[int, bytes]:
        """Return the `LABEL` of the current and later checkpoints, by checkpoint number.

        The result is empty if the current checkpoint has no label.
        """
        query = "SELECT checkpoint, content, sum FROM piece WHERE checkpoint >= ? AND number = ?"
        with as_storage_error(self.path):
            current = self._checkpoint()
            rows = rows_of(self._db, query, (current.number, LABEL)) if current else []
            if any(crc32(content) != expected for _, content, expected in rows):
                raise self._damaged("state")
        labels = {number: content for number, content, _ in rows}
        return labels if current and current.number in labels else {}

    def check_structure(self) -> None:
        """Have SQLite check every page, since row checksums cannot reveal a missing row."""
        with as_storage_error(self.path):
            verdict = value_of(self._db, "PRAGMA integrity_check(1)")
        if verdict != "ok":
            raise StorageError(self.path, f"it is damaged: {' '.join(str(verdict).split())}")

    def damage(self) -> str | None:
        """Read the whole file and describe any damage. Returns None if it is intact."""
        try:
            self.check_structure()
            self.owner()
            self.head()
            self.read()
            for _ in self.pieces():
                pass
        except StorageError as error:
            return error.why
        return None

    # -- rows --------------------------------------------------------------------------------

    def _only_row(self, table: str) -> Row | None:
        """Return a single-row table's row without its checksum, or None if it is empty."""
        rows: list[Row] = self._db.execute(f"SELECT * FROM {table}").fetchall()
        if not rows or self._format < WITH_CHECKSUMS:
            return rows[0] if rows else None
        if rows != [with_checksum(rows[0][:-1])]:
            raise self._damaged(table)
        return rows[0][:-1]

    def _replace_row(self, table: str, fields: Sequence[Any]) -> None:
        """Write the row of a single-row table. Must be called inside a transaction."""
        row = with_checksum(fields) if self._format >= WITH_CHECKSUMS else tuple(fields)
        self._db.execute(f"DELETE FROM {table}")
        self._db.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(row))})", row)

    def _vote(self) -> Vote:
        """Return the `vote` row, updated with the actual last committed place."""
        row = self._only_row("vote")
        vote = Vote(*row or ())
        if row is None or not is_ballot(Ballot(vote.promised_number, vote.promised_id)):
            raise self._damaged("vote")
        last = self._db.execute("SELECT * FROM entry ORDER BY place DESC LIMIT 1").fetchone()
        if last is None or self._format == 1:
            return vote
        self._entry(last)
        return vote._replace(committed=max(vote.committed, last[-1]))

    def _start(self, vote: Vote) -> Government | None:
        """Return the government in effect at the first entry."""
        if self._format >= WITH_CHECKSUMS or not (vote.start or vote.committed):
            return None if vote.start is None else cast(Government, unseal(vote.start))
        # There is no checksum, so at least check that the government is valid and matches the first
        # entry.
        (first,) = rows_of(self._db, "SELECT * FROM entry ORDER BY place LIMIT 1")
        number = self._entry(first).position.government
        with suppress(Exception):  # a damaged pickle can raise nearly anything
            start = unseal(vote.start or b"")
            if type(start) is Government and Government(**dict(start)).number == number:
                return start
        raise self._damaged("vote")

    def _government_at(self, place: int) -> Government | None:
        """Return the last government among the entries up to this place."""
        row = self._db.execute(
            "SELECT * FROM entry WHERE place <= ? AND number = 0 ORDER BY place DESC LIMIT 1",
            (place,),
        ).fetchone()
        return None if row is None else cast(Government, self._entry(row).body)

    def _checkpoint(self) -> Checkpoint | None:
        row = self._only_row("checkpoint")
        if row is None:
            return None
        if self._format < WITH_CHECKSUMS:
            number, *reflected = row
            row = (*row, pieces := self._count_pieces(number))
            if not pieces or not is_position(Position(*reflected)):
                raise self._damaged("checkpoint")
        return Checkpoint(*row)

    def _count_pieces(self, checkpoint: int) -> int:
        query = "SELECT count(*) FROM piece WHERE checkpoint = ? AND number > ?"
        return int(value_of(self._db, query, (checkpoint, LABEL)))

    def _reflected(self) -> Position | None:
        checkpoint = self._checkpoint()
        return None if checkpoint is None else Position(checkpoint.government, checkpoint.entry)

    def _last_up_to(self, place: int) -> Position:
        row = self._db.execute(
            "SELECT * FROM entry WHERE place <= ? ORDER BY place DESC LIMIT 1", (place,)
        ).fetchone()
        return NOTHING if row is None else self._entry(row).position

    def _entry(self, row: Row) -> Entry:
        entry = entry_in(row)
        if entry is None:
            raise self._damaged("log")
        return entry

    def _damaged(self, part: str) -> StorageError:
        return StorageError(self.path, f"the stored {part} is damaged")


def _is_outdated(vote: Vote, government: Government, top: Position) -> bool:
    """Return whether `vote` predates the log that ends at `top`, with `government` in force.

    A sole voter has made no promise that another citizen relies on.
    """
    promised = Ballot(vote.promised_number, vote.promised_id)
    has_lost_promise = promised < government.ballot and len(government.parliament) > 1
    return has_lost_promise or government.number < top.government


class Damaged(StorageError):
    """A checksum does not match."""


class as_storage_error:  # noqa: N801 - used like a function
    """A context manager that converts exceptions to `StorageError`.

    This covers more than database and OS errors, because damage that SQLite does not detect can
    cause almost any exception.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        if isinstance(error, StorageError):
            return
        if isinstance(error, apsw.Error):
            if getattr(error, "extendedresult", None) == apsw.SQLITE_IOERR_DATA:
                raise Damaged(self._path, WRONG_PAGE)
            used = isinstance(error, apsw.BusyError)
            raise StorageError(self._path, USED if used else str(error))
        if isinstance(error, OSError):
            raise StorageError(self._path, error.strerror or str(error)) from None
        if isinstance(error, Exception) and not isinstance(error, MemoryError):
            reason = f"it cannot be read ({type(error).__name__}: {error})"
            raise StorageError(self._path, reason) from error
