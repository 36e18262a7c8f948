"""A copy of recent committed entries, for citizens returning from a long absence.

The copy is a separate file so that starting from, listing or checking a citizen's file never has to
read it. No guarantee depends on it, so it is never fsynced, may have gaps, and is deleted after any
error.
"""

import os
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from zlib import crc32

import apsw

from paxos_ray.core.log import ENTRY_HEFT, NOTHING, Entry, heft
from paxos_ray.core.position import Position
from paxos_ray.storage.database import connect, used_bytes_in
from paxos_ray.storage.pairing import state_path
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import VERSION, seal, unseal

STATE_SHARE = 0.1
"""The maximum size of the kept log, as a fraction of the state size."""

BATCH_BYTES = 1 << 18
"""The weight of the entries per row. A reader applies them together, like a pulse."""

_SETUP = """
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA journal_mode = TRUNCATE;
    PRAGMA synchronous = OFF;
    CREATE TABLE IF NOT EXISTS batch (
        government INTEGER NOT NULL, number INTEGER NOT NULL, content BLOB NOT NULL,
        sum INTEGER NOT NULL, PRIMARY KEY (government, number)
    );
"""
_DELETE_OLDEST = """
    DELETE FROM batch WHERE rowid = (SELECT rowid FROM batch ORDER BY government, number LIMIT 1)
"""


class KeptLog:
    """The kept log, stored next to a citizen's file. Thread-safe; never raises.

    Nothing is kept unless the limit exceeds `absence_bytes`, the amount that Legislators keep in
    memory.
    """

    def __init__(self, citizen_file: Path, absence_bytes: int) -> None:
        self.path = citizen_file.with_name(f"{citizen_file.name}-log")
        self.limit = 0
        """The maximum number of bytes to keep; 0 while the state is small."""
        self._state_file = state_path(citizen_file)
        self._absence_bytes = absence_bytes
        self._lock = threading.Lock()
        self._db: apsw.Connection | None = None
        self._added: deque[Sequence[Entry]] = deque()
        self._batch: list[Entry] = []  # the entries for the next row
        self._batch_weight = 0

    def set_limit(self, checkpoint_bytes: int) -> None:
        """Derive the limit from the sizes of the checkpoint and the state file."""
        state_bytes = checkpoint_bytes
        with suppress(OSError):
            state_bytes += self._state_file.stat().st_size
        limit = int(STATE_SHARE * state_bytes)
        self.limit = limit if limit > self._absence_bytes else 0

    def resume(self, entries: Sequence[Entry]) -> None:
        """Resume after a restart.

        `entries` is the tail of the log in the citizen's file. The process may have been killed
        before those entries reached the kept log.
        """
        if not self.limit:
            self.clear()
            return
        with self._lock, self._cleared_on_error():
            db = self._connection()
            # If the citizen's file is an old copy, later entries belong to a different history.
            db.execute(
                "DELETE FROM batch WHERE (government, number) > (?, ?)", entries[-1].position
            )
            query = "SELECT government, number FROM batch ORDER BY 1 DESC, 2 DESC LIMIT 1"
            top = db.execute(query).fetchone() or NOTHING
            self.add([entry for entry in entries if entry.position > top])

    def add(self, entries: Sequence[Entry]) -> None:
        """Queue committed entries for `write`. Never blocks."""
        if self.limit:
            self._added.append(entries)

    def write(self) -> None:
        """Write full batches of queued entries, deleting the oldest ones over the limit."""
        if self._added:
            with self._lock, self._cleared_on_error():
                self._write_added()
        elif not self.limit and self._db is not None:
            self.clear()

    def flush(self) -> None:
        """Write all queued entries before the citizen's file drops them."""
        with self._lock, self._cleared_on_error():
            self._write_added()
            if self._batch:
                self._write_batch()

    def after(self, position: Position) -> tuple[Entry, ...]:
        """Return up to one batch of entries after `position`, or none if not kept."""
        with self._lock, self._cleared_on_error():
            self._write_added()
            batch = self._read_batch(position) or self._batch
            entries = tuple(entry for entry in batch if entry.position > position)
            if entries and entries[0].previous == position:
                return entries
        return ()

    def clear(self) -> None:
        """Delete all entries and free their disk space."""
        with self._lock:
            self._delete()

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            if self._db is not None:
                self._db.close()
            self._db = None

    # -- the caller holds the lock -----------------------------------------------------------

    def _connection(self) -> apsw.Connection:
        if self._db is None:
            os.close(os.open(self.path, os.O_CREAT | os.O_RDWR, 0o600))
            self._db = connect(self.path)
            self._db.execute(_SETUP).fetchall()
        return self._db

    def _write_added(self) -> None:
        for _ in range(len(self._added)):
            for entry in self._added.popleft():
                if self._batch and entry.previous != self._batch[-1].position:
                    self._write_batch()
                self._batch.append(entry)
                self._batch_weight += heft(entry.body) + ENTRY_HEFT
                if self._batch_weight >= BATCH_BYTES:
                    self._write_batch()

    def _write_batch(self) -> None:
        db, content = self._connection(), seal(self._batch, long=True, version=VERSION)
        row = *self._batch[-1].position, content, crc32(content)
        self._batch = []
        self._batch_weight = 0
        db.execute("INSERT INTO batch VALUES (?, ?, ?, ?)", row)
        while used_bytes_in(db) > self.limit:
            db.execute(_DELETE_OLDEST)
            if not db.changes():
                break

    def _read_batch(self, position: Position) -> Sequence[Entry]:
        """Return the first stored batch that ends after `position`, or an empty one."""
        if self._db is None:
            return ()
        row = self._db.execute(
            "SELECT content, sum FROM batch WHERE (government, number) > (?, ?) "
            "ORDER BY government, number LIMIT 1",
            position,
        ).fetchone()
        if row is None:
            return ()
        content, checksum = row
        if crc32(content) != checksum:
            raise ValueError("a checksum is wrong")
        batch: Sequence[Entry] = unseal(content)
        return batch

    @contextmanager
    def _cleared_on_error(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - damage can cause nearly any error
            log.warning("resetting the kept log %s: %s", self.path, error)
            self._delete()

    def _delete(self) -> None:
        if self._db is not None:
            self._db.close()
        self._db = None
        self._batch = []
        self._batch_weight = 0
        self._added.clear()
        for path in (self.path, self.path.with_name(f"{self.path.name}-journal")):
            with suppress(OSError):
                path.unlink()
