"""Writes a single checkpoint to a citizen's disk.

The citizen must keep responding during a checkpoint. The state is therefore copied with the lock
held, which is fast because large mappings are only frozen, and another thread writes the copy
without the lock.

If the tables are in memory, the whole state is written to the citizen's own file. If they are in
the state file, the checkpoint has two parts. First the *head*, which is everything except the
tables, is written to the citizen's file. Then the changed rows are committed to the state file, at
which point the checkpoint takes effect. `storage.pairing` explains the label that links the two
parts.
"""

from collections.abc import Callable
from functools import partial

from paxos_ray.citizen.changed_rows import ChangedRows
from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.core import Position
from paxos_ray.machines import Replica
from paxos_ray.machines.stored.tables import Checkpoint
from paxos_ray.serving.history import copy_history
from paxos_ray.serving.pauses import Pacer
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.disk import CheckpointWriter, Disk, Outdated
from paxos_ray.storage.disk_waits import on_disk
from paxos_ray.storage.pairing import new_label
from paxos_ray.wire.codec import VERSION, seal_into

_STEP_BYTES = 1 << 15  # approximate size of the rows written per step
_PAUSE_SHARE = 0.5  # pause between steps, as a fraction of their duration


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
