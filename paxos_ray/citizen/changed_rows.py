"""Decides when to flush rows to the state file and when entries must wait.

See the rule "bounded changes".
"""

import logging
import time

from paxos_ray.core.position import Position
from paxos_ray.machines import Replica
from paxos_ray.machines.level import Feature
from paxos_ray.storage.disk import Disk
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.file import size_on_disk
from paxos_ray.storage.pairing import state_path

log = logging.getLogger("paxos_ray")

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
    """Measures a citizen's changes since its last checkpoint.

    The caller must hold the citizen's lock.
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
