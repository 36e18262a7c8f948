"""Makes one process the owner of an island's directory.

The owner holds two locks. The lock on `OWNER`, the file that describes the owner, keeps other
programs out. The lock on `LOCK` keeps out a Ray cluster's citizens, whatever their release.

A waiting program holds a shared lock on the directory itself. Commands then release the directory
and do not reacquire it, so they cannot starve the program.
"""

import asyncio
import fcntl
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.embedding import owner_socket
from paxos_ray.embedding.command_calls import MAKE_WAY
from paxos_ray.embedding.unfit_processes import imports_main_again
from paxos_ray.retry import Deadline
from paxos_ray.storage.directory import LOCK, is_at
from paxos_ray.storage.locations import as_folder_error, make_directory
from paxos_ray.storage.owner import (
    LEAVING_TIMEOUT_S,
    OWNER,
    Owner,
    read_owner,
    this_process,
    without_owner,
    write_owner,
)
from paxos_ray.system.files import lock_from, opened
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError

STOPPING_TIMEOUT_S = 60.0
"""How long `embed` waits by default for a stopping owner, on top of its grace period."""

_RETRY_DELAY_S = 0.02
_ASK_INTERVAL_S = 0.25
_ANSWER_TIMEOUT_S = 1.0


class Busy(StorageError):
    """Another process owns the directory, or a program is waiting for it."""


class DefaultDeadline(Deadline):
    """A deadline that the program did not choose. It is extended for an owner that is stopping."""


