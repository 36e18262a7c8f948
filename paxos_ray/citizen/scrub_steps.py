"""The steps of one scrub. Each can be interrupted and repeated.

SQLite's `secure_delete` zeroes whatever is deleted. A scrub therefore writes a checkpoint without
the stream history up to a position, the *cut*, deletes everything older, and truncates the
write-ahead logs. Deletions use small transactions, so that writes continue in between.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.state import CitizenState
from paxos_ray.core import Position

if TYPE_CHECKING:
    from paxos_ray.citizen.archiver import Archiver

COPY_IDLE_S = 60.0
"""A scrub waits for an outgoing copy of the state file until the copy has been idle this long.

If the copy resumes later, it starts over.
"""


class Blocked(Exception):
    """A scrub cannot continue yet. The message says why."""


class Superseded(Exception):
    """The citizen has dropped the state that the scrub was for."""


class FileScrub:
    """A single scrub up to position `cut`.

    Hold the citizen's lock to create it, but not to call its methods, which can raise `Blocked`,
    `Superseded` or `StorageError`.
    """

    def __init__(
        self,
        state: CitizenState,
        persistence: Persistence,
        archiver: Archiver | None,
        cut: Position,
    ) -> None:
        assert state.state_file is not None
        self._state = state
        self._state_file = state.state_file
        self._persistence = persistence
        self._archiver = archiver
        self._cut = cut
        self._replica = state.applied_log.replica
        self._has_checkpoint = False
        self._last_removal: int | None = None  # the state file's last number after the checkpoint

    def check_current(self) -> None:
        """Raise `Superseded` if the citizen has dropped the state. The caller holds the lock."""
        state = self._state
        if state.applied_log.replica is not self._replica or not state.legislator.stateful:
            raise Superseded

    def clear_log(self) -> None:
        """Replace the checkpoint and delete all copies of the entries before the cut."""
        if self._has_checkpoint:
            return
        state = self._state
        with state.lock:
            self.check_current()
            trim_point = state.legislator.minimum
        if trim_point < self._cut and not state.surroundings.is_guest:  # guests have no peers
            raise Blocked("a replica that is absent or behind still needs the log")
        if self._archiver is not None and not self._archiver.has_archived(self._cut):
            raise Blocked("the archive still needs the log")
        if not self._persistence.checkpoint_without_history(self._cut):
            raise Blocked("there is not enough disk space for a checkpoint")
        self._persistence.disk.delete_obsolete(max(trim_point, self._cut))
        self._has_checkpoint = True

    def clear_rows(self, waits_for_copies: bool) -> None:
        """Purge removed rows, and the marks that contain their keys, from the state file."""
        file = self._state_file
        self._in_file_thread(self._delete_unused_files)
        if not self._is_in_file():
            return
        if self._last_removal is None:
            self._last_removal = self._in_file_thread(lambda: file.file.numbers().last)
        while True:
            if waits_for_copies and file.is_copy_behind(self._last_removal, COPY_IDLE_S):
                raise Blocked("a backup or a new replica is still copying the state file")
            if not self._in_file_thread(partial(file.purge_up_to, self._last_removal)):
                return

    def rebuild_state_file(self, max_bytes: int, is_cancelled: Callable[[], bool]) -> str | None:
        """Rebuild the state file, if there is one. Returns the reason if that is not possible."""
        if not self._is_in_file():
            return None
        return self._in_file_thread(partial(self._state_file.rebuild, max_bytes, is_cancelled))

    def truncate_wals(self) -> None:
        """Empty the write-ahead logs. The spare files are hard links to them."""
        if not self._persistence.disk.truncate_wal():
            raise Blocked("its write-ahead log cannot be truncated")
        if self._is_in_file() and not self._in_file_thread(self._truncate_state_wal):
            raise Blocked("another program is reading its state file")

    def _truncate_state_wal(self) -> bool:
        file = self._state_file.file
        file.truncate_wal()
        return not file.wal_bytes

    def _delete_unused_files(self) -> None:
        """Delete files left behind by an interrupted copy or conversion."""
        self._state_file.draft.delete()
        if not self._is_in_file():
            self._state_file.delete_unused()

    def _is_in_file(self) -> bool:
        with self._state.lock:
            self.check_current()
            return self._replica.is_in_file

    def _in_file_thread[T](self, work: Callable[[], T]) -> T:
        """Run `work` on the state file's thread, between checkpoints.

        An incoming copy also waits for that thread before touching the state file.
        """

        def checked() -> T:
            with self._state.lock:
                self.check_current()
            return work()

        return self._state_file.submit(checked).result()
