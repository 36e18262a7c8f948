"""Persists a citizen's state before it replies, so that it can restart under the same identity, and
writes its checkpoints. See `storage.journal` for the rules."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from paxos_ray.citizen.changed_rows import ChangedRows
from paxos_ray.citizen.removal import Removal
from paxos_ray.citizen.replay import Replayed, explain_unusable_state, read_with_applied, replay_log
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.citizen.state import CitizenState
from paxos_ray.core import Entry, Position
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Kept, Outcome
from paxos_ray.machines import ClassNeeded, InvalidSnapshot, Replica
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.stored.tables import Checkpoint
from paxos_ray.serving.history import copy_history, restore_history
from paxos_ray.serving.pauses import Pacer
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.copy_totals import check_totals
from paxos_ray.storage.directory import claim_directory
from paxos_ray.storage.disk import CheckpointWriter, Disk, NoRoom, Outdated
from paxos_ray.storage.disk_waits import on_disk
from paxos_ray.storage.file import (
    CitizenFile,
    FileOwner,
    StoredLog,
    decode_options,
    delete_files,
    file_name,
    size_on_disk,
)
from paxos_ray.storage.pairing import check_if_suspect, finish_checkpoint, new_label
from paxos_ray.wire.codec import VERSION, seal, seal_into
from paxos_ray.wire.errors import StorageError

log = logging.getLogger("paxos_ray")

PROOF = "storage"
"""The purpose of the signature in a file, which shows whether its reader knows the secret."""

_STEP_BYTES = 1 << 15  # about those of the rows in one step of a checkpoint
_PAUSE_SHARE = 0.5  # of the time that writing rows takes
_BATCH_WEIGHT = 2 << 20  # more than that of the entries in one pulse
_BACKLOG_STEP = 1 << 20  # bytes: more than a pulse adds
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
            proof = state.credentials.under(identity.republic).sign(PROOF, b"")
            options = seal((state.settings, state.target), version=VERSION)
            owner = FileOwner(*identity[:3], unquote(path.parent.name), proof, options)
            file = CitizenFile(path, owner, sync)
            state.legislator.stored(state.clock.now(), NOTHING)
        try:
            if self.is_restart:
                finish_checkpoint(file)  # before `Disk` deletes its pieces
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
        """Whether entries wait until a checkpoint has freed its rows, or are left from that."""
        self._held_back: Sequence[Outcome] = ()  # outcomes that are not durable yet
        self._is_checkpointing = False

    # -- restarts -----------------------------------------------------------------------------

    def resume(self) -> None:
        """Restore the replica and the Legislator from the file. Raises `StorageError`."""
        state, disk, file = self._state, self.disk, self.disk.file
        file.check_structure()
        file.head()  # raises an error if the log has lost its end
        owner, stateful = file.owner(), file.has_state()
        options = decode_options(owner.about)
        self.was_synced = options is not None and options[0].storage_sync
        # The log can be as large as the state. Only the part that the island may not have trimmed
        # is kept in memory, and the limits of the leader bound that part.
        tail = 0
        if stateful and options is not None:
            limits = options[0].limits
            tail = file.place_of_tail(limits.log_bytes + limits.queue_bytes + _BATCH_WEIGHT)
        stored = read_with_applied(file, self.record, tail)
        government = stored.government
        if government is None or not government.lists(owner.id, owner.cookie):
            file.delete()
            raise StorageError(file.path, "this citizen was removed from the island")
        size, replayed = 0, Replayed()
        if stateful:
            # With the same Python, the log was checked before, or written with it.
            is_checked = options is not None and options[0].python == PYTHON
            size, replayed = self._rebuild(stored, tail, is_checked)
        self.altered = replayed.altered
        disk.add_page_sums()  # only now: after a failed start, the earlier release can go on
        if state.applied_log.replica.is_in_file:
            self._state_file.file.add_page_sums(check_totals)
            if options is None or options[0].launch != state.settings.launch:
                self._state_file.file.renew_id()
            self._state_file.maintain(state.applied_log.replica.stored)
        owner = file.start_again()
        disk.store_options(state.settings, state.target)
        assert stored.start is not None
        kept = Kept(
            *(owner.republic, owner.cookie, stored.start, stored.entries, stored.promised),
            *(stored.register, stateful, owner.starts),
        )
        state.legislator.resume(state.clock.now(), kept)
        disk.resume(state.legislator, stored.reflected, size, replayed.weight)

    def _rebuild(self, stored: StoredLog, tail: int, is_checked: bool) -> tuple[int, Replayed]:
        """Restore the checkpoint, and replay the log, which `stored` has from the place `tail` on.
        Returns the size of the checkpoint's state, too."""
        file, applied_log = self.disk.file, self._state.applied_log

        def entries() -> Iterator[Entry]:
            earlier = file.entries_before(tail, stored.reflected or NOTHING)
            return chain(following, earlier, stored.entries)

        try:
            size, following = (0, ()) if stored.reflected is None else self._read_checkpoint()
            if not is_checked:
                accepted = () if stored.register is None else stored.register.entries
                applied_log.replica.check(chain(entries(), accepted))
        except (ClassNeeded, InvalidSnapshot) as error:
            raise StorageError(file.path, explain_unusable_state(error)) from None
        lenient = self._state.identity.accepts_loss and not self._state.surroundings.was_restarted
        began_s = time.thread_time()
        replayed = replay_log(file.path, applied_log, entries(), self.record, lenient)
        self._changed_rows.replay_s = time.thread_time() - began_s
        return size, replayed

    def _read_checkpoint(self) -> tuple[int, Sequence[Entry]]:
        """Restore the state in the checkpoint. Returns its size in bytes, and the entries that the
        checkpoint has beyond it."""
        applied_log, reader = self._state.applied_log, PieceReader(self.disk.file.pieces())
        reader.restore(applied_log.replica)
        applied_log.restart()
        size, following = reader.read_bytes, reader.following()
        restore_history(applied_log, reader.rest())
        return size, following

    # -- the log; the caller holds the lock ---------------------------------------------------

    def durable_part(
        self, outcomes: Sequence[Outcome], top: Position | None
    ) -> tuple[Sequence[Outcome], Position | None]:
        """The outcomes that are durable by now, among these and those that were held back; and the
        position up to which the log may be applied."""
        disk = self.disk
        disk.follow(self._state.legislator)
        replica = self._state.applied_log.replica
        must_wait = self._is_checkpointing and self._changed_rows.are_too_many(replica)
        if top is not None and (must_wait or self.waits_for_rows):
            top = self._step_towards(top, must_wait)
        elif disk.may_apply and not self._held_back:
            return outcomes, top
        if not disk.may_apply and top is not None:
            top = min(top, disk.top)
        waiting = (*self._held_back, *outcomes)
        durable = [outcome for outcome in waiting if _is_durable(outcome, top)]
        self._held_back = [outcome for outcome in waiting if not _is_durable(outcome, top)]
        return durable, top

    def _step_towards(self, top: Position, must_wait: bool) -> Position:
        """How far entries that wait for a checkpoint may be applied now. Afterwards that is a few
        at a time, so that the citizen answers, and the next checkpoint begins in time."""
        legislator, applied = self._state.legislator, self._state.applied_log.replica.applied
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

    def status_fields(self) -> dict[str, Any]:
        """The fields of `CitizenReport` that describe the file."""
        disk, entries = self.disk, self._state.legislator.log
        unwritten = entries.after(disk.top)
        is_in_file = self._state.applied_log.replica.is_in_file
        moving_bytes = self._changed_rows.moving_bytes
        file_bytes = self._state_file.size_bytes if is_in_file or moving_bytes else None
        return {
            "storage_file": str(disk.file.path),
            "storage_bytes": size_on_disk(disk.file.path),
            "storage_lag": len(entries if unwritten is None else unwritten),
            "checkpoint": disk.checkpoint,
            "storage_writes": disk.writes,
            "state_file_bytes": file_bytes,
            "lacks_page_sums": self._state_file.lacks_page_sums or not disk.file.has_page_sums,
            "scanned_at": self._state_file.scanned_at,
            "conversion": min((file_bytes or 0) / moving_bytes, 0.99) if moving_bytes else None,
        }

    # -- checkpoints --------------------------------------------------------------------------

    def adopt_snapshot(self, copy: CheckpointWriter, position: Position, replica: Replica) -> None:
        """Make the copy of the snapshot that `replica` has installed, whose state is at `position`,
        the first checkpoint. It must be on the disk before others learn that this citizen has the
        state. Raises `LookupError` if the log does not continue it, and `NoRoom`."""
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
        disk, replica = self.disk, self._state.applied_log.replica
        if replica.is_in_file:
            is_due = self._changed_rows.are_due(replica)
        else:
            # The state may have grown with the log. A checkpoint would then write the same bytes
            # again. Another thread writes the log, so its last entries may not be in the state yet.
            is_due = self._changed_rows.should_move(replica) or (
                disk.is_due
                and disk.log_outweighs(replica.actor_bytes)
                and disk.top <= replica.applied
            )
        if is_due or (self._lacks_erasure(replica.erased_at) and self._may_write_erasure):
            self._start_checkpoint()

    def write_erasure(self, position: Position) -> Position | None:
        """Have the erasure at this position written to the state file, or the latest for `NOTHING`.
        Returns its position, unless no copy would get its rows. The caller holds the lock."""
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
        return erased_at is not None and (self.disk.checkpoint or NOTHING) < erased_at

    @property
    def _may_write_erasure(self) -> bool:
        return self.disk.is_ready and self.has_room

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
        """Write the changes of a state file in a checkpoint, if one is due. A follower has few
        ticks. `applied_s` is the processor time of the entries that were applied since the last
        call."""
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
            with suppress(StorageError):  # the changes then stay in the journal
                self._state_file.file.truncate_wal()
        return position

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
                        replica.renew()
                    write = self._begin_checkpoint(replica)
                return write()
        finally:
            self._is_checkpointing = False

    def _begin_checkpoint(self, replica: Replica) -> Callable[[], Position | None]:
        """Copy the state; the caller holds the lock. Returns a function that does the rest."""
        state, disk = self._state, self.disk
        applied, minimum, recorded = replica.applied, state.legislator.minimum, self.record.last
        history = copy_history(state.applied_log)
        rows: Checkpoint | None = None
        if replica.is_in_file or self._changed_rows.should_move(replica, at_once=True):
            self._changed_rows.begin(replica)
            rows, *copies = replica.checkpoint()
        else:
            copies = [replica.snapshot()]

        def write_pieces(writer: CheckpointWriter) -> None:
            seal_into(writer, copies.pop())
            writer.end_state()
            for part in chain([()], history):  # first the entries beyond the state: none
                seal_into(writer, part, VERSION)

        def write() -> Position | None:
            writer = disk.begin()
            writer.is_outdated = lambda: state.applied_log.replica is not replica or disk.is_stopped
            if rows is None:
                write_pieces(writer)
            else:
                self._write_with_rows(replica, rows, applied, writer, write_pieces)
            if not disk.adopt(writer, applied, minimum):
                return None
            with state.lock:
                on_disk(self.record.drop_before, recorded)
            return applied

        return write if rows is None else self._state_file.submit(write).result

    def _write_with_rows(
        self,
        replica: Replica,
        rows: Checkpoint,
        position: Position,
        head: CheckpointWriter,
        write_head: Callable[[CheckpointWriter], None],
    ) -> None:
        """Write the head, and then the rows: see `storage.pairing`."""
        disk, tables, is_first = self.disk, replica.stored, not replica.is_in_file
        assert tables is not None
        label = new_label(position)

        def on_step() -> bool:
            disk.checkpoint_bytes += _STEP_BYTES
            self._changed_rows.steps += 1
            if head.is_outdated():
                raise Outdated
            pause.share = 0.0 if self.waits_for_rows else _PAUSE_SHARE
            pause()
            return self.waits_for_rows

        try:
            write_head(head)
            disk.add_label(head, label)
            pause = Pacer()
            self._state_file.write(tables, rows, label, on_step)
        except Exception:
            disk.give_up(head)
            with self._state.lock:
                if not head.is_outdated():
                    tables.give_up()
                self._changed_rows.end()
            if is_first:
                self._state_file.delete_unused()
            raise
        with self._state.lock:
            tables.finish(rows)
            self._changed_rows.end()
            if not head.is_outdated():
                self._state_file.maintain(tables)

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


def _is_durable(outcome: Outcome, top: Position | None) -> bool:
    return outcome.position is None or (top is not None and outcome.position <= top)


def _end_citizen(removal: Removal, end: Callable[[str], None], error: StorageError) -> None:
    """End a citizen that cannot write: it could not keep its promises after a restart."""
    removal.await_kill()
    log.critical("this citizen ends, because it cannot write its file: %s", error)
    end(f"its file cannot be written: {error.why}")
