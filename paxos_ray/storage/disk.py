"""Keeps a citizen's file up to date with its Legislator, and its checkpoints with its state.

A thread that needs something on the disk writes it itself, together with all that others have left.
What nobody waits for is written by a thread of the disk's own.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakSet

from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import ENTRY_HEFT, NOTHING, heft
from paxos_ray.core.position import Position
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.file import CitizenFile
from paxos_ray.storage.journal import DiskChange, Journal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.settings import Settings, TargetSize

SOON_S = 0.05
"""How long a change may wait that nobody waits for."""

_SHORTLY_S = 0.002
"""The least pause between two deletions, so that those who wait for the file get it."""

_IN_USE_S = 1.0
"""For so long after a write to the log, further ones are expected."""

LEAST_BYTES = 1 << 19
"""A new checkpoint is due when the log since the last one weighs more than this, and more than the
state in that checkpoint. So a small state is back soon after a crash."""

AMPLIFIED = 16
"""With its history, a checkpoint has at most so many times the bytes of that log."""

REST_S = 2.0
RESTS = 20
MOST_BYTES = 64 << 20
"""But the next one waits for `REST_S` seconds, and `RESTS` times as long as the last one took,
unless that log weighs more than `MOST_BYTES`."""

PIECE = 1 << 20
"""The size of a checkpoint's pieces in bytes. Each is a transaction of its own, so that others need
not wait long."""


class NoRoom(StorageError):
    """A checkpoint was given up. The log can still be written."""


class Disk:
    """The file of one citizen. `follow`, and reading the attributes, need the citizen's lock.

    `failed` is called with the error when the file cannot be written: what the citizen says from
    then on would not last, so it must end."""

    def __init__(self, file: CitizenFile, failed: Callable[[StorageError], None]) -> None:
        self.journal = Journal()
        self.file = file
        self.top: Position = NOTHING
        """The end of the log on the disk."""
        self.checkpoint: Position | None = None
        """The position of the last checkpoint."""
        self.checkpoint_lock = threading.Lock()
        """To be held from the copy of a state until its checkpoint is adopted. Otherwise an older
        one could replace a newer one, after which the log was trimmed."""
        self.writes = 0
        """How often changes of the log were written."""
        self.written_at = float("-inf")
        """When that was last, in monotonic time."""
        self.full = False
        """Whether only the reserve is left, see `room.RESERVE_BYTES`."""
        self._failed = failed
        self._changes: deque[DiskChange] = deque()
        self._done = 0  # the last change on the disk
        self._writing = threading.Lock()
        self._wake = threading.Event()
        self._since = 0  # weight of the log since the last checkpoint
        self._size = 0  # the weight of the log that justifies another checkpoint
        self._rests_until = 0.0
        self._needs = 0  # the room that the next checkpoint is expected to take
        self._fits = True  # whether there is that much room
        self._drafts: WeakSet[CheckpointWriter] = WeakSet()  # checkpoints that are being written
        self._littered = True  # whether there may be pieces and entries that nobody needs
        threading.Thread(target=self._keep, name="disk", daemon=True).start()

    def resume(self, legislator: Legislator, reflected: Position | None, size: int) -> None:
        """Begin with a Legislator that has resumed from this file. The state in its checkpoint
        has the position `reflected`, and `size` bytes."""
        self.journal.resume(legislator)
        self.top, self.checkpoint = legislator.log.top, reflected
        self._size = self._needs = size
        later = legislator.log.after(reflected or NOTHING) or ()
        self._since = sum(heft(entry.body) + ENTRY_HEFT for entry in later)

    def follow(self, legislator: Legislator) -> None:
        """Note what has changed. To be called after each call of the Legislator."""
        change = self.journal.follow(legislator)
        if change is not None:
            self._changes.append(change)

    @property
    def counts(self) -> bool:
        """Whether all that is committed counts, see `Journal.commits`."""
        return self.journal.commits <= self._done

    @property
    def may_send(self) -> bool:
        """Whether pulses and outcomes may leave."""
        return self.journal.pulses <= self._done

    @property
    def may_reply(self) -> bool:
        """Whether replies may leave, and results of pulses be taken."""
        return self.journal.replies <= self._done

    def write_soon(self) -> None:
        """If replies wait for changes, have these written in the background at once."""
        if not self.may_reply:
            self._wake.set()

    def flush(self) -> None:
        """Write all changes, and wait until they are on the disk. Raises `StorageError`."""
        with self._writing:
            changes = []
            while self._changes:
                changes.append(self._changes.popleft())
            if changes:
                self._guarded(self.file.write, changes)
                self.writes += 1
                self.written_at = time.monotonic()
                self.top, self._done = changes[-1].top, changes[-1].number
                for change in changes:
                    self._littered |= change.start is not None
                    for entry in change.committed:
                        self._since += heft(entry.body) + ENTRY_HEFT

    def store_options(self, settings: Settings, target: TargetSize) -> None:
        """See `CitizenFile.store_options`."""
        with self._writing:
            self._guarded(self.file.store_options, settings, target)

    def empty_journal(self) -> None:
        """See `CitizenFile.empty_journal`. If that fails, the changes stay in the journal."""
        with self._writing, suppress(StorageError):
            self.file.empty_journal()

    def _guarded(self, write: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return write(*arguments)
        except StorageError as error:
            self._failed(error)
            raise

    def _keep(self) -> None:
        pause_s = SOON_S
        while True:
            self._wake.wait(pause_s)
            self._wake.clear()
            if self._changes:
                self.flush()
            self._fits = self._has_room(self._needs)
            self.full = not (self._fits or self._has_room(0))
            began = time.monotonic()
            if self._littered:
                with self._writing:
                    before = min((draft.checkpoint for draft in self._drafts), default=1 << 62)
                    self._littered = self._guarded(self.file.drop_piece, before)
                    self._littered |= self._guarded(self.file.drop_entries)
            pause_s = _SHORTLY_S + time.monotonic() - began if self._littered else SOON_S

    def _has_room(self, size: int) -> bool:
        """Whether `size` bytes can be written without using the reserve."""
        try:
            free = usable_bytes(self.file.path)
        except OSError:
            return True  # the next write says what is wrong
        if free >= size:
            return True
        with self._writing:
            unused: int = self._guarded(self.file.unused_bytes)
        return free + unused >= size

    # -- checkpoints -------------------------------------------------------------------------

    @property
    def is_due(self) -> bool:
        """Whether it is time for a new checkpoint."""
        if self._since <= max(LEAST_BYTES, self._size) or not self._fits:
            return False
        return self._since > MOST_BYTES or time.monotonic() >= self._rests_until

    def begin(self) -> CheckpointWriter:
        """A file object for a new checkpoint, which counts when it is adopted."""
        with self._writing:
            draft = CheckpointWriter(self, self._guarded(self.file.begin_checkpoint))
            self._drafts.add(draft)
            draft.since = self._since
            return draft

    def add(self, draft: CheckpointWriter, number: int, content: bytes) -> None:
        """See `CitizenFile.add_piece`. Raises `NoRoom`."""
        if not self._has_room(len(content)):
            self._needs, self._fits = 2 * (draft.size + len(content)), False
            with self._writing:
                self._end(draft)
            raise NoRoom(self.file.path, "the state cannot be stored, because the disk is full")
        with self._writing:
            self._guarded(self.file.add_piece, draft.checkpoint, number, content)

    def _end(self, draft: CheckpointWriter) -> None:
        self._drafts.discard(draft)
        self._littered = True
        now = time.monotonic()
        self._rests_until = now + max(REST_S, RESTS * (now - draft.began))

    def adopt(self, written: CheckpointWriter, reflected: Position, minimum: Position) -> bool:
        """See `CitizenFile.adopt`."""
        written.finish()
        self.flush()  # the log must continue from there
        with self._writing:
            self._end(written)
            counts = self._guarded(self.file.adopt, written.checkpoint, reflected, minimum)
            if counts:
                self.checkpoint = reflected
                self._since = max(0, self._since - written.since)
                self._size = max(written.state_size or written.size, written.size // AMPLIFIED)
                self._needs = written.size
            return bool(counts)


class CheckpointWriter:
    """A file object, into which a state is pickled."""

    def __init__(self, disk: Disk, checkpoint: int) -> None:
        self.checkpoint = checkpoint
        self.size = 0
        self.state_size = 0
        self.since = 0  # the weight of the log that it replaces
        self.began = self._rested_at = time.monotonic()
        self._disk = disk
        self._parts: list[bytes] = []
        self._held = 0
        self._pieces = 0

    def write(self, part: Any) -> int:
        """Add a part. Returns its length."""
        content = part if isinstance(part, bytes) else bytes(part)
        for begin in range(0, len(content), PIECE):
            self._parts.append(content[begin : begin + PIECE])
            self._held += len(self._parts[-1])
            if self._held >= PIECE:
                self.finish()
                self._rest()
        return len(content)

    def _rest(self) -> None:
        """While the log is being written, leave the disk and the processor to that for half of the
        time."""
        now = time.monotonic()
        if now - self._disk.written_at < _IN_USE_S:
            time.sleep(min(SOON_S, now - self._rested_at))
        self._rested_at = time.monotonic()

    def end_state(self) -> None:
        """Note that the state is complete. What follows does not count as its size."""
        self.state_size = self.size + self._held

    def finish(self) -> None:
        """Write what is left."""
        if self._parts:
            self._disk.add(self, self._pieces, b"".join(self._parts))
            self.size += self._held
            self._pieces, self._parts, self._held = self._pieces + 1, [], 0
