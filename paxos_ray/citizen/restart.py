"""Restores a citizen from its files when its process restarts.

The replica is loaded from the last checkpoint, and the log after it is replayed. The Legislator
recovers its promise, its accepted entries and the end of its log, so it resumes as the same voter.
The files are converted to the current format only after the replay succeeds, so the earlier release
can still use them if this one cannot.
"""

import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain
from typing import NamedTuple

from paxos_ray.citizen.pending_checkpoint import ChangedRows
from paxos_ray.citizen.replay import (
    Replayed,
    explain_unusable_state,
    read_with_applied,
    replay_log,
    restart_error,
)
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.citizen.state import CitizenState
from paxos_ray.core import Entry
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Kept
from paxos_ray.machines.classes.deployed_class import PYTHON, ReplayNeedsPython
from paxos_ray.machines.errors import InvalidSnapshot
from paxos_ray.serving.applied_log import restore_history
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.copy_totals import check_totals
from paxos_ray.storage.disk import Disk
from paxos_ray.storage.file import StoredLog, decode_options
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.settings import Settings

_BATCH_WEIGHT = 2 << 20  # more than the weight of the entries in one pulse


class _LoadedCheckpoint(NamedTuple):
    """The size of a checkpoint's state, and the checkpoint's entries after that state."""

    state_bytes: int = 0
    following: Sequence[Entry] = ()


class Restart:
    """A single restart of a citizen. The caller must hold the citizen's lock."""

    def __init__(
        self, state: CitizenState, disk: Disk, record: AppliedRecord, changed_rows: ChangedRows
    ) -> None:
        self._state = state
        self._disk = disk
        self._file = disk.file
        self._record = record
        self._changed_rows = changed_rows

    def run(self) -> tuple[str, bool]:
        """Restore the replica and the Legislator. Raises `StorageError`.

        Returns `Persistence.altered` and `Persistence.was_synced`.
        """
        state, disk, file = self._state, self._disk, self._file
        file.check_structure()
        file.head()  # raises if the end of the log is missing
        owner = file.owner()
        has_state = file.has_state()
        earlier = settings_in(owner.about)
        if earlier is not None and earlier.kept_level and state.surroundings.kept_level is None:
            state.settings = replace(state.settings, kept_level=earlier.kept_level)
        tail = self._place_of_tail(earlier) if has_state else 0
        stored = read_with_applied(file, self._record, tail)
        if stored.government is None or not stored.government.lists(owner.id, owner.cookie):
            file.delete()
            raise StorageError(file.path, "this citizen was removed from the island")
        state_bytes, replayed = 0, Replayed()
        if has_state:
            state_bytes, replayed = self._rebuild_replica(stored, tail, earlier)
        self._take_over_files(earlier)
        owner = file.start_again()
        disk.store_options(state.settings, state.target)
        assert stored.start is not None
        kept = Kept(
            republic=owner.republic,
            cookie=owner.cookie,
            start=stored.start,
            entries=stored.entries,
            promised=stored.promised,
            register=stored.register,
            stateful=has_state,
            starts=owner.starts,
        )
        state.legislator.resume(state.clock.now(), kept)
        disk.resume(state.legislator, stored.reflected, state_bytes, replayed.weight)
        return replayed.altered, earlier is not None and earlier.storage_sync

    def _place_of_tail(self, earlier: Settings | None) -> int:
        """Return the place in the file where the in-memory log starts, or 0 for the whole log.

        The log can be as large as the state. The Legislator needs only the part that the island may
        not have trimmed yet, which is bounded by the leader's limits.
        """
        if earlier is None:
            return 0
        limits = earlier.limits
        return self._file.place_of_tail(limits.log_bytes + limits.queue_bytes + _BATCH_WEIGHT)

    def _rebuild_replica(
        self, stored: StoredLog, tail: int, earlier: Settings | None
    ) -> tuple[int, Replayed]:
        """Load the checkpoint and replay the log after it.

        `stored` contains the log from place `tail` onward. Returns the size of the checkpoint's
        state and the result of the replay.
        """
        state, file = self._state, self._file
        checkpoint = _LoadedCheckpoint()

        def entries() -> Iterator[Entry]:
            before_tail = file.entries_before(tail, stored.reflected or NOTHING)
            return chain(checkpoint.following, before_tail, stored.entries)

        try:
            if stored.reflected is not None:  # the position of the checkpoint, if there is one
                checkpoint = self._load_checkpoint()
            # The log may contain code that only one Python version can load. If the last start used
            # this version, it already checked or wrote the log.
            if earlier is None or earlier.python != PYTHON:
                accepted = () if stored.register is None else stored.register.entries
                state.applied_log.replica.check(chain(entries(), accepted))
        except ReplayNeedsPython as error:
            assert stored.government is not None
            citizens = None if state.surroundings.is_guest else len(stored.government.citizens)
            raise restart_error(error, file.path, state.settings.island, citizens) from None
        except InvalidSnapshot as error:
            raise StorageError(file.path, explain_unusable_state(error)) from None
        # A user can accept a replay that differs from the original execution. This applies to a
        # single start, not to Ray's restarts after a crash.
        lenient = state.identity.accepts_loss and not state.surroundings.was_restarted
        began_s = time.thread_time()
        replayed = replay_log(file.path, state.applied_log, entries(), self._record, lenient)
        self._changed_rows.replay_s = time.thread_time() - began_s
        return checkpoint.state_bytes, replayed

    def _load_checkpoint(self) -> _LoadedCheckpoint:
        """Restore the replica and the history that streams and watches use."""
        applied_log = self._state.applied_log
        reader = PieceReader(self._file.pieces())
        reader.restore(applied_log.replica)
        applied_log.restart()
        checkpoint = _LoadedCheckpoint(reader.read_bytes, reader.following())
        restore_history(applied_log, reader.rest())
        return checkpoint

    def _take_over_files(self, earlier: Settings | None) -> None:
        """Convert files from earlier formats and start state file maintenance."""
        self._disk.add_page_sums()
        replica, state_file = self._state.applied_log.replica, self._state.state_file
        if replica.is_in_file:
            assert state_file is not None
            state_file.file.add_page_sums(check_totals)
            # An operator may have restored an older copy of the files between launches.
            if earlier is None or earlier.launch != self._state.settings.launch:
                state_file.file.change_id()
            state_file.maintain(replica.stored)


def settings_in(about: bytes) -> Settings | None:
    """Return the settings from the citizen's last start, or None if they are corrupt."""
    settings, _target = decode_options(about) or (None, None)
    return settings
