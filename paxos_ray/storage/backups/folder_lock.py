"""A lock on the directory that holds a backup's large values, at a path or URL.

Stores have no common locking primitive, so each contender creates `<id>.lock` and then lists the
directory. If two contend, at least one sees the other and backs off. The holder keeps rewriting
`<id>.alive`. A waiter that sees no change for `EXPIRY_S` deletes both files, so a killed backup
needs no manual cleanup and clocks do not need to agree. Heartbeats never recreate the lock file, so
a holder that was merely suspended can tell that it lost the lock.
"""

import errno
import random
import re
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress

from paxos_ray.storage.locations import delete, names_in, read_bytes, store_timeout, write_bytes
from paxos_ray.wire.errors import StorageError

EXPIRY_S = 30.0
"""How long a waiter watches a lock without heartbeats before it deletes the lock."""

_HEARTBEAT_INTERVAL_S = 3.0
_POLL_INTERVAL_S = 1.0
_CREATE_ATTEMPTS = 3

_LOCK = ".lock"
_HEARTBEAT = ".alive"
_FILE_NAME = re.compile(rf"([0-9a-f]{{32}})(\{_LOCK}|\{_HEARTBEAT})")
_RELEASED = b"released"  # the last heartbeat, in a store that forbids deletes


class FolderLock:
    """A single-use lock on `folder`, which must end with a slash.

    Methods can raise `StorageError`.
    """

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._id: str | None = None
        self._ended_ids: set[str] = set()
        self._first_seen_at: dict[tuple[str, bytes], float] = {}  # keyed by ID and heartbeat
        self._is_released = threading.Event()
        self._heartbeats = threading.Thread(target=self._beat, name="backup lock", daemon=True)

    def acquire(self, report: Callable[[str], None]) -> None:
        """Wait for the lock while its holder is alive. Call `release` even on failure."""
        while not self._try_acquire():
            report("waiting for another backup to this file")
            time.sleep(random.SystemRandom().uniform(0, _POLL_INTERVAL_S))
        self._heartbeats.start()

    def is_held(self) -> bool:
        """Return whether the lock was acquired and has not expired."""
        return f"{self._id}{_LOCK}" in names_in(self._folder)

    def release(self) -> None:
        """Delete the lock's files. If that fails, the lock expires."""
        self._is_released.set()
        if self._heartbeats.is_alive():
            self._heartbeats.join(_HEARTBEAT_INTERVAL_S)
        if self._id is not None:
            with suppress(StorageError):
                self._remove(self._id)

    def _try_acquire(self) -> bool:
        for other_id in self._other_ids():
            self._remove_if_ended(other_id)
        if self._other_ids():
            return False
        self._id = uuid.uuid4().hex
        self._create(self._folder + self._id + _LOCK)
        if not self._other_ids():
            return True
        self._remove(self._id)
        self._id = None
        return False

    def _create(self, url: str) -> None:
        for attempts_left in reversed(range(_CREATE_ATTEMPTS)):
            try:
                write_bytes(url, b"")
                return
            except StorageError as error:  # another backup may have removed the empty directory
                if error.errno == errno.ETIMEDOUT or not attempts_left:
                    raise

    def _other_ids(self) -> set[str]:
        matches = filter(None, map(_FILE_NAME.fullmatch, names_in(self._folder)))
        return {match[1] for match in matches if match[1] != self._id} - self._ended_ids

    def _remove_if_ended(self, lock_id: str) -> None:
        try:
            (heartbeat,) = read_bytes([self._folder + lock_id + _HEARTBEAT])
        except StorageError as error:
            if error.errno == errno.ETIMEDOUT:
                raise
            heartbeat = b""  # there is none yet
        now = time.monotonic()
        if (lock_id, heartbeat) not in self._first_seen_at:
            self._first_seen_at.pop((lock_id, b""), None)  # one failed read must not expire it
            self._first_seen_at[lock_id, heartbeat] = now
        if heartbeat == _RELEASED:
            self._ended_ids.add(lock_id)
        elif now - self._first_seen_at[lock_id, heartbeat] >= EXPIRY_S:
            self._remove(lock_id)

    def _remove(self, lock_id: str) -> None:
        stem = self._folder + lock_id
        try:
            delete([stem + _LOCK, stem + _HEARTBEAT])
        except StorageError as error:
            if error.errno == errno.ETIMEDOUT:
                raise
            write_bytes(stem + _HEARTBEAT, _RELEASED)
        self._ended_ids.add(lock_id)

    def _beat(self) -> None:
        while not self._is_released.wait(_HEARTBEAT_INTERVAL_S):
            with suppress(StorageError), store_timeout(EXPIRY_S / 3):
                write_bytes(f"{self._folder}{self._id}{_HEARTBEAT}", uuid.uuid4().hex.encode())
