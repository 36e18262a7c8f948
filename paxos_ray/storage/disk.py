"""Keeps a citizen's file up to date with its Legislator, and its checkpoints with its state.

A thread that needs a change on the disk writes it itself, together with all other pending changes.
A background thread writes the changes that no thread waits for.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any
from weakref import WeakSet

from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import ENTRY_HEFT, NOTHING, Entry, heft
from paxos_ray.core.position import Position
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.disk_waits import MeanTime, on_disk
from paxos_ray.storage.file import LABEL, CitizenFile, FileOwner
from paxos_ray.storage.journal import DiskChange, Journal
from paxos_ray.storage.kept_log import KeptLog
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.settings import Settings, TargetSize

FLUSH_INTERVAL_S = 0.05
"""The longest delay of a change that no thread waits for."""

REST_S = 0.5
"""The interval at which the free space is checked while the log is not written."""

_DELETE_PAUSE_S = 0.002
"""The minimum pause between two deletions, so that waiting threads get the file."""

_RECENT_WRITE_S = 1.0
"""Further writes to the log are expected for this time after the last one."""

MIN_LOG_BYTES = 1 << 19
"""A new checkpoint is due when the log since the last one weighs more than this, and more than the
state in that checkpoint. So a small state restarts quickly after a crash."""

_LOG_OVERHEAD = 1.01
"""A log that only adds large values to the state weighs less than this many times their size."""

MAX_AMPLIFICATION = 16
"""A checkpoint, including its history, is at most this many times as large as the log since the
previous one."""

CHECKPOINT_PAUSE_S = 2.0
CHECKPOINT_PAUSE_FACTOR = 20
MAX_LOG_BYTES = 64 << 20
"""After a checkpoint, the next one waits for `CHECKPOINT_PAUSE_S`, and for
`CHECKPOINT_PAUSE_FACTOR` times as long as the last one took, unless the log since then weighs more
than `MAX_LOG_BYTES`."""

PIECE_BYTES = 1 << 20
"""The size of a checkpoint's pieces in bytes. Each is a transaction of its own, so that others need
not wait long."""


class NoRoom(StorageError):
    """A checkpoint was abandoned for lack of space. The log can still be written."""


def no_room_for_state(path: Path, detail: str = "") -> NoRoom:
    """The error for a state file that does not fit on its disk."""
    why = "the state cannot be stored, because the disk is full"
    return NoRoom(path, f"{why}: {detail}" if detail else why)


class Outdated(Exception):
    """A checkpoint was abandoned because its citizen has dropped that state."""


class Disk:
    """The file of one citizen. `follow`, and reading the attributes, need the citizen's lock.

    `on_failure` is called with the error when the file cannot be written: the citizen's further
    replies would not be durable, so it must end. `absence_bytes` is for `KeptLog`.

    Only one thread at a time may use the file: APSW raises an error in a second one, instead of
    letting it wait. So with `is_restart`, the caller has the file to itself until `resume`."""

    def __init__(
        self,
        file: CitizenFile,
        on_failure: Callable[[StorageError], None],
        absence_bytes: int = 1 << 62,
        is_restart: bool = False,
    ) -> None:
        self.journal = Journal()
        self.file = file
        self.kept_log = KeptLog(file.path, absence_bytes)
        self.top: Position = NOTHING
        """The end of the log on the disk."""
        self.checkpoint: Position | None = None
        """The position of the last checkpoint."""
        self.checkpoint_lock = threading.Lock()
        """To be held from the copy of a state until its checkpoint is adopted. Otherwise an older
        one could replace a newer one, after which the log was trimmed."""
        self.checkpoint_bytes = 0
        """How many bytes of checkpoints were written, in all."""
        self.writes = 0
        """How often changes of the log were written."""
        self.syncs = MeanTime()
        """The time of a write of the log. A large one counts once more for each
        `PIECE_BYTES`."""
        self.written_at = float("-inf")
        """The time of the last write of the log, by the monotonic clock."""
        self.full = False
        """Whether only the reserve is left, see `disk_space.RESERVE_BYTES`."""
        self.is_stopped = False
        """Whether the file is about to be closed."""
        self.is_halted = False
        """Whether its citizen has ended, so that nothing more may be written."""
        self._on_failure = on_failure
        self._changes: deque[DiskChange] = deque()
        self._flushed = 0  # the number of the last change on the disk
        self._file_lock = threading.Lock()
        self._wake = threading.Event()
        self._is_resting = False  # whether the background thread needs waking for a change
        self._log_weight = 0  # weight of the log since the last checkpoint
        self._due_weight = 0  # the weight of the log that justifies another checkpoint
        self._paused_until = 0.0
        self._expected_bytes = 0  # the space that the next checkpoint is expected to take
        self._has_space = True  # whether there is that much space
        self._drafts: WeakSet[CheckpointWriter] = WeakSet()  # checkpoints that are being written
        self._has_garbage = True  # whether there may be obsolete pieces and entries
        self._thread = threading.Thread(target=self._run_background, name="disk", daemon=True)
        if not is_restart:
            self._thread.start()

    def resume(
        self, legislator: Legislator, reflected: Position | None, size: int, log_weight: int
    ) -> None:
        """Begin with a Legislator that has resumed from this file. The state in its checkpoint
        has the position `reflected`, and `size` bytes. The log after it has `log_weight`."""
        self.journal.resume(legislator)
        self.top, self.checkpoint = legislator.log.top, reflected
        self._due_weight = self._expected_bytes = size
        self._log_weight = log_weight
        self.kept_log.set_limit(size)
        self.kept_log.resume(tuple(legislator.log))
        self._thread.start()

    def follow(self, legislator: Legislator) -> None:
        """Queue the Legislator's changes for writing. To be called after each call of the
        Legislator."""
        change = self.journal.follow(legislator)
        if change is not None:
            self._changes.append(change)
            if self._is_resting:
                self._wake.set()

    @property
    def may_apply(self) -> bool:
        """Whether all committed entries may be applied, see `Journal.commits`."""
        return self.journal.commits <= self._flushed

    @property
    def may_send(self) -> bool:
        """Whether pulses and outcomes may be sent."""
        return self.journal.pulses <= self._flushed

    @property
    def may_reply(self) -> bool:
        """Whether replies may be sent, and the replies to own pulses be processed."""
        return self.journal.replies <= self._flushed

    def write_soon(self) -> None:
        """If replies wait for changes, have these written in the background at once."""
        if not self.may_reply:
            self._wake.set()

    def flush(self) -> None:
        """Write all changes, and wait until they are on the disk. Raises `StorageError`."""
        with self._file_lock:
            if self.is_halted:  # the failed write may have had the caller's changes
                raise self._halted()
            changes = []
            while self._changes:
                changes.append(self._changes.popleft())
            if changes:
                committed = _weight(entry for change in changes for entry in change.committed)
                register = changes[-1].register
                size = committed + (0 if register is None else _weight(register.entries))
                began = time.monotonic()
                self._guarded(self.file.write, changes, size=size)
                self.syncs.add(began, 1 + size // PIECE_BYTES)
                self._log_weight += committed
                self.writes += 1
                self.written_at = time.monotonic()
                self.top, self._flushed = changes[-1].top, changes[-1].number
                for change in changes:
                    self._has_garbage |= change.start is not None
                    self.kept_log.add(change.committed)

    def store_options(self, settings: Settings, target: TargetSize) -> None:
        """Store the island's settings and target size, unless the file has newer ones."""
        with self._file_lock:
            self._guarded(self.file.store_options, settings, target)

    def add_page_sums(self) -> None:
        """See `CitizenFile.add_page_sums`."""
        with self._file_lock:
            self.file.add_page_sums()

    def release_entries(self, minimum: Position) -> None:
        """See `CitizenFile.release_entries`. They are deleted in the background."""
        with self._file_lock:
            self._guarded(self.file.release_entries, minimum)
            self._has_garbage = True

    def delete_obsolete(self, minimum: Position) -> None:
        """Delete the kept log, earlier checkpoints, and the entries that `release_entries` makes
        obsolete, and wait for that. Raises `StorageError`."""
        self.kept_log.clear()
        self.release_entries(minimum)
        while True:
            began = time.monotonic()
            with self._file_lock:
                if not self._delete_some():
                    return
            time.sleep(_DELETE_PAUSE_S + time.monotonic() - began)

    def _delete_some(self) -> bool:
        """Delete some obsolete pieces and entries, with the file's lock held. Returns whether
        there were any."""
        before = min((draft.checkpoint for draft in self._drafts), default=1 << 62)
        had_piece = self._guarded(self.file.drop_piece, before)
        return bool(self._guarded(self.file.drop_entries) or had_piece)

    def rebuild(self, max_bytes: int) -> str | None:
        """See `vacuum`. Writes wait meanwhile."""
        with self._file_lock:
            problem: str | None = self._guarded(
                self.file.rebuild, max_bytes, size=self._expected_bytes
            )
        return problem

    def owner(self) -> FileOwner:
        """See `CitizenFile.owner`."""
        with self._file_lock:
            return self.file.owner()

    def truncate_wal(self) -> bool:
        """Move SQLite's journal into the file itself. Returns whether that succeeded. If not, the
        changes stay in the journal."""
        with self._file_lock, suppress(StorageError):
            if not self.is_halted:
                self.file.truncate_wal()
                return True
        return False

    def halt(self) -> None:
        """Let all further writes raise `StorageError`. It never waits."""
        self.is_halted = self.is_stopped = True
        self._wake.set()

    def stop(self) -> None:
        """End the background thread, and wait for that."""
        self.is_stopped = True
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join()

    def close(self) -> None:
        """Close the files, after `stop`."""
        with self._file_lock:
            self.kept_log.close()
            self.file.close(is_orderly=not self.is_halted)
            self.is_halted = True

    def _guarded(self, write: Callable[..., Any], *arguments: Any, size: int = 0) -> Any:
        if self.is_halted:
            raise self._halted()
        try:
            return on_disk(write, *arguments, size=size)
        except StorageError as error:
            self._on_failure(error)
            raise

    def _halted(self) -> StorageError:
        return StorageError(self.file.path, "its citizen has ended")

    def _run_background(self) -> None:
        try:
            self._maintain()
        except StorageError:
            if not self.is_halted:
                raise

    def _maintain(self) -> None:
        pause_s = FLUSH_INTERVAL_S
        while not self.is_stopped:
            self._wake.wait(pause_s)
            self._is_resting = False
            self._wake.clear()
            if self.is_halted:
                return
            if self._changes:
                self.flush()
            self._has_space = self._can_write(self._expected_bytes)
            self.full = not (self._has_space or self._can_write(0))
            if self._has_space:
                self.kept_log.write()
            else:
                self.kept_log.clear()
            began = time.monotonic()
            if self._has_garbage:
                with self._file_lock:
                    self._has_garbage = self._delete_some()
            if self._has_garbage:
                pause_s = _DELETE_PAUSE_S + time.monotonic() - began
            else:
                # This comes before the look at the changes, so that `follow` misses none.
                self._is_resting = self._has_space and began - self.written_at > _RECENT_WRITE_S
                pause_s = REST_S if self._is_resting and not self._changes else FLUSH_INTERVAL_S

    def _can_write(self, size: int) -> bool:
        """Whether `size` bytes can be written without using the reserve."""
        try:
            free = on_disk(usable_bytes, self.file.path)
        except OSError:
            return True  # the next write reports the error
        if free >= size:
            return True
        with self._file_lock:
            unused: int = self._guarded(self.file.unused_bytes)
        return free + unused >= size

    # -- checkpoints -------------------------------------------------------------------------

    @property
    def is_due(self) -> bool:
        """Whether it is time for a new checkpoint."""
        if self._log_weight <= max(MIN_LOG_BYTES, self._due_weight) or not self._has_space:
            return False
        return self._log_weight > MAX_LOG_BYTES or time.monotonic() >= self._paused_until

    @property
    def is_ready(self) -> bool:
        """Whether there is room for a checkpoint, and the pause after the last one is over."""
        return self._has_space and time.monotonic() >= self._paused_until

    @property
    def log_weight(self) -> int:
        """The weight of the log since the last checkpoint."""
        return self._log_weight

    @property
    def due_weight(self) -> int:
        """The weight of the changes that justify writing the last checkpoint's pieces again."""
        return self._due_weight

    def log_outweighs(self, state_bytes: int) -> bool:
        """Whether the log since the last checkpoint is clearly larger than such a state."""
        return self._log_weight > _LOG_OVERHEAD * state_bytes

    def begin(self) -> CheckpointWriter:
        """A file object for a new checkpoint, which takes effect with `adopt`."""
        with self._file_lock:
            draft = CheckpointWriter(self, self._guarded(self.file.begin_checkpoint))
            self._drafts.add(draft)
            draft.since = self._log_weight
            return draft

    def add(self, draft: CheckpointWriter, number: int, content: bytes) -> None:
        """Write a piece of a checkpoint. Raises `NoRoom`, `Outdated`."""
        if draft.is_outdated():
            self.give_up(draft)
            raise Outdated
        if not self._can_write(len(content)):
            self._expected_bytes, self._has_space = 2 * (draft.size + len(content)), False
            self.give_up(draft)
            raise NoRoom(self.file.path, "the state cannot be stored, because the disk is full")
        with self._file_lock:
            self._guarded(self.file.add_piece, draft.checkpoint, number, content)
            self.checkpoint_bytes += len(content)

    def add_label(self, written: CheckpointWriter, label: bytes) -> None:
        """Complete a checkpoint that needs a state file, and make the log durable up to it. The
        state file may then get its rows. Raises as `add` does."""
        written.finish()
        self.flush()
        self.add(written, LABEL, label)

    def give_up(self, draft: CheckpointWriter) -> None:
        """Delete the pieces of a checkpoint that is not to be adopted."""
        with self._file_lock:
            self._end_checkpoint(draft)

    def _end_checkpoint(self, draft: CheckpointWriter) -> None:
        self._drafts.discard(draft)
        self._has_garbage = True
        now = time.monotonic()
        self._paused_until = now + max(
            CHECKPOINT_PAUSE_S, CHECKPOINT_PAUSE_FACTOR * (now - draft.began)
        )

    def adopt(self, written: CheckpointWriter, reflected: Position, minimum: Position) -> bool:
        """Complete a checkpoint, and make it the current one. See `CitizenFile.adopt` for the
        arguments and the result."""
        written.finish()
        self.flush()  # the log must continue from there
        self.kept_log.flush()
        with self._file_lock:
            self._end_checkpoint(written)
            adopted = self._guarded(self.file.adopt, written.checkpoint, reflected, minimum)
            if adopted:
                self.checkpoint = reflected
                self._log_weight = max(0, self._log_weight - written.since)
                self._due_weight = max(
                    written.state_size or written.size, written.size // MAX_AMPLIFICATION
                )
                self._expected_bytes = written.size
                self.kept_log.set_limit(written.state_size or written.size)
            return bool(adopted)


