"""Decides when a checkpoint is due, and writes it to a citizen's disk.

The citizen must keep responding during a checkpoint. The state is therefore copied with the lock
held, which is fast because large mappings are only frozen, and another thread writes the copy
without the lock.

If the tables are in memory, the whole state is written to the citizen's own file. If they are in
the state file, the checkpoint has two parts. First the *head*, which is everything except the
tables, is written to the citizen's file. Then the changed rows are committed to the state file, at
which point the checkpoint takes effect. `storage.pairing` explains the label that links the two
parts.
"""

import time
from collections.abc import Callable
from functools import partial

from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.core.position import Position
from paxos_ray.machines.level import Feature
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored.tables import Checkpoint
from paxos_ray.serving.applied_log import copy_history
from paxos_ray.serving.pauses import Pacer
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.disk import CheckpointWriter, Disk, Outdated
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.disk_waits import on_disk
from paxos_ray.storage.file import size_on_disk
from paxos_ray.storage.pairing import new_label, state_path
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import VERSION, seal_into

_STEP_BYTES = 1 << 15  # approximate size of the rows written per step
_PAUSE_SHARE = 0.5  # pause between steps, as a fraction of their duration


SHARE_OF_CACHE = 0.25
"""Rows are written when their changes reach this fraction of `Limits.cache_bytes`.

Smaller tables never move to the file: writing them in full costs no more, and calls do not have to
read the file.
"""

MAX_REPLAY_S = 2.0
"""Rows are also written once the entries since the last checkpoint have used this much CPU time,
which a restart would have to spend again.
"""

MIN_WAIT_BYTES = 8 << 20
"""Entries never wait while the changes are below this size, however small the cache is."""

_ROOM_PER_STEP = 64 << 10
_MAX_ROOM_IN_LIMITS = 8
"""Cap on the allowance for new changes during a checkpoint, as a multiple of the limit.

A checkpoint that deletes a large range takes many steps even if it has few changes, so each step
increases the allowance.
"""

_ROOM_FACTOR = 1.5  # the file is larger than its rows
_SIZE_CHECK_INTERVAL_S = 1.0
_NO_ROOM_PAUSE_S = 10.0


class ChangedRows:
    """Decides when to flush rows to the state file and when entries must wait.

    It measures the changes since the last checkpoint. See the rule "bounded changes". The caller
    must hold the citizen's lock.
    """

    def __init__(self, disk: Disk, cache_bytes: int) -> None:
        self._disk = disk
        self.limit_bytes = int(SHARE_OF_CACHE * cache_bytes)
        self.moving_bytes = 0
        """The size of the tables while their first checkpoint is being written."""
        self.steps = 0
        """The number of steps that the in-progress checkpoint has taken."""
        self.replay_s = 0.0
        """CPU time spent applying entries since the last checkpoint started."""
        self._frozen_weight: int | None = None  # log size when the current row write started
        self._largest_bytes = 0  # peak table size since the last checkpoint started
        self._measured_at: Position | None = None
        self._measured_bytes = 0
        self._check_at = 0.0
        self._paused_until = 0.0
        self._has_warned = False

    def should_move(self, replica: Replica, at_once: bool = False) -> bool:
        """Return whether the in-memory tables should move to the file now.

        The check is rate-limited unless `at_once` is true.
        """
        now = time.monotonic()
        if now < self._paused_until or (now < self._check_at and not at_once):
            return False
        self._check_at = now + _SIZE_CHECK_INTERVAL_S
        if replica.level < Feature.STATE_FILE:
            return False
        size = replica.table_bytes if at_once else self._table_bytes(replica)
        if size <= self.limit_bytes:
            return False
        path, needed = self._disk.file.path, _ROOM_FACTOR * size
        try:
            # A file left over from an interrupted attempt will be replaced.
            has_room = usable_bytes(path) + size_on_disk(state_path(path)) >= needed
        except OSError:
            return False  # the next write reports the error
        if not has_room and not self._has_warned:
            self._has_warned = True
            why = f"its disk does not have {needed / 1e6:,.0f} MB free for a state file"
            log.warning("%s: the state stays in memory for now, because %s", path, why)
        return has_room

    def are_due(self, replica: Replica) -> bool:
        """Return whether changes to file-backed tables should be written."""
        due_bytes = max(self.limit_bytes, self._disk.due_weight)
        size = self._disk.log_weight + _changed_bytes(replica)
        is_due = self._disk.is_due or size > due_bytes
        is_due |= self.replay_s > MAX_REPLAY_S and size > self._disk.due_weight
        now = time.monotonic()
        # A large deletion is a small change, but copies include the deleted rows until it is
        # written.
        if now >= self._check_at:
            self._check_at = now + _SIZE_CHECK_INTERVAL_S
            table_bytes = self._table_bytes(replica)
            self._largest_bytes = max(self._largest_bytes, table_bytes)
            is_due |= self._largest_bytes - table_bytes > due_bytes
        return is_due and now >= self._paused_until

    def _table_bytes(self, replica: Replica) -> int:
        """Return the size of the tables. Cached while idle, as measuring visits every group."""
        if replica.applied != self._measured_at:
            self._measured_at = replica.applied
            self._measured_bytes = replica.table_bytes
        return self._measured_bytes

    def are_too_many(self, replica: Replica) -> bool:
        """Return whether entries must wait until the rows being written are freed."""
        if self._frozen_weight is None:
            return False
        most = 2 * max(self.limit_bytes, self._disk.due_weight)
        size = self._disk.log_weight - self._frozen_weight + _changed_bytes(replica)
        earned = min(self.steps * _ROOM_PER_STEP, _MAX_ROOM_IN_LIMITS * self.limit_bytes)
        return size > max(most, earned, self.moving_bytes, MIN_WAIT_BYTES)

    def begin(self, replica: Replica) -> None:
        """Record the start of a checkpoint that writes rows."""
        self._frozen_weight = self._disk.log_weight
        self._largest_bytes = replica.table_bytes
        self.steps = 0
        self.replay_s = 0.0
        self.moving_bytes = 0 if replica.is_in_file else replica.table_bytes

    def end(self) -> None:
        """Record that the checkpoint finished or failed."""
        self._frozen_weight = None
        self.moving_bytes = 0

    @property
    def is_postponed(self) -> bool:
        """Whether the pause started by `postpone` is still in effect."""
        return time.monotonic() < self._paused_until

    def postpone(self) -> None:
        """Postpone the next checkpoint because the disk ran out of space."""
        self._paused_until = time.monotonic() + _NO_ROOM_PAUSE_S


