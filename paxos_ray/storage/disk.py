"""Persist a citizen's Legislator changes and state checkpoints to its file.

A thread that needs a change on disk writes the change itself, along with all other pending changes
(group commit). A background thread writes the changes that no thread is waiting for.
"""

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
"""The maximum delay before writing a change that no thread is waiting for."""

REST_S = 0.5
"""How often free space is checked while the log is idle."""

_DELETE_PAUSE_S = 0.002
"""The minimum pause between deletions, which lets waiting threads use the file."""

_RECENT_WRITE_S = 1.0
"""How long after a log write more writes are still expected."""

MIN_LOG_BYTES = 1 << 19
"""The minimum log weight that triggers a checkpoint.

The log since the last checkpoint must also outweigh the state in that checkpoint. This lets a small
state restart quickly after a crash.
"""

_LOG_OVERHEAD = 1.01
"""An upper bound on log weight per byte, for a log that only adds large values."""

MAX_AMPLIFICATION = 16
"""The maximum size ratio of a checkpoint (with history) to the log it replaces."""

CHECKPOINT_PAUSE_S = 2.0
CHECKPOINT_PAUSE_FACTOR = 20
MAX_LOG_BYTES = 64 << 20
"""Limits on checkpoint frequency.

The pause after a checkpoint is `CHECKPOINT_PAUSE_S` or `CHECKPOINT_PAUSE_FACTOR` times the
checkpoint's duration, whichever is longer. The pause ends early if the new log weighs more than
`MAX_LOG_BYTES`.
"""

PIECE_BYTES = 1 << 20
"""The size of a checkpoint's pieces in bytes.

Each piece is a separate transaction so that other writers do not wait long.
"""


class NoRoom(StorageError):
    """A checkpoint was abandoned because space ran out. The log can still be written."""


def no_room_for_state(path: Path, detail: str = "") -> NoRoom:
    """Return the error for a state file that does not fit on its disk."""
    why = "the state cannot be stored, because the disk is full"
    return NoRoom(path, f"{why}: {detail}" if detail else why)


class Outdated(Exception):
    """A checkpoint was abandoned because the citizen discarded that state."""


