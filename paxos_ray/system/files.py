"""Operations on files and sockets that differ between operating systems. See `system`."""

import fcntl
import os
import re
import resource
import select
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from paxos_ray import system
from paxos_ray.system.fork_safety import ForkStep, on_fork

_FILE_LIMITS = (65_536, 10_240)  # Ray's limit for a driver, and the maximum on older macOS
_PEER = struct.Struct("iII")  # process, user and group IDs

_KEEPALIVE = (
    (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
    (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 60),  # s
    (socket.IPPROTO_TCP, "TCP_KEEPALIVE", 60),  # the same on macOS
    (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", 30_000),  # ms
)

_MOUNT = re.compile(r"(.+?) on (/.*?) (?:type |\()([\w.-]+)(?: \()?[^()]*\)$")
"""A line that `mount` prints: `/dev/a on / (apfs, local)` or `/dev/a on / type ext4 (rw)`."""


# -- files ------------------------------------------------------------------------------------


def lock_from(file: int, start: int, size: int = 0) -> None:
    """Take an exclusive POSIX lock on `size` bytes of a file, beginning at `start`.

    By default, locks through the end of the file. Raises `BlockingIOError` or `PermissionError` if
    another process holds a lock.

    A process normally loses POSIX locks when it closes any descriptor for the file, for example by
    copying the file. On Linux, this lock lasts until `file` itself is closed, including in all
    forks.
    """
    if system.LINUX and hasattr(fcntl, "F_OFD_SETLK"):
        request = struct.pack("hhqqi0q", fcntl.F_WRLCK, os.SEEK_SET, start, size, 0)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, request)
    else:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, size, start)


def wait_readable(*files: int, timeout_s: float | None = None) -> bool:
    """Wait until one of these pipes has data or is closed.

    Returns False after `timeout_s`. Unlike `select.select`, accepts descriptors numbered 1,024 and
    above.
    """
    poll = select.poll()
    for file in files:
        poll.register(file, select.POLLIN)
    return bool(poll.poll(None if timeout_s is None else timeout_s * 1_000))


def close_other_files(*keep: int) -> None:
    """Close all descriptors except these and the three standard streams."""
    # Without the `close_range` system call, which conda's Python and macOS do not have,
    # `closerange` tries every descriptor. That is slow if the limit is high.
    try:
        end = 1 + max(map(int, os.listdir(system.PROC / "self/fd" if system.LINUX else "/dev/fd")))
    except OSError:
        end = os.sysconf("SC_OPEN_MAX")
    first = 3
    for file in (*sorted(keep), end):
        if first < file:
            os.closerange(first, file)
        first = max(first, file + 1)


def raise_file_limit() -> None:
    """Raise this process's open-file limit, within its hard limit.

    The default is 1,024 on Linux and 256 on macOS, and `ray start` workers inherit it.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in _FILE_LIMITS:
        limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        with suppress(ValueError, OSError):
            if soft != resource.RLIM_INFINITY and soft < limit:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def lock_private_folder(path: Path, is_shared: bool) -> int:
    """Lock a directory until the returned descriptor is closed.

    systemd does not clean up a locked directory. Raises `BlockingIOError` instead of waiting,
    `FileNotFoundError` if the directory is gone, and another `OSError` if it is a link or is
    accessible to other users.
    """
    file = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        status = os.fstat(file)
        if status.st_uid != os.geteuid() or status.st_mode & 0o077:
            raise PermissionError(f"other users have access to {path}")
        fcntl.flock(file, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        if not os.path.samestat(status, path.lstat()):
            raise FileNotFoundError(f"{path} was replaced")
    except BaseException:
        os.close(file)
        raise
    return file


@contextmanager
def opened(path: Path, flags: int = os.O_RDONLY) -> Iterator[int]:
    """Yield a descriptor for a file or a directory. A new file is private. Raises `OSError`."""
    file = os.open(path, flags, 0o600)
    try:
        yield file
    finally:
        os.close(file)


def sync_to_disk(path: Path) -> None:
    """Flush a file's contents or a directory's entries with fsync. Raises `OSError`."""
    with opened(path) as file:
        sync_open_file(file)


def sync_open_file(file: int) -> None:
    """Flush an open file's contents with fsync. Raises `OSError`."""
    # On macOS `fsync` leaves the data in the drive's cache.
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        with suppress(OSError):  # not all filesystems support it
            fcntl.fcntl(file, full_sync)
            return
    os.fsync(file)


def start_writeback(path: Path, offset: int, size: int) -> None:
    """Start writing a modified file range to disk, to speed up a later `sync_to_disk`.

    Works only on Linux.
    """
    if system.LINUX:
        with suppress(OSError), path.open("rb") as file:
            # Dirty pages stay in the cache despite this advice.
            os.posix_fadvise(file.fileno(), offset, size, os.POSIX_FADV_DONTNEED)


class Mount(NamedTuple):
    """A mounted filesystem."""

    source: str
    path: str
    type: str


def mounts() -> list[Mount]:
    """Return the mounted filesystems. Raises `OSError`."""
    if system.LINUX:
        lines = os.fsdecode((system.PROC / "self/mounts").read_bytes()).split("\n")
        return [Mount(*map(_unescape, line.split(" ")[:3])) for line in lines if line]
    matches = map(_MOUNT.match, system.command_output("mount").split("\n"))
    return [Mount(*match.groups()) for match in matches if match]


def _unescape(field: str) -> str:
    """Decode the octal escapes for whitespace and backslashes in Linux's mount table."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


# -- sockets ----------------------------------------------------------------------------------


def abstract_address(name: str) -> str:
    """Return the address of an abstract Unix socket, which has no file.

    Raises `OSError` if the system does not support them. Fall back to TCP in that case.
    """
    if not system.LINUX:
        raise OSError("this system has no abstract sockets")
    return f"\0{name}"


def peer_user(connection: socket.socket) -> int | None:
    """Return the user ID of a Unix socket's peer, or None if it is unavailable."""
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    _, user, _ = _PEER.unpack(
        connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
    )
    return int(user)


def keep_alive(connection: socket.socket) -> None:
    """Enable TCP keepalive probes after one idle minute.

    The probes keep firewalls from dropping the connection and detect a lost connection early. Linux
    also closes the connection if data goes unacknowledged for 30 s.
    """
    with suppress(OSError):  # macOS rejects options once the peer has reset the connection
        for level, option, value in _KEEPALIVE:
            if hasattr(socket, option):
                connection.setsockopt(level, getattr(socket, option), value)


def keep_sockets_from_forks() -> None:
    """Prevent forked children from sharing the currently open sockets.

    Otherwise, peers would not detect this process's death while such a child is alive.
    """
    sockets = system.open_sockets()

    def replace_sockets() -> None:
        """Replace a child's sockets with the null device.

        The descriptors stay allocated, because their owners may still close them.
        """
        with open(os.devnull, "rb+") as null:
            for file, status in sockets.items():
                with suppress(OSError):
                    if os.path.samestat(os.fstat(file), status):
                        os.dup2(null.fileno(), file, inheritable=False)

    on_fork(ForkStep.OTHER_SOCKETS, in_child=replace_sockets)