def _weight(entries: Iterable[Entry]) -> int:
    return sum(heft(entry.body) + ENTRY_HEFT for entry in entries)


class CheckpointWriter:
    """A file object, into which a state is pickled."""

    def __init__(self, disk: Disk, checkpoint: int) -> None:
        self.checkpoint = checkpoint
        self.size = 0
        self.state_size = 0
        self.is_outdated: Callable[[], bool] = lambda: False
        self.since = 0  # the weight of the log that it replaces
        self.began = self._yielded_at = time.monotonic()
        self._disk = disk
        self._parts: list[bytes] = []
        self._buffered = 0
        self._pieces = 0

    def write(self, part: Any) -> int:
        """Add a part. Returns its length."""
        content = part if isinstance(part, bytes) else bytes(part)
        for begin in range(0, len(content), PIECE_BYTES):
            self._parts.append(content[begin : begin + PIECE_BYTES])
            self._buffered += len(self._parts[-1])
            if self._buffered >= PIECE_BYTES:
                self.finish()
                self._yield_to_log()
        return len(content)

    def _yield_to_log(self) -> None:
        """While the log is being written, leave the disk and the processor to that for half of the
        time."""
        now = time.monotonic()
        if now - self._disk.written_at < _RECENT_WRITE_S:
            time.sleep(min(FLUSH_INTERVAL_S, now - self._yielded_at))
        self._yielded_at = time.monotonic()

    def end_state(self) -> None:
        """Mark the end of the state. Later parts do not count towards `state_size`."""
        self.state_size = self.size + self._buffered

    def finish(self) -> None:
        """Write the buffered parts."""
        if self._parts:
            self._disk.add(self, self._pieces, b"".join(self._parts))
            self.size += self._buffered
            self._pieces, self._parts, self._buffered = self._pieces + 1, [], 0