class Disk:
    """Manages writes to one citizen's file.

    Hold the citizen's lock to call `follow` or read attributes.

    `on_failure` is called with the error if the file cannot be written. The citizen must then exit,
    because its later replies would not be durable. `absence_bytes` is passed to `KeptLog`.

    Only one thread at a time may use the file, because APSW raises an error in a second thread
    instead of blocking it. With `is_restart`, the caller therefore has exclusive use of the file
    until it calls `resume`.
    """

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
        """The end of the log on disk."""
        self.checkpoint: Position | None = None
        """The position of the last checkpoint."""
        self.checkpoint_lock = threading.Lock()
        """Held from the time a state is copied until its checkpoint is adopted.

        Otherwise, an older checkpoint could replace a newer one for which the log was already
        trimmed.
        """
        self.checkpoint_bytes = 0
        """The total number of checkpoint bytes written."""
        self.log_weight = 0
        """The weight of the log since the last checkpoint."""
        self.due_weight = 0
        """The weight of changes that justifies rewriting the last checkpoint's pieces."""
        self.writes = 0
        """The number of log writes."""
        self.syncs = MeanTime()
        """Log write latency. A large write counts one extra time per `PIECE_BYTES`."""
        self.written_at = float("-inf")
        """The monotonic time of the last log write."""
        self.full = False
        """Whether only the reserved space is left. See `disk_space.RESERVE_BYTES`."""
        self.is_stopped = False
        """Whether the file is about to be closed."""
        self.is_halted = False
        """Whether the citizen has stopped, so nothing more may be written."""
        self._on_failure = on_failure
        self._changes: deque[DiskChange] = deque()
        self._flushed = 0  # the number of the last change on disk
        self._file_lock = threading.Lock()
        self._wake = threading.Event()
        self._is_resting = False  # whether a change must wake the background thread
        self._paused_until = 0.0
        self._expected_bytes = 0  # the space that the next checkpoint is expected to take
        self._has_space = True  # whether that much space is available
        self._drafts: WeakSet[CheckpointWriter] = WeakSet()  # checkpoints that are being written
        self._has_garbage = True  # whether there may be obsolete pieces and entries
        self._thread = threading.Thread(target=self._run_background, name="disk", daemon=True)
        if not is_restart:
            self._thread.start()

    def resume(
        self, legislator: Legislator, reflected: Position | None, size: int, log_weight: int
    ) -> None:
        """Start tracking a Legislator that resumed from this file.

        `reflected` and `size` are the position and size in bytes of the checkpointed state.
        `log_weight` is the weight of the log after it.
        """
        self.journal.resume(legislator)
        self.top, self.checkpoint = legislator.log.top, reflected
        self.due_weight = self._expected_bytes = size
        self.log_weight = log_weight
        self.kept_log.set_limit(size)
        self.kept_log.resume(tuple(legislator.log))
        self.full = not self._can_write(0)  # otherwise the first turn would let writes resume
        self._thread.start()

    def follow(self, legislator: Legislator) -> None:
        """Queue the Legislator's changes for writing. Call after every Legislator call."""
        change = self.journal.follow(legislator)
        if change is not None:
            self._changes.append(change)
            if self._is_resting:
                self._wake.set()

    @property
    def may_apply(self) -> bool:
        """Whether all committed entries may be applied. See `Journal.commits`."""
        return self.journal.commits <= self._flushed

    @property
    def may_send(self) -> bool:
        """Whether pulses and outcomes may be sent."""
        return self.journal.pulses <= self._flushed

    @property
    def may_reply(self) -> bool:
        """Whether the citizen may send replies and process replies to its own pulses."""
        return self.journal.replies <= self._flushed

    def write_soon(self) -> None:
        """Start a background write immediately if replies are waiting for changes."""
        if not self.may_reply:
            self._wake.set()

    def flush(self) -> None:
        """Write all changes and wait until they are on disk. Raises `StorageError`."""
        with self._file_lock:
            if self.is_halted:  # the failed write may have included the caller's changes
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
                self.log_weight += committed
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
        """Call `CitizenFile.release_entries` and delete the entries in the background."""
        with self._file_lock:
            self._guarded(self.file.release_entries, minimum)
            self._has_garbage = True

    def delete_obsolete(self, minimum: Position) -> None:
        """Delete the kept log, old checkpoints and obsolete entries, and wait until done.

        See `release_entries` for which entries are obsolete. Raises `StorageError`.
        """
        self.kept_log.clear()
        self.release_entries(minimum)
        while True:
            began = time.monotonic()
            with self._file_lock:
                if not self._delete_some():
                    return
            time.sleep(_DELETE_PAUSE_S + time.monotonic() - began)

    def _delete_some(self) -> bool:
        """Delete some obsolete pieces and entries and return whether there were any.

        The caller must hold the file lock.
        """
        before = min((draft.checkpoint for draft in self._drafts), default=1 << 62)
        had_piece = self._guarded(self.file.drop_piece, before)
        return bool(self._guarded(self.file.drop_entries) or had_piece)

    def rebuild(self, max_bytes: int) -> str | None:
        """Run `vacuum` on the file, blocking writes until it finishes."""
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
        """Checkpoint SQLite's write-ahead log (WAL) and return whether that succeeded.

        On failure, the changes remain in the WAL.
        """
        with self._file_lock, suppress(StorageError):
            if not self.is_halted:
                self.file.truncate_wal()
                return True
        return False

    def halt(self) -> None:
        """Make all future writes raise `StorageError`. Never blocks."""
        self.is_halted = self.is_stopped = True
        self._wake.set()

    def stop(self) -> None:
        """Stop the background thread and wait for it to exit."""
        self.is_stopped = True
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join()

    def close(self) -> None:
        """Close the files. Call `stop` first."""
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
                # Set this before checking for changes so that no wakeup from `follow` is missed.
                self._is_resting = self._has_space and began - self.written_at > _RECENT_WRITE_S
                pause_s = REST_S if self._is_resting and not self._changes else FLUSH_INTERVAL_S

    def _can_write(self, size: int) -> bool:
        """Return whether `size` bytes can be written without using the reserve."""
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
        if self.log_weight <= max(MIN_LOG_BYTES, self.due_weight) or not self._has_space:
            return False
        return self.log_weight > MAX_LOG_BYTES or time.monotonic() >= self._paused_until

    @property
    def is_ready(self) -> bool:
        """Whether there is space for a checkpoint and the last one's pause has elapsed."""
        return self._has_space and time.monotonic() >= self._paused_until

    def log_outweighs(self, state_bytes: int) -> bool:
        """Return whether the log since the last checkpoint clearly exceeds `state_bytes`."""
        return self.log_weight > _LOG_OVERHEAD * state_bytes

    def begin(self) -> CheckpointWriter:
        """Return a file object for a new checkpoint, which takes effect on `adopt`."""
        with self._file_lock:
            draft = CheckpointWriter(self, self._guarded(self.file.begin_checkpoint))
            self._drafts.add(draft)
            draft.since = self.log_weight
            return draft

    def add(self, draft: CheckpointWriter, number: int, content: bytes) -> None:
        """Write a piece of a checkpoint. Raises `NoRoom` or `Outdated`."""
        if draft.is_outdated():
            self.give_up(draft)
            raise Outdated
        if not self._can_write(len(content)):
            self._expected_bytes, self._has_space = 2 * (draft.size + len(content)), False
            self.give_up(draft)
            raise no_room_for_state(self.file.path)
        with self._file_lock:
            self._guarded(self.file.add_piece, draft.checkpoint, number, content)
            self.checkpoint_bytes += len(content)

    def add_label(self, written: CheckpointWriter, label: bytes) -> None:
        """Finish a checkpoint that needs a state file, and make the log durable up to it.

        The checkpoint's rows may then be written to the state file. Raises the same errors as
        `add`.
        """
        written.finish()
        self.flush()
        self.add(written, LABEL, label)

    def give_up(self, draft: CheckpointWriter) -> None:
        """Delete the pieces of a checkpoint that will not be adopted."""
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
        """Finish a checkpoint and make it current.

        See `CitizenFile.adopt` for the arguments and return value.
        """
        written.finish()
        self.flush()  # the log must connect to the checkpoint
        self.kept_log.flush()
        with self._file_lock:
            self._end_checkpoint(written)
            adopted = self._guarded(self.file.adopt, written.checkpoint, reflected, minimum)
            if adopted:
                self.checkpoint = reflected
                self.log_weight = max(0, self.log_weight - written.since)
                self.due_weight = max(
                    written.state_size or written.size, written.size // MAX_AMPLIFICATION
                )
                self._expected_bytes = written.size
                self.kept_log.set_limit(written.state_size or written.size)
            return bool(adopted)


