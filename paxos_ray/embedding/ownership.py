"""Makes one process the owner of an island's directory, and says who that is.

The owner has two locks. That on `OWNER` keeps other programs out, and the file describes the owner.
That on the directory's `LOCK` keeps out the citizens of a Ray cluster, of any release.
"""

from __future__ import annotations

import fcntl
import json
import os
import shlex
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from paxos_ray.retry import Deadline
from paxos_ray.storage.directory import LOCK
from paxos_ray.storage.locations import make_directory
from paxos_ray.wire.errors import StorageError

OWNER = ".owner"
FORMAT = 1

_RETRY_DELAY_S = 0.02
_MAX_COMMAND_LENGTH = 200
_RECORD_BYTES = 4_096


class Owner(NamedTuple):
    """The process that has a directory, or had it last. It `is_ending` once it has begun an orderly
    stop, or was asked to by a signal. Its end is then no death of its hosts and steps."""

    pid: int = 0
    command: str = ""
    is_ending: bool = False


class Ownership:
    """The locks on `directory`, for which it waits until the `deadline`. Raises `StorageError`."""

    def __init__(self, directory: Path, deadline: Deadline) -> None:
        self.directory = directory
        self._files: list[int] = []
        try:
            make_directory(directory)
            self._lock(deadline)
            self.predecessor = _parse(os.pread(self._files[0], _RECORD_BYTES, 0))
            command = shlex.join([Path(sys.executable).name, *sys.argv])[:_MAX_COMMAND_LENGTH]
            self._owner = Owner(os.getpid(), command)
            self._write()
        except BaseException as error:
            self.release()
            if isinstance(error, OSError) and not isinstance(error, StorageError):
                raise StorageError(directory, f"it cannot be written: {error.strerror}") from None
            raise

    def note_ending(self) -> None:
        """Record that this process is ending on request."""
        self._owner = self._owner._replace(is_ending=True)
        with suppress(OSError, IndexError):
            self._write()

    def release(self) -> None:
        """Give up the directory. In a forked child, this leaves the parent its locks."""
        while self._files:
            os.close(self._files.pop())

    def _lock(self, deadline: Deadline) -> None:
        self._files.append(owner := _open(self.directory / OWNER))
        while not _tries(fcntl.flock, owner):
            if deadline.expired:
                raise _in_use(self.directory, _parse(os.pread(owner, _RECORD_BYTES, 0)))
            time.sleep(_RETRY_DELAY_S)
        self._files.append(lock := _open(self.directory / LOCK))
        while not _tries(fcntl.lockf, lock, 0, 1):  # all bytes but the first: see `claim_directory`
            if deadline.expired:
                raise StorageError(
                    self.directory,
                    "the island runs on a Ray cluster: attach to it, or shut it down",
                )
            time.sleep(_RETRY_DELAY_S)

    def _write(self) -> None:
        record = json.dumps({"format": FORMAT, **self._owner._asdict()})
        os.pwrite(self._files[0], record.ljust(_RECORD_BYTES - 1).encode() + b"\n", 0)


def _open(path: Path) -> int:
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


def _tries(lock: Callable[..., object], file: int, *span: int) -> bool:
    """Whether an exclusive lock could be taken."""
    try:
        lock(file, fcntl.LOCK_EX | fcntl.LOCK_NB, *span)
    except (BlockingIOError, PermissionError):
        return False
    return True


def _parse(record: bytes) -> Owner:
    try:
        fields = json.loads(record)
        return Owner(int(fields["pid"]), str(fields["command"]), fields["is_ending"] is True)
    except (ValueError, KeyError, TypeError):
        return Owner()


def _in_use(directory: Path, owner: Owner) -> StorageError:
    return StorageError(
        directory,
        f"process {owner.pid} ({owner.command}) has embedded this island, and only one can. "
        "End it, or use another folder. For several processes, launch the island on Ray",
    )
