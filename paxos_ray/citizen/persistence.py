"""Keeps a citizen's promises and its log on the disk, so that it can restart as the same voter.

`storage.disk` writes each change of the Legislator in the background, by the rules in
`storage.journal`. This module connects that to the citizen. It holds back entries and the outcomes
of calls until they are durable, since no client may learn of a write that a crash could undo.

It also decides when a *checkpoint* is written: a copy of the state on the disk, after which the log
before it is no longer needed for a restart. `pending_checkpoint` writes one, and `restart` reads it
again. While a checkpoint writes rows, further changes pile up in memory. If they become too many
(`changed_rows`), committed entries wait before they are applied.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from urllib.parse import unquote

from paxos_ray.citizen.changed_rows import ChangedRows
from paxos_ray.citizen.pending_checkpoint import PendingCheckpoint
from paxos_ray.citizen.removal import Removal
from paxos_ray.citizen.restart import Restart
from paxos_ray.citizen.state import CitizenState
from paxos_ray.core import Position
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Outcome
from paxos_ray.machines import Replica
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.directory import claim_directory
from paxos_ray.storage.disk import CheckpointWriter, Disk, NoRoom, Outdated
from paxos_ray.storage.file import (
    CitizenFile,
    FileOwner,
    delete_files,
    file_name,
    size_on_disk,
)
from paxos_ray.storage.pairing import check_if_suspect, finish_checkpoint, new_label
from paxos_ray.wire.codec import VERSION, seal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.reports import CitizenReport

log = logging.getLogger("paxos_ray")

PROOF = "storage"
"""The purpose of the signature in a file, which shows whether its reader knows the secret."""

_BACKLOG_STEP = 1 << 20  # bytes of waiting entries that are applied at once: more than a pulse adds
_MAX_CONVERSION_SHARE = 0.99  # the file gets larger than its rows, so the estimate can exceed 1
_FILE_LOCK_TIMEOUT_S = 5.0  # a process that lists the files may have locked this one


class Persistence:
    """The file of a citizen of a stored island. Opens it in `directory`, or creates it; the caller
    holds the lock. Raises `StorageError`: without its earlier promises, a citizen must not vote."""

    def __init__(self, state: CitizenState, directory: str) -> None:
        self._state = state
        identity, sync = state.identity, state.settings.storage_sync
        path = Path(directory) / file_name(identity.id, identity.cookie)
        if not state.surroundings.is_guest:
            claim_directory(path.parent, identity.republic)
        self.is_restart = identity.returns or state.surroundings.was_restarted
        """Whether the citizen has run before, and must `resume`."""
        if self.is_restart:
            file = CitizenFile(path, sync=sync, wait_s=_FILE_LOCK_TIMEOUT_S)
        else:
            file = CitizenFile(path, _new_owner(state, path), sync)
            state.legislator.stored(state.clock.now(), NOTHING)  # tells it that there is a disk
        try:
            if self.is_restart:
                finish_checkpoint(file)  # `Disk` would delete a checkpoint that is not adopted
                check_if_suspect(file)
            self.record = AppliedRecord(path, sync)
        except BaseException:
            file.close(is_orderly=False)
            raise
        assert state.state_file is not None
        self._state_file = state.state_file
        self._removal = state.state_file.removal
        on_failure = partial(_end_citizen, self._removal, state.end)
        self.disk = Disk(file, on_failure, state.absence_bytes, self.is_restart)
        state.on_failure.append(self.disk.halt)
        self._changed_rows = ChangedRows(self.disk, state.settings.limits.cache_bytes)
        self.altered = ""
        """How the replay of the log differed from its first run, see `Holdings`."""
        self.was_synced = False
        """Whether it has resumed from a file whose writes were synced before their answers."""
        self.waits_for_rows = False
        """Whether committed entries are not applied yet because of a checkpoint. Either they wait
        for it to free its rows, or it has ended and they are still being applied in steps."""
        self._held_back: Sequence[Outcome] = ()  # outcomes that are not durable yet
        self._is_checkpointing = False  # whether a thread for a checkpoint is under way
        self._history_cut = NOTHING  # the history up to here stays in memory only

    def resume(self) -> None:
        """Restore the replica and the Legislator from the file. Raises `StorageError`."""
        resumed = Restart(self._state, self.disk, self.record, self._changed_rows).run()
        self.altered = resumed.altered
        self.was_synced = resumed.was_synced

    # -- the log; the caller holds the citizen's lock -----------------------------------------

    def durable_part(
        self, outcomes: Sequence[Outcome], top: Position | None
    ) -> tuple[Sequence[Outcome], Position | None]:
        """Limit the Legislator's decisions to what is safe to act on. It has decided the `outcomes`
        of proposals, and committed its log up to `top`.

        Returns the outcomes that may be passed on now, including any that an earlier call has held
        back, and the position up to which the log may be applied."""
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
        """The position up to which entries that have waited for a checkpoint may be applied now.

        While they `must_wait`, none is. After that, only a few are applied at a time, so that the
        citizen answers in between, and the next checkpoint can begin in time."""
        legislator = self._state.legislator
        applied = self._state.applied_log.replica.applied
        step = () if must_wait else legislator.log.since(applied, _BACKLOG_STEP, _BACKLOG_STEP)
        end = min(top, step[-1].position if step else applied)
        self.waits_for_rows = end < top and legislator.stateful
        return end

    def report_stored(self, now: int) -> None:
        """Tell the Legislator how far the log is both applied and on the disk."""
        legislator, top = self._state.legislator, self.disk.top
        if legislator.stateful:
            top = min(top, self._state.applied_log.replica.applied)
        if top != legislator.stored_top:
            legislator.stored(now, top)

    def add_to_report(self, report: CitizenReport) -> CitizenReport:
        """This report, with the fields that describe the files."""
        disk, entries = self.disk, self._state.legislator.log
        unwritten = entries.after(disk.top)
        is_in_file = self._state.applied_log.replica.is_in_file
        moving_bytes = self._changed_rows.moving_bytes
        file_bytes = self._state_file.size_bytes if is_in_file or moving_bytes else None
        conversion = None  # while the tables move to the state file: the share that is there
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
        """Make a donor's snapshot the first checkpoint. The `replica` has installed it, its state
        is at `position`, and `copy` has stored its bytes as they arrived.

        It must be on the disk before others learn that this citizen has the state. Raises
        `LookupError` if the log does not continue it, and `NoRoom`."""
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
            self._lacks_erasure(replica.erased_at) and self.disk.is_ready and self.has_room
        ):
            self._start_checkpoint()

    def _is_due(self, replica: Replica) -> bool:
        """Whether enough has changed since the last checkpoint, or the tables have grown so large
        that they should move from memory to the state file."""
        if replica.is_in_file:
            return self._changed_rows.are_due(replica)
        if self._changed_rows.should_move(replica):
            return True
        # If the state has grown with the log, a checkpoint would only write the same bytes again.
        # The two can be compared only once all of the log on the disk is applied to the state.
        disk = self.disk
        return (
            disk.is_due and disk.log_outweighs(replica.actor_bytes) and disk.top <= replica.applied
        )

    def write_erasure(self, position: Position) -> Position | None:
        """Start a checkpoint if the state file still has the rows of an erased actor, which a copy
        of the file would get. The caller holds the lock.

        `position` is that of the erasure, or `NOTHING` for the latest one. Returns the position
        that the caller must wait for, or None if the file has no such rows."""
        replica = self._state.applied_log.replica
        erased_at = replica.erased_at if position == NOTHING else position
        has_file = replica.is_in_file or self._changed_rows.moving_bytes
        if not (has_file and self._lacks_erasure(erased_at)):
            return None
        if self.has_room and not self._is_checkpointing:
            self._start_checkpoint()
        return erased_at

    @property
    def has_room(self) -> bool:
        """False for a while after a checkpoint has lacked the disk space."""
        return not self._changed_rows.is_postponed

    def _lacks_erasure(self, erased_at: Position | None) -> bool:
        """Whether the last checkpoint is from before this erasure, and so has the erased data."""
        return erased_at is not None and (self.disk.checkpoint or NOTHING) < erased_at

    def _start_checkpoint(self) -> None:
        self._is_checkpointing = True
        thread = threading.Thread(target=self._try_checkpoint, name="checkpoint", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:  # too many threads: the next tick tries again
            if threading.main_thread().is_alive():  # Python starts none at the program's end
                log.warning("the checkpoint is postponed: %s", error)
            self._is_checkpointing = False

    def rows_if_due(self, applied_s: float = 0.0) -> None:
        """Call this after entries were applied, which took `applied_s` of processor time. If the
        tables are in the state file, it starts a checkpoint that is due. Otherwise changed rows
        could fill the memory before the next tick, since only the leader has frequent ticks."""
        self._changed_rows.replay_s += applied_s
        # Before a coordinator calls, a checkpoint would make an unfinished restore look complete.
        if self._state.applied_log.replica.is_in_file and self._state.has_coordinator:
            self.checkpoint_if_due()

    def save(self) -> Position | None:
        """Write a checkpoint before a shutdown, so that the next start replays less of the log, and
        can use another Python. Returns its position; None if this citizen lacks the state, or the
        disk space for it."""
        position = self._try_checkpoint(portable=True)
        self.disk.truncate_wal()
        if self._state.applied_log.replica.is_in_file:
            with suppress(StorageError):  # the changes then stay in the write-ahead log
                self._state_file.file.truncate_wal()
        return position

    def checkpoint_without_history(self, cut: Position) -> bool:
        """Write a checkpoint now. It and all later ones omit the history up to `cut`. Returns
        whether it was written. The caller must not hold the lock."""
        with self._state.lock:
            if not self.has_room:
                return False
            self._history_cut = max(self._history_cut, cut)
            self._is_checkpointing = True
        return self._try_checkpoint() is not None

    def store_initial_state(self) -> None:
        """Write the state after which the log of a recovered island begins. Raises `StorageError`:
        without it, the island must not replace the one before."""
        try:
            self._checkpoint()
        except NoRoom as error:
            if not self.disk.may_reply:
                self.disk.flush()  # or else the next write would end the process without the error
            self.delete()
            raise StorageError(error.path, error.why) from None

    def _try_checkpoint(self, portable: bool = False) -> Position | None:
        """Call `_checkpoint`, but return None after failures that do the citizen no harm: its log
        still has all that the checkpoint would have had."""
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
                self._removal.await_kill()
            raise

    def _checkpoint(self, portable: bool = False) -> Position | None:
        """Write a checkpoint of the present state, and return its position. Another Python can read
        it only if it is `portable`, which takes longer. Raises `NoRoom`."""
        state, disk = self._state, self.disk
        try:
            with disk.checkpoint_lock:
                with state.lock:
                    if disk.is_stopped or not state.legislator.stateful:
                        return None
                    replica = state.applied_log.replica
                    if portable:
                        replica.renew()  # replaces what only this Python could load
                    write = self._begin_checkpoint(replica)
                return write()
        finally:
            self._is_checkpointing = False

    def _begin_checkpoint(self, replica: Replica) -> Callable[[], Position | None]:
        """Copy the state; the caller holds the lock. Returns a function that writes the copy."""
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

    # -- the end ------------------------------------------------------------------------------

    def check_ownership(self) -> None:
        """End the citizen if its file was deleted, or if another process has opened it."""
        try:
            self.disk.file.check_ownership()
        except StorageError as error:
            _end_citizen(self._removal, self._state.end, error)

    def close(self) -> None:
        """End the threads that use the files, and close these. The caller must not hold the
        lock."""
        self.disk.stop()
        with self.disk.checkpoint_lock:
            self._state_file.stop()
            with self._state.lock, ExitStack() as files:
                self._state.has_ended = True
                for file in (self.record, self.disk, self._state_file):
                    files.callback(file.close)

    def delete(self) -> None:
        """Delete the file: this citizen has left the island. It can write nothing after that."""
        self._removal.has_begun = True
        self._state_file.maintain(None)
        delete_files(self.disk.file.path)


def _new_owner(state: CitizenState, path: Path) -> FileOwner:
    """The description of a citizen that its new file at `path` begins with."""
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


def _end_citizen(removal: Removal, end: Callable[[str], None], error: StorageError) -> None:
    """End a citizen that cannot write: it could not keep its promises after a restart."""
    removal.await_kill()
    log.critical("this citizen ends, because it cannot write its file: %s", error)
    end(f"its file cannot be written: {error.why}")