def _weight(entries: Iterable[Entry]) -> int:
    return sum(heft(entry.body) + ENTRY_HEFT for entry in entries)


class CheckpointWriter:
    """A file object that a state is pickled into."""

    def __init__(self, disk: Disk, checkpoint: int) -> None:
        self.checkpoint = checkpoint
        self.size = 0
        self.state_size = 0
        self.is_outdated: Callable[[], bool] = lambda: False
        self.since = 0  # the weight of the log that this checkpoint replaces
        self.began = self._yielded_at = time.monotonic()
        self._disk = disk
        self._parts: list[bytes] = []
        self._buffered = 0
        self._pieces = 0

    def write(self, part: Any) -> int:
        """Append a part and return its length."""
        content = part if isinstance(part, bytes) else bytes(part)
        for begin in range(0, len(content), PIECE_BYTES):
            self._parts.append(content[begin : begin + PIECE_BYTES])
            self._buffered += len(self._parts[-1])
            if self._buffered >= PIECE_BYTES:
                self.finish()
                self._yield_to_log()
        return len(content)

    def _yield_to_log(self) -> None:
        """Yield the disk and CPU half of the time while the log is being written."""
        now = time.monotonic()
        if now - self._disk.written_at < _RECENT_WRITE_S:
            time.sleep(min(FLUSH_INTERVAL_S, now - self._yielded_at))
        self._yielded_at = time.monotonic()

    def end_state(self) -> None:
        """Mark the end of the state. Later parts do not count toward `state_size`."""
        self.state_size = self.size + self._buffered

    def finish(self) -> None:
        """Write the buffered parts."""
        if self._parts:
            self._disk.add(self, self._pieces, b"".join(self._parts))
            self.size += self._buffered
            self._pieces, self._parts, self._buffered = self._pieces + 1, [], 0
