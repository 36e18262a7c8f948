"""Persists a citizen's promises and log so that it can restart as the same voter.

`storage.disk` writes each Legislator change in the background, following the rules in
`storage.journal`. This module connects it to the citizen. Entries and call outcomes are held back
until they are durable, because a client must never see a write that a crash could undo.

This module also decides when to write a *checkpoint*: an on-disk copy of the state that makes the
preceding log unnecessary for a restart. `pending_checkpoint` writes checkpoints, and `restart`
reads them. While a checkpoint is writing rows, new changes accumulate in memory. If there are too
many (`ChangedRows`), committed entries wait before being applied.
"""

import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from urllib.parse import unquote

from paxos_ray.citizen.pending_checkpoint import ChangedRows, PendingCheckpoint
from paxos_ray.citizen.restart import Restart
from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.core import Position
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Outcome
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.directory import claim_directory, write_ignore_file
from paxos_ray.storage.disk import CheckpointWriter, Disk, NoRoom, Outdated
from paxos_ray.storage.disk_space import write_problem
from paxos_ray.storage.file import (
    CitizenFile,
    FileOwner,
    delete_files,
    file_name,
    size_on_disk,
)
from paxos_ray.storage.pairing import check_if_suspect, finish_checkpoint, new_label
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import VERSION, seal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.reports import CitizenReport

PROOF = "storage"
"""The signing purpose for a file's signature, which shows whether a reader knows the secret."""

_BACKLOG_STEP = 1 << 20  # backlog bytes applied per step; more than one pulse adds
_MAX_CONVERSION_SHARE = 0.99  # the file gets larger than its rows, so the estimate can exceed 1
_FILE_LOCK_TIMEOUT_S = 5.0  # a process that is listing the files may hold this file's lock