def _changed_bytes(replica: Replica) -> int:
    return 0 if replica.stored is None else replica.stored.cache.changed_bytes


class PendingCheckpoint:
    """A copy of `replica` that is not yet on disk.

    The caller must hold the citizen's lock. `entries_wait` returns whether log entries are waiting
    for this checkpoint to finish. `history_cut` is passed to `copy_history`.
    """

    def __init__(
        self,
        state: CitizenState,
        replica: Replica,
        disk: Disk,
        record: AppliedRecord,
        changed_rows: ChangedRows,
        entries_wait: Callable[[], bool],
        history_cut: Position,
    ) -> None:
        assert state.state_file is not None
        self._state = state
        self._state_file: OwnStateFile = state.state_file
        self._replica = replica
        self._disk = disk
        self._record = record
        self._changed_rows = changed_rows
        self._entries_wait = entries_wait
        self._position = replica.applied
        self._trim_point = state.legislator.minimum
        self._last_recorded = record.last
        self._history = copy_history(state.applied_log, history_cut)
        self._rows: Checkpoint | None = None  # the frozen changes, if tables go to the state file
        self._snapshot: object  # only the head of the state if `_rows` is set
        if replica.is_in_file or changed_rows.should_move(replica, at_once=True):
            changed_rows.begin(replica)
            self._rows, self._snapshot = replica.checkpoint()
        else:
            self._snapshot = replica.snapshot()

    def schedule(self) -> Callable[[], Position | None]:
        """Return a function that finishes the checkpoint when called without the lock.

        The function returns the checkpoint's position, or None if the disk did not adopt it. It can
        raise `NoRoom`, or `Outdated` if the citizen has since dropped this replica.

        The caller of `schedule` must still hold the lock. The rows must be queued for the state
        file now, or a later digest could read the file before they are written.
        """
        if self._rows is None:
            return self._write
        return self._state_file.submit(self._write).result

    def _write(self) -> Position | None:
        writer = self._disk.begin()
        # Do not use a bound method here: the writer would keep the frozen rows in memory.
        writer.is_outdated = partial(_is_outdated, self._state, self._replica, self._disk)
        if self._rows is None:
            self._write_snapshot(writer)
        else:
            self._write_with_rows(writer, self._rows)
        if not self._disk.adopt(writer, self._position, self._trim_point):
            return None
        with self._state.lock:
            on_disk(self._record.drop_before, self._last_recorded)
        return self._position

    def _write_snapshot(self, writer: CheckpointWriter) -> None:
        """Write the state, the entries beyond it, and the history that streams and watches use."""
        seal_into(writer, self._take_snapshot())
        writer.end_state()
        seal_into(writer, (), VERSION)  # only a snapshot from a donor has entries beyond the state
        for part in self._history:
            seal_into(writer, part, VERSION)

    def _take_snapshot(self) -> object:
        """Return the snapshot and drop the reference, so it is freed as soon as it is written."""
        snapshot = self._snapshot
        self._snapshot = None
        return snapshot

    def _write_with_rows(self, head: CheckpointWriter, rows: Checkpoint) -> None:
        """Write the head, then the rows.

        On failure, the tables keep their changes for the next checkpoint.
        """
        tables = self._replica.stored
        assert tables is not None
        is_conversion = not self._replica.is_in_file  # the tables are moving to the file
        label = new_label(self._position)
        try:
            self._write_snapshot(head)
            self._disk.add_label(head, label)
            self._state_file.write(tables, rows, label, partial(self._on_step, head, Pacer()))
        except Exception:
            self._disk.give_up(head)
            with self._state.lock:
                if not head.is_outdated():
                    tables.give_up()
                self._changed_rows.end()
            if is_conversion:
                self._state_file.delete_unused()
            raise
        with self._state.lock:
            tables.finish(rows)
            self._changed_rows.end()
            if not head.is_outdated():
                self._state_file.maintain(tables)

    def _on_step(self, head: CheckpointWriter, pause: Pacer) -> bool:
        """Count the rows just written and yield to the citizen's other threads.

        Returns whether entries are waiting, in which case it does not pause. Can raise `Outdated`.
        """
        self._disk.checkpoint_bytes += _STEP_BYTES
        self._changed_rows.steps += 1
        if head.is_outdated():
            raise Outdated
        pause.share = 0.0 if self._entries_wait() else _PAUSE_SHARE
        pause()
        return self._entries_wait()


def _is_outdated(state: CitizenState, replica: Replica, disk: Disk) -> bool:
    return state.applied_log.replica is not replica or disk.is_stopped
