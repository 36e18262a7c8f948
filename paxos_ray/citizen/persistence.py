"""A citizen's part in storing its island: what it says rests on its disk, and after its process has
ended it goes on as itself. See `storage.journal` for the rules."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.citizen.replay import explain, read_with_applied, replay
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.citizen.snapshots.installer import SnapshotInstaller
from paxos_ray.core import Entry, Legislator, Position
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Kept, Outcome
from paxos_ray.machines import ClassNeeded, InvalidSnapshot
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.released_names import keep_names
from paxos_ray.serving.applied_log import AppliedLog, end_process
from paxos_ray.serving.history import copy_history, restore_history
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.directory import claim_directory
from paxos_ray.storage.disk import CheckpointWriter, Disk, NoRoom
from paxos_ray.storage.file import (
    CitizenFile,
    FileOwner,
    decode_options,
    delete_files,
    file_name,
    size_on_disk,
)
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire.codec import VERSION, seal, seal_into
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.messages import Bundle, TurnResult
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import Credentials

log = logging.getLogger("paxos_ray")

PROOF = "storage"
"""The purpose of the signature in a file, which shows whether somebody knows the secret."""


_WAIT_S = 5.0
"""How long to wait for the file if it is in use, in seconds. Somebody may be listing files."""


class Storing:
    """The methods of a citizen that concern its disk. `_disk` is None if the island is not
    stored."""

    _lock: RecordingLock
    _clock: TimeoutClock
    _now: int
    _identity: Identity
    _settings: Settings
    _target: TargetSize
    _chronicle: AppliedLog
    _legislator: Legislator
    _credentials: Credentials
    _loading: SnapshotInstaller
    _apply: Callable[[], None]
    _stateful: Callable[[], bool]
    _turn: Callable[[str, int, Bundle | None], TurnResult]

    _disk: Disk | None = None
    _record: AppliedRecord | None = None
    _altered = ""  # see `Holdings.altered`
    _restoring = False
    _undecided: Sequence[Outcome] = ()  # outcomes that do not count yet
    _saving = False

    def _open_disk(self) -> bool:
        """Open this citizen's file, or create it. Returns whether the citizen goes on with what is
        there. Raises `StorageError`: without its memory, it must not vote."""
        directory = self._settings.storage
        if directory is None:
            return False
        identity, sync = self._identity, self._settings.storage_sync
        path = Path(directory) / file_name(identity.id, identity.cookie)
        claim_directory(path.parent, identity.republic)
        returns = identity.returns or was_restarted()
        if returns:
            file = CitizenFile(path, sync=sync, wait_s=_WAIT_S)
        else:
            proof = self._credentials.under(identity.republic).sign(PROOF, b"")
            about = seal((self._settings, self._target), version=VERSION)
            island, place = unquote(path.parent.name), identity[:3]
            file = CitizenFile(path, FileOwner(*place, island, proof, about), sync)
            self._legislator.stored(self._clock.now(), NOTHING)
        self._disk, self._record = Disk(file, self._end), AppliedRecord(path, sync)
        return returns

    def _resume(self) -> None:
        """Go on with what is in the file."""
        disk, record = self._disk, self._record
        assert disk is not None and record is not None
        disk.file.head()  # raises an error if the log has lost its end
        owner, found = disk.file.owner(), read_with_applied(disk.file, record)
        government = found.government
        if government is None or not government.lists(owner.id, owner.cookie):
            disk.file.delete()
            raise StorageError(disk.file.path, "the island has no part for this citizen any more")
        stateful = found.reflected is not None or found.entries[0].previous == NOTHING
        stored = decode_options(owner.about)
        try:
            size, following = (0, ()) if found.reflected is None else self._read_state(disk.file)
            entries = (*following, *found.entries)
            # With the same Python, this was checked before, and later entries were written with it.
            if stored is None or stored[0].python != PYTHON:
                accepted = () if found.register is None else found.register.entries
                self._chronicle.replica.check((*entries, *accepted))
        except (ClassNeeded, InvalidSnapshot) as error:
            raise StorageError(disk.file.path, explain(error)) from None
        if stateful:
            lenient = self._identity.accepts_loss and not was_restarted()
            self._altered = replay(disk.file.path, self._chronicle, entries, record, lenient)
        owner = disk.file.start_again()
        disk.store_options(self._settings, self._target)
        assert found.start is not None
        kept = Kept(
            *(owner.republic, owner.cookie, found.start, found.entries, found.promised),
            *(found.register, stateful, owner.starts),
        )
        self._legislator.resume(self._clock.now(), kept)
        disk.resume(self._legislator, found.reflected, size)

    def _read_state(self, file: CitizenFile) -> tuple[int, Sequence[Entry]]:
        """Take the state in the checkpoint. Returns its size in bytes, and the entries that the
        checkpoint has beyond it."""
        reader = PieceReader(file.pieces())
        self._chronicle.replica.restore(reader.next())
        self._chronicle.restart()
        size, following = reader.read_bytes, reader.following()
        restore_history(self._chronicle, reader.rest())
        return size, following

    def _end(self, error: StorageError) -> None:
        """What this citizen says would not last any more."""
        log.critical("this process ends, because it cannot write its file: %s", error)
        end_process()

    # -- what waits for the disk --------------------------------------------------------------

    def _counting(
        self, outcomes: Sequence[Outcome], top: Position | None
    ) -> tuple[Sequence[Outcome], Position | None]:
        """Those of these outcomes, and of earlier ones, that count by now; and the position up to
        which the log may be applied."""
        disk = self._disk
        assert disk is not None
        disk.follow(self._legislator)
        if disk.counts and not self._undecided:
            return outcomes, top
        if not disk.counts and top is not None:
            top = min(top, disk.top)
        waiting = (*self._undecided, *outcomes)
        told = [each for each in waiting if _counts(each, top)]
        self._undecided = [each for each in waiting if not _counts(each, top)]
        return told, top

    def _tell_stored(self) -> None:
        """Tell the Legislator how far the log is both applied and on the disk."""
        disk, legislator = self._disk, self._legislator
        assert disk is not None
        top = disk.top
        if legislator.stateful:
            top = min(top, self._chronicle.replica.applied)
        if top != legislator.stored_top:
            legislator.stored(self._now, top)

    def _conclude(self, owner: str, known: int, work: Callable[[], Bundle | None]) -> TurnResult:
        """Do some work with the lock held, and return a `TurnResult` with the pulse that it
        returns. With a disk, the turn leaves when that has what it rests on."""
        disk = self._disk
        with self._lock:
            self._now = self._clock.now()
            bundle = work()
            if disk is None or disk.may_send:
                return self._turn(owner, known, bundle)
        disk.flush()
        with self._lock:
            self._apply()
            return self._turn(owner, known, bundle)

    def _settle(self) -> None:
        """Wait until everything that replies rest on is on the disk. The caller must not hold the
        lock."""
        if self._disk is not None and not self._disk.may_reply:
            self._disk.flush()

    def _on_disk(self) -> dict[str, Any]:
        """The fields of `CitizenReport` that describe the file."""
        disk, log = self._disk, self._legislator.log
        if disk is None:
            return {}
        lacks = log.after(disk.top)
        return {
            "storage_file": str(disk.file.path),
            "storage_bytes": size_on_disk(disk.file.path),
            "storage_lag": len(log if lacks is None else lacks),
            "checkpoint": disk.checkpoint,
            "storage_writes": disk.writes,
        }

    # -- checkpoints --------------------------------------------------------------------------

    def _begin_copy(self) -> CheckpointWriter | None:
        """Where to copy a snapshot that is being installed; None without a disk."""
        return None if self._disk is None else self._disk.begin()

    def _keep_snapshot(self) -> None:
        """An installed snapshot is the first checkpoint. It must be on the disk before others hear
        that this citizen has the state. Raises `LookupError` if the log does not continue it."""
        if self._disk is not None:
            assert self._loading.copied is not None
            written, reflected = self._loading.copied
            self._disk.follow(self._legislator)
            if not self._disk.adopt(written, reflected, self._legislator.minimum):
                raise LookupError("the log does not continue from the stored snapshot")

    def _save_in_time(self) -> None:
        """Make a checkpoint in the background, if one is due."""
        if self._disk is not None and self._disk.is_due and self._stateful() and not self._saving:
            self._saving = True
            saver = threading.Thread(target=self._try_checkpoint, name="checkpoint", daemon=True)
            try:
                saver.start()
            except RuntimeError as error:  # too many threads: the next tick tries again
                log.warning("the checkpoint is postponed: %s", error)
                self._saving = False

    def save(self) -> Position | None:
        """Store a checkpoint of the present state, so that less of the log is to be applied after a
        start, and another Python can read it. Returns its position; None if the island is not
        stored, or this citizen lacks the state, or the room for it."""
        position = self._try_checkpoint(portable=True)
        if self._disk is not None:
            self._disk.empty_journal()
        return position

    def finish_restore(self) -> None:
        """This first citizen of a restored or recovered island has its large values now. Raises
        `StorageError`."""
        self._store_inherited()
        self._restoring = False

    def _store_inherited(self) -> None:
        """Store the state after which the log of a recovered island begins. Raises `StorageError`:
        without it, the island must not replace the one before."""
        try:
            self._checkpoint()
        except NoRoom as error:
            self._settle()  # or else the next write would end this process, without that error
            Storing.discard(self)  # the actor's method takes signed calls
            raise StorageError(error.path, error.why) from None

    def _try_checkpoint(self, portable: bool = False) -> Position | None:
        try:
            return self._checkpoint(portable)
        except NoRoom as error:
            log.warning("%s", error)
            return None

    def _checkpoint(self, portable: bool = False) -> Position | None:
        """See `save`. Only if it is `portable`, another Python can read it, which takes longer.
        Raises `NoRoom`."""
        disk, record = self._disk, self._record
        if disk is None or record is None:
            return None
        try:
            with disk.checkpoint_lock:
                with self._lock:
                    if not self._stateful():
                        return None
                    replica, minimum = self._chronicle.replica, self._legislator.minimum
                    if portable:
                        replica.renew()
                    copy, applied = replica.snapshot(), replica.applied
                    history, recorded = copy_history(self._chronicle), record.last
                written = disk.begin()
                seal_into(written, copy)
                del copy
                written.end_state()
                for part in chain([()], history):  # first the entries beyond the state: none
                    seal_into(written, part, VERSION)
                if not disk.adopt(written, applied, minimum):
                    return None
                with self._lock:
                    record.drop_before(recorded)
                return applied
        finally:
            self._saving = False

    def discard(self) -> None:
        """Delete the file: this citizen has left the island. It can write nothing after that."""
        if self._disk is not None:
            delete_files(self._disk.file.path)


def _counts(outcome: Outcome, top: Position | None) -> bool:
    return outcome.position is None or (top is not None and outcome.position <= top)


keep_names(__name__)