class Ownership:
    """Holds the locks on an island's directory.

    With a `deadline` (for a program), creates the directory and waits for the locks. Without one
    (for a visitor), does neither. Raises `StorageError`.
    """

    def __init__(self, directory: Path, deadline: Deadline | None) -> None:
        self.directory = directory
        self._pid = os.getpid()
        self._files: list[int] = []
        self._writing = threading.RLock()  # a signal handler may write, too
        locks = directory / LOCK, directory / OWNER  # in a safe order for deleting them
        self._new_locks = [path for path in locks if not os.path.exists(path)]
        try:
            with as_folder_error(directory, "written"):
                if deadline is None:
                    self._lock_as_visitor()
                else:
                    self._lock_as_program(deadline)
                before = self.predecessor = read_owner(self._files[0])
                self.owner = this_process()._replace(
                    is_visitor=deadline is None,
                    is_ending=before.is_ending,
                    sessions=before.sessions,
                )
                # A copied file may have lost its mode, and some filesystems do not support modes.
                with suppress(OSError):
                    os.fchmod(self._files[0], 0o600)
                write_owner(self._files[0], self.owner)
        except BaseException as error:
            self.release()
            if isinstance(error, StorageError) and not isinstance(error, Busy):
                _delete_unused_owner_file(directory)
            raise

    @contextmanager
    def starting(self) -> Iterator[None]:
        """If the block fails, delete the lock files that this owner created, while still locked."""
        try:
            yield
        except BaseException:
            with suppress(OSError):
                for path in self._new_locks:
                    path.unlink(missing_ok=True)
            raise

    def note(self, **fields: Any) -> None:
        """Update fields in `owner`, and in its file unless `release` was called."""
        with self._writing:
            self.owner = self.owner._replace(**fields)
            with suppress(OSError, IndexError):
                write_owner(self._files[0], self.owner)

    def address(self, token: str) -> owner_socket.Address:
        """Return the address that commands will derive from this token."""
        return owner_socket.address_of(Owner(token=token), self._files[0])

    def release(self) -> None:
        """Release the directory. If called in a forked child, the parent keeps its locks."""
        if self._pid != os.getpid():
            self._writing = threading.RLock()  # another thread may have held it at the fork
        with self._writing:
            while self._files:
                os.close(self._files.pop())

    def _lock_as_visitor(self) -> None:
        if is_wanted(self.directory):
            raise Busy(self.directory, "a program is waiting for this island")
        if not self._take(OWNER, _lock_whole):
            raise Busy(self.directory, f"{current_owner(self.directory)[0]} owns this island")
        if not self._take_lock_of_citizens():
            raise _used_by_cluster(self.directory)

    def _lock_as_program(self, deadline: Deadline) -> None:
        while True:  # each attempt reopens the files, which may have been deleted
            make_directory(self.directory)
            if not self._take(OWNER, _lock_whole):
                self._wait_for_owner(deadline)
            if self._take_lock_of_citizens():
                return
            self.release()
            if deadline.expired:
                raise _used_by_cluster(self.directory)
            time.sleep(_RETRY_DELAY_S)

    def _wait_for_owner(self, deadline: Deadline) -> None:
        patience = Deadline(LEAVING_TIMEOUT_S)
        next_request = Deadline(0.0)
        leaving_pid = None
        claim = None
        may_extend = isinstance(deadline, DefaultDeadline)
        extension = Deadline(0.0)
        try:
            while True:
                claim = _renew_claim(self.directory, claim)
                if self._take(OWNER, _lock_whole):
                    return
                owner, address = current_owner(self.directory)
                if owner.is_visitor:
                    leaving_pid = owner.pid
                elif owner.group == os.getpgrp() and next_request.expired:
                    if _ask_reloader_to_stop(address):
                        leaving_pid = owner.pid
                    next_request = Deadline(_ASK_INTERVAL_S)
                if may_extend and _is_stopping(owner):
                    may_extend = False
                    extension = Deadline(STOPPING_TIMEOUT_S + owner.grace_s)
                    log.info("waiting for %s to shut down and release %s", owner, self.directory)
                has_timed_out = deadline.expired and (extension.expired or not owner.is_ending)
                if has_timed_out and (owner.pid != leaving_pid or patience.expired):
                    raise _in_use(self.directory, owner)
                time.sleep(_RETRY_DELAY_S)
        finally:
            if claim is not None:
                os.close(claim)

    def _take_lock_of_citizens(self) -> bool:
        return self._take(LOCK, lambda file: lock_from(file, 1))  # see `claim_directory` for byte 0

    def _take(self, name: str, lock: Callable[[int], None]) -> bool:
        """Try to lock the file that currently has this name."""
        path = self.directory / name
        try:
            self._files.append(file := os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
        except FileNotFoundError:  # the directory was just deleted
            return False
        with suppress(BlockingIOError, PermissionError):
            lock(file)
            if is_at(file, path):
                return True
        os.close(self._files.pop())
        return False


def current_owner(directory: Path) -> tuple[Owner, owner_socket.Address | None]:
    """Return the current or most recent owner, and its address if it started listening.

    Raises `OSError`.
    """
    try:
        with opened(directory / OWNER) as file:
            owner = read_owner(file)
            return owner, owner_socket.address_of(owner, file) if owner.token else None
    except FileNotFoundError:
        return Owner(), None


def is_wanted(directory: Path) -> bool:
    """Return whether a program is waiting for the directory.

    In rare cases, another command making the same check causes a false positive.
    """
    with suppress(OSError), opened(directory) as file:
        try:
            _lock_whole(file)
        except BlockingIOError:
            return True
    return False


def _delete_unused_owner_file(directory: Path) -> None:
    """Delete the owner file after failing to acquire the directory from Ray citizens."""
    with suppress(OSError), without_owner(directory):
        if not (directory / OWNER).stat().st_size:
            (directory / OWNER).unlink()


def _renew_claim(directory: Path, claim: int | None) -> int:
    """Make `is_wanted` true until the returned descriptor is closed.

    `claim` is the descriptor from the previous call.
    """
    if claim is None or not is_at(claim, directory):
        make_directory(directory)
        outdated, claim = claim, os.open(directory, os.O_RDONLY)
        if outdated is not None:
            os.close(outdated)
    with suppress(OSError):  # a command is checking the lock
        fcntl.flock(claim, fcntl.LOCK_SH | fcntl.LOCK_NB)
    return claim


def _lock_whole(file: int) -> None:
    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _ask_reloader_to_stop(address: owner_socket.Address | None) -> bool:
    """Ask an owner to stop if it is a reloader's parent and return whether it will."""
    if address is None:
        return False

    async def ask() -> bool:
        line = await owner_socket.open_line(address, _ANSWER_TIMEOUT_S)
        if line is None:
            return False
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        line.call(MAKE_WAY, b"", lambda reply, _: answer.set_result(reply is not None))
        await asyncio.wait([answer], timeout=_ANSWER_TIMEOUT_S)
        line.close()
        return await answer

    with suppress(TimeoutError):
        return asyncio.run_coroutine_threadsafe(ask(), shared_loop()).result(3 * _ANSWER_TIMEOUT_S)
    return False


def _is_stopping(owner: Owner) -> bool:
    """Return whether the owner is shutting down.

    An owner that is not listening yet still shows its predecessor's `is_ending`.
    """
    return owner.is_ending and bool(owner.token) and not owner.is_visitor


def attach_call(directory: Path) -> str:
    """Format the `attach` call for the island in `directory`, for error messages."""
    return f"paxos_ray.attach({unquote(directory.name)!r}, storage={str(directory.parent)!r})"


def _in_use(directory: Path, owner: Owner) -> StorageError:
    if owner.is_visitor:
        return StorageError(
            directory,
            f"the command in {owner} has opened this island and is not releasing it: stop "
            "that command",
        )
    advice = "To replace that worker, stop it first"
    if _is_stopping(owner):
        advice = "That worker is still shutting down. To wait longer, pass a larger timeout_s"
    elif imports_main_again():
        advice = (
            "This process is a child of multiprocessing, which imports the script again: call "
            'embed under `if __name__ == "__main__":`'
        )
    return StorageError(
        directory,
        f"{owner} has embedded this island, and only one process can. Call embed in one worker "
        "process. In all others, such as web workers, shells and scripts, call "
        f"{attach_call(directory)}. {advice}",
    )


def _used_by_cluster(directory: Path) -> StorageError:
    return StorageError(
        directory, "the island runs on a Ray cluster: attach to it there, or shut it down"
    )