class Persistence:
    """Manages the file of a citizen on a stored island.

    The constructor opens or creates the file in `directory`, and must be called with the lock held.
    It raises `StorageError` on failure, because a citizen must not vote without its earlier
    promises.
    """

    def __init__(self, state: CitizenState, directory: str) -> None:
        self._state = state
        identity, sync = state.identity, state.settings.storage_sync
        path = Path(directory) / file_name(identity.id, identity.cookie)
        if not state.surroundings.is_guest:
            claim_directory(path.parent, identity.republic)
        # Starting writes so little that it can succeed on a full disk. The next entries would then
        # stop the citizen again, and Ray would restart it forever instead of reporting it dead.
        if state.surroundings.was_restarted and (why := write_problem(path.parent)):
            raise StorageError(path, f"its disk cannot be written: {why}")
        write_ignore_file(path.parent, sync)
        self.is_restart = identity.returns or state.surroundings.was_restarted
        """Whether the citizen has run before and must call `resume`."""
        if self.is_restart:
            file = CitizenFile(path, sync=sync, wait_s=_FILE_LOCK_TIMEOUT_S)
        else:
            file = CitizenFile(path, _new_owner(state, path), sync)
            state.legislator.stored(state.clock.now(), NOTHING)  # signals that there is a disk
        try:
            if self.is_restart:
                finish_checkpoint(file)  # `Disk` would delete an unadopted checkpoint
                check_if_suspect(file)
            self.record = AppliedRecord(path, sync)
        except BaseException:
            file.close(is_orderly=False)
            raise
        assert state.state_file is not None
        self._state_file = state.state_file
        on_failure = partial(_end_citizen, self._state_file, state.end)
        self.disk = Disk(file, on_failure, state.absence_bytes, self.is_restart)
        state.on_failure.append(self.disk.halt)
        self._changed_rows = ChangedRows(self.disk, state.settings.limits.cache_bytes)
        self.altered = ""
        """How the log's replay differed from its original execution. See `Holdings`."""
        self.was_synced = False
        """Whether the citizen resumed from a file whose writes were fsynced before responding."""
        self.waits_for_rows = False
        """Whether a checkpoint is delaying committed entries.

        Either the entries are waiting for the checkpoint to free its rows, or it has finished and
        the backlog is still being applied in steps.
        """
        self._held_back: Sequence[Outcome] = ()  # outcomes that are not durable yet
        self._is_checkpointing = False  # whether a checkpoint is being written
        self._history_cut = NOTHING  # the history up to here stays in memory only

    def resume(self) -> None:
        """Restore the replica and the Legislator from the file. Raises `StorageError`."""
        restart = Restart(self._state, self.disk, self.record, self._changed_rows)
        self.altered, self.was_synced = restart.run()

    # -- the log; the caller holds the citizen's lock -----------------------------------------

    def durable_part(
        self, outcomes: Sequence[Outcome], top: Position | None
    ) -> tuple[Sequence[Outcome], Position | None]:
        """Restrict the Legislator's decisions to those that are safe to act on.

        `outcomes` are the decided proposals, and `top` is the end of the committed log.

        Returns the outcomes that can be released now, including any that earlier calls held back,
        and the position up to which the log can be applied.
        """
        disk = self.disk
        disk.follow(self._state.legislator)
        replica = self._state.applied_log.replica
        must_wait = self._is_checkpointing and self._changed_rows.are_too_many(replica)
        if top is not None and (must_wait or self.waits_for_rows):
            top = self._step_towards(top, must_wait)
        elif disk.may_apply and not self._held_back:
            return outcomes, top  # the usual case: nothing has to wait
        if not disk.may_apply and top is not None:
            top = min(top, disk.top)
        waiting = (*self._held_back, *outcomes)
        durable = [outcome for outcome in waiting if _is_durable(outcome, top)]
        self._held_back = [outcome for outcome in waiting if not _is_durable(outcome, top)]
        return durable, top

    def _step_towards(self, top: Position, must_wait: bool) -> Position:
        """Return how far the entries delayed by a checkpoint can be applied now.

        While `must_wait` is true, none are applied. Afterward they are applied a few at a time, so
        that the citizen stays responsive and the next checkpoint can start in time.
        """
        legislator = self._state.legislator
        applied = self._state.applied_log.replica.applied
        step = () if must_wait else legislator.log.since(applied, _BACKLOG_STEP, _BACKLOG_STEP)
        end = min(top, step[-1].position if step else applied)
        self.waits_for_rows = end < top and legislator.stateful
        return end

    def report_stored(self, now: int) -> None:
        """Tell the Legislator how much of the log is both applied and on disk."""
        legislator, top = self._state.legislator, self.disk.top
        if legislator.stateful:
            top = min(top, self._state.applied_log.replica.applied)
        if top != legislator.stored_top:
            legislator.stored(now, top)

    def add_to_report(self, report: CitizenReport) -> CitizenReport:
        """Return `report` with the storage fields filled in."""
        disk, entries = self.disk, self._state.legislator.log
        unwritten = entries.after(disk.top)
        is_in_file = self._state.applied_log.replica.is_in_file
        moving_bytes = self._changed_rows.moving_bytes
        file_bytes = self._state_file.size_bytes if is_in_file or moving_bytes else None
        conversion = None  # the fraction moved so far, while tables move to the state file
        if moving_bytes:
            conversion = min((file_bytes or 0) / moving_bytes, _MAX_CONVERSION_SHARE)
        return report._replace(
            storage_file=str(disk.file.path),
            storage_bytes=size_on_disk(disk.file.path),
            storage_lag=len(entries if unwritten is None else unwritten),
            checkpoint=disk.checkpoint,
            storage_writes=disk.writes,
            state_file_bytes=file_bytes,
            lacks_page_sums=self._state_file.lacks_page_sums or not disk.file.has_page_sums,
            scanned_at=self._state_file.scanned_at,
            conversion=conversion,
        )

    # -- checkpoints --------------------------------------------------------------------------

    def adopt_snapshot(self, copy: CheckpointWriter, position: Position, replica: Replica) -> None:
        """Make a donor's snapshot the first checkpoint.

        `replica` has installed the snapshot, whose state is at `position`, and `copy` stored its
        bytes as they arrived.

        The snapshot must be on disk before others learn that this citizen has the state. Raises
        `LookupError` if the log does not continue from it, or `NoRoom`.
        """
        legislator = self._state.legislator
        self.disk.follow(legislator)
        if replica.is_in_file:
            label = new_label(position)
            self.disk.add_label(copy, label)
            self._state_file.set_label(label)
        if not self.disk.adopt(copy, position, legislator.minimum):
            raise LookupError("the log does not continue from the stored snapshot")
        if replica.is_in_file:
            self._state_file.maintain(replica.stored)

    def checkpoint_if_due(self) -> None:
        """Write a checkpoint in the background, if one is due."""
        if not self._state.legislator.stateful or self._is_checkpointing:
            return
        replica = self._state.applied_log.replica
        if self._is_due(replica) or (
            self._checkpoint_predates(replica.erased_at) and self.disk.is_ready and self.has_room
        ):
            self._start_checkpoint()

    def _is_due(self, replica: Replica) -> bool:
        """Return whether a checkpoint is due.

        One is due when enough has changed since the last one, or when the tables are large enough
        to move from memory to the state file.
        """
        if replica.is_in_file:
            return self._changed_rows.are_due(replica)
        if self._changed_rows.should_move(replica):
            return True
        # If the state grew along with the log, a checkpoint would just rewrite the same bytes. The
        # two sizes are comparable only once the entire on-disk log has been applied.
        disk = self.disk
        return (
            disk.is_due and disk.log_outweighs(replica.actor_bytes) and disk.top <= replica.applied
        )

    def write_erasure(self, position: Position) -> Position | None:
        """Start a checkpoint if the state file still contains an erased actor's rows.

        A copy of the file would otherwise include those rows. The caller must hold the lock.

        `position` is the erasure's position, or `NOTHING` for the latest erasure. Returns the
        position that the caller must wait for, or None if the file has no such rows.
        """
        replica = self._state.applied_log.replica
        erased_at = replica.erased_at if position == NOTHING else position
        has_file = replica.is_in_file or self._changed_rows.moving_bytes
        if not (has_file and self._checkpoint_predates(erased_at)):
            return None
        if self.has_room and not self._is_checkpointing:
            self._start_checkpoint()
        return erased_at

    @property
    def has_room(self) -> bool:
        """False for a while after a checkpoint runs out of disk space."""
        return not self._changed_rows.is_postponed

    def _checkpoint_predates(self, erased_at: Position | None) -> bool:
        """Return whether the last checkpoint predates the erasure and so still has the data."""
        return erased_at is not None and (self.disk.checkpoint or NOTHING) < erased_at

    def _start_checkpoint(self) -> None:
        self._is_checkpointing = True
        try:
            self._state.background.start("checkpoint", self._try_checkpoint)
        except RuntimeError as error:  # too many threads: the next tick tries again
            if threading.main_thread().is_alive():  # Python cannot start threads during exit
                log.warning("the checkpoint is postponed: %s", error)
            self._is_checkpointing = False

    def rows_if_due(self, applied_s: float = 0.0) -> None:
        """Start a checkpoint if one is due and the tables are in the state file.

        Call this after applying entries, with the CPU time they used as `applied_s`. Only the
        leader ticks frequently, so changed rows could otherwise fill memory before the next tick.
        """
        self._changed_rows.replay_s += applied_s
        # Before a coordinator calls, a checkpoint would make an unfinished restore look complete.
        if self._state.applied_log.replica.is_in_file and self._state.has_coordinator:
            self.checkpoint_if_due()

    def save(self) -> Position | None:
        """Write a checkpoint before shutdown and return its position.

        The next start then replays less of the log and can use a different Python version. Returns
        None if this citizen does not have the state or enough disk space.
        """
        position = self._try_checkpoint(portable=True)
        self.disk.truncate_wal()
        if self._state.applied_log.replica.is_in_file:
            with suppress(StorageError):  # the changes then stay in the write-ahead log
                self._state_file.file.truncate_wal()
        return position

    def checkpoint_without_history(self, cut: Position) -> bool:
        """Write a checkpoint now and return whether it was written.

        This checkpoint and all later ones omit the history up to `cut`. The caller must not hold
        the lock.
        """
        with self._state.lock:
            if not self.has_room:
                return False
            self._history_cut = max(self._history_cut, cut)
            self._is_checkpointing = True
        return self._try_checkpoint() is not None

    def store_initial_state(self) -> None:
        """Write the state that a recovered island's log starts from.

        Raises `StorageError` on failure, because the island must not replace its predecessor
        without that state.
        """
        try:
            self._checkpoint()
        except NoRoom as error:
            if not self.disk.may_reply:
                # Otherwise the next write would kill the process without reporting the error.
                self.disk.flush()
            self.delete()
            raise StorageError(error.path, error.why) from None

    def _try_checkpoint(self, portable: bool = False) -> Position | None:
        """Call `_checkpoint`, but return None after a harmless failure.

        In that case, the log still contains everything that the checkpoint would have.
        """
        try:
            return self._checkpoint(portable)
        except NoRoom as error:
            log.warning("%s", error)
            self._changed_rows.postpone()
            return None
        except Outdated:
            return None
        except Exception as error:
            if self._state.has_ended:
                return None
            if isinstance(error, OSError):
                self._state_file.await_kill()
            raise

    def _checkpoint(self, portable: bool = False) -> Position | None:
        """Write a checkpoint of the current state and return its position.

        Other Python versions can read it only if `portable` is true, which is slower. Can raise
        `NoRoom`.
        """
        state, disk = self._state, self.disk
        try:
            with disk.checkpoint_lock:
                with state.lock:
                    if disk.is_stopped or not state.legislator.stateful:
                        return None
                    replica = state.applied_log.replica
                    if portable:
                        replica.renew()  # replaces data that only this Python version can load
                    write = self._begin_checkpoint(replica)
                return write()
        finally:
            self._is_checkpointing = False

    def _begin_checkpoint(self, replica: Replica) -> Callable[[], Position | None]:
        """Copy the state and return a function that writes it. The caller must hold the lock."""
        pending = PendingCheckpoint(
            self._state,
            replica,
            self.disk,
            self.record,
            self._changed_rows,
            entries_wait=lambda: self.waits_for_rows,
            history_cut=self._history_cut,
        )
        return pending.schedule()

    # -- shutdown -----------------------------------------------------------------------------

    def check_ownership(self) -> None:
        """Stop the citizen if its file was deleted or opened by another process."""
        try:
            self.disk.file.check_ownership()
        except StorageError as error:
            _end_citizen(self._state_file, self._state.end, error)

    def close(self) -> None:
        """Stop the threads that use the files, then close the files.

        The caller must not hold the lock.
        """
        self.disk.stop()
        with self.disk.checkpoint_lock:
            self._state_file.stop()
            with self._state.lock, ExitStack() as files:
                self._state.has_ended = True
                for file in (self.record, self.disk, self._state_file):
                    files.callback(file.close)

    def delete(self) -> None:
        """Delete the file of a citizen that left the island. No writes are possible afterward."""
        self._state_file.is_removed = True
        self._state_file.maintain(None)
        delete_files(self.disk.file.path)


def _new_owner(state: CitizenState, path: Path) -> FileOwner:
    """Return the header that describes a citizen in its new file at `path`."""
    identity = state.identity
    return FileOwner(
        id=identity.id,
        republic=identity.republic,
        cookie=identity.cookie,
        island=unquote(path.parent.name),
        proof=state.credentials.under(identity.republic).sign(PROOF, b""),
        about=seal((state.settings, state.target), version=VERSION),
    )


def _is_durable(outcome: Outcome, top: Position | None) -> bool:
    return outcome.position is None or (top is not None and outcome.position <= top)


def _end_citizen(file: OwnStateFile, end: Callable[[str], None], error: StorageError) -> None:
    """Stop a citizen that cannot write, since it could not keep its promises after a restart."""
    file.await_kill()
    log.critical("this citizen is stopping because it cannot write its file: %s", error)
    end(f"its file cannot be written: {error.why}")
