"""Decides when a citizen writes rows to its state file, and when entries wait for that: rule
"bounded changes"."""

from __future__ import annotations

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
"""Rows are written when their changes reach this share of `Limits.cache_bytes`. Smaller tables do
not move to the file at all: writing them whole costs no more, and no call has to read the file."""

MAX_REPLAY_S = 2.0
"""Rows are also written when the entries since the last checkpoint have taken this much processor
time, which a restart would take again."""

MIN_WAIT_BYTES = 8 << 20
"""No entry waits for fewer changes, however small the cache is."""

_ROOM_PER_STEP = 64 << 10
_MAX_ROOM_IN_LIMITS = 8
"""A checkpoint that removes a large range takes many steps, however few its changes are. Each step
makes room for further changes, up to this many times the limit."""

_ROOM_FACTOR = 1.5  # the file is larger than its rows
_SIZE_CHECK_INTERVAL_S = 1.0
_NO_ROOM_PAUSE_S = 10.0


class ChangedRows:
    """Measures the changes since the last checkpoint of a citizen with this `disk`. The caller
    holds the citizen's lock."""

    def __init__(self, disk: Disk, cache_bytes: int) -> None:
        self._disk = disk
        self.limit_bytes = int(SHARE_OF_CACHE * cache_bytes)
        self.moving_bytes = 0
        """The size of the tables, while their first checkpoint is being written."""
        self.steps = 0
        """The number of steps that the checkpoint which is being written has taken."""
        self.replay_s = 0.0
        """The processor time of the entries that were applied since the last checkpoint began."""
        self._frozen_weight: int | None = None  # of the log, while rows are being written
        self._largest_bytes = 0  # of the tables, since the last checkpoint began
        self._measured_at: Position | None = None
        self._measured_bytes = 0
        self._check_at = 0.0
        self._paused_until = 0.0
        self._has_warned = False

    def should_move(self, replica: Replica, at_once: bool = False) -> bool:
        """Whether tables that are in memory should move to the file now. Unless it is asked
        `at_once`, it seldom looks."""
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
            # A file that an interrupted attempt has left is replaced.
            has_room = usable_bytes(path) + size_on_disk(state_path(path)) >= needed
        except OSError:
            return False  # the next write reports the error
        if not has_room and not self._has_warned:
            self._has_warned = True
            why = f"its disk lacks {needed / 1e6:,.0f} MB for a state file"
            log.warning("%s: the state stays in memory for now, because %s", path, why)
        return has_room

    def are_due(self, replica: Replica) -> bool:
        """Whether the changes of tables in a file should be written."""
        due_bytes = max(self.limit_bytes, self._disk.due_weight)
        size = self._disk.log_weight + _changed_bytes(replica)
        is_due = self._disk.is_due or size > due_bytes
        is_due |= self.replay_s > MAX_REPLAY_S and size > self._disk.due_weight
        now = time.monotonic()
        # A large removal is a small change, but until it is written, copies get the removed rows.
        if now >= self._check_at:
            self._check_at = now + _SIZE_CHECK_INTERVAL_S
            table_bytes = self._table_bytes(replica)
            self._largest_bytes = max(self._largest_bytes, table_bytes)
            is_due |= self._largest_bytes - table_bytes > due_bytes
        return is_due and now >= self._paused_until

    def _table_bytes(self, replica: Replica) -> int:
        """The size of the tables. Measuring visits every group, so an idle citizen avoids it."""
        if replica.applied != self._measured_at:
            self._measured_at = replica.applied
            self._measured_bytes = replica.table_bytes
        return self._measured_bytes

    def are_too_many(self, replica: Replica) -> bool:
        """Whether no entry may be applied until the rows that are being written are freed."""
        if self._frozen_weight is None:
            return False
        most = 2 * max(self.limit_bytes, self._disk.due_weight)
        size = self._disk.log_weight - self._frozen_weight + _changed_bytes(replica)
        earned = min(self.steps * _ROOM_PER_STEP, _MAX_ROOM_IN_LIMITS * self.limit_bytes)
        return size > max(most, earned, self.moving_bytes, MIN_WAIT_BYTES)

    def begin(self, replica: Replica) -> None:
        """A checkpoint with rows begins."""
        self._frozen_weight = self._disk.log_weight
        self._largest_bytes = replica.table_bytes
        self.steps = 0
        self.replay_s = 0.0
        self.moving_bytes = 0 if replica.is_in_file else replica.table_bytes

    def end(self) -> None:
        """The checkpoint with rows was written, or has failed."""
        self._frozen_weight = None
        self.moving_bytes = 0

    @property
    def is_postponed(self) -> bool:
        """Whether the pause after `postpone` still lasts."""
        return time.monotonic() < self._paused_until

    def postpone(self) -> None:
        """The disk had no room for it."""
        self._paused_until = time.monotonic() + _NO_ROOM_PAUSE_S


def _changed_bytes(replica: Replica) -> int:
    return 0 if replica.stored is None else replica.stored.cache.changed_bytes
