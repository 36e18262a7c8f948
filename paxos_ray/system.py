"""Everything that differs between operating systems or Python builds.

No other module uses Linux-only features, and every function here also works without them, for
example on macOS. Importing this module on Windows raises `ImportError`.

Every client imports this module, so large modules are imported lazily. It imports nothing from the
package, because `start_watcher` also runs it as a standalone program.
"""

from __future__ import annotations

import gc
import os
import re
import select
import signal
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from stat import S_ISSOCK
from types import FrameType
from typing import Any, NamedTuple

if sys.platform == "win32":
    raise ImportError("paxos_ray does not run on Windows: use WSL 2 or a Linux container")

import fcntl
import resource

LINUX = sys.platform == "linux"
PROC = Path("/proc")
CGROUPS = Path("/sys/fs/cgroup")

_FILE_LIMITS = (65_536, 10_240)  # Ray's limit for a driver, and the maximum on older macOS
_USABLE_MEMORY = 0.95  # above this fraction, Ray kills processes by default
_CGROUP_FILES = (  # cgroup v2 and v1: directory, limit file, usage file and stat prefix
    ("", "memory.max", "memory.current", ""),
    ("memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
)
_PEER = struct.Struct("iII")  # process, user and group IDs
_HUGE_PAGE_BYTES = 1 << 21
_MADV_HUGEPAGE, _MADV_COLLAPSE = 14, 25
_MFD_CLOEXEC = 1
_CLOCK_BOOTTIME = 7
_PF_FORKNOEXEC = 0x40
_PR_SET_CHILD_SUBREAPER = 36
_REUSED_BUFFER_BYTES = 16 << 20
_RLIMIT_LOCKS = 10
_MARK_VARIABLE = "PAXOS_RAY_PROCESS_MARK"
_KILL_TIMEOUT_S = 30.0  # a killed process can be stuck in a driver, but runs no code of its own
_KILL_INTERVAL_S = 0.01

_KEEPALIVE = (
    (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
    (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 60),  # s
    (socket.IPPROTO_TCP, "TCP_KEEPALIVE", 60),  # the same on macOS
    (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", 30_000),  # ms
)

_MOUNT = re.compile(r"(.+?) on (/.*?) (?:type |\()([\w.-]+)(?: \()?[^()]*\)$")
"""A line that `mount` prints: `/dev/a on / (apfs, local)` or `/dev/a on / type ext4 (rw)`."""


# -- files ------------------------------------------------------------------------------------


def anonymous_file() -> int:
    """Open a new anonymous file, in memory if possible. Raises `OSError`."""
    if LINUX:
        import ctypes

        # conda's Python has no `os.memfd_create`, even if the C library has the function.
        create = getattr(ctypes.CDLL(None), "memfd_create", None)
        if create is not None and (file := int(create(b"paxos_ray", _MFD_CLOEXEC))) >= 0:
            return file
    import tempfile

    with tempfile.TemporaryFile() as temporary:
        return os.dup(temporary.fileno())


def lock_from(file: int, start: int, size: int = 0) -> None:
    """Take an exclusive POSIX lock on `size` bytes of a file, beginning at `start`.

    By default, locks through the end of the file. Raises `BlockingIOError` or `PermissionError` if
    another process holds a lock.

    A process normally loses POSIX locks when it closes any descriptor for the file, for example by
    copying the file. On Linux, this lock lasts until `file` itself is closed, including in all
    forks.
    """
    if LINUX and hasattr(fcntl, "F_OFD_SETLK"):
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


def keep_sockets_from_forks() -> None:
    """Prevent forked children from sharing the currently open sockets.

    Otherwise, peers would not detect this process's death while such a child is alive.
    """
    sockets = _open_sockets()

    def replace_sockets() -> None:
        """Replace a child's sockets with the null device.

        The descriptors stay allocated, because their owners may still close them.
        """
        with open(os.devnull, "rb+") as null:
            for file, status in sockets.items():
                with suppress(OSError):
                    if os.path.samestat(os.fstat(file), status):
                        os.dup2(null.fileno(), file, inheritable=False)

    os.register_at_fork(after_in_child=replace_sockets)


def _open_sockets() -> dict[int, os.stat_result]:
    sockets = {}
    with suppress(OSError):
        for file in map(int, os.listdir(PROC / "self/fd" if LINUX else "/dev/fd")):
            with suppress(OSError):  # the descriptor has since been closed
                if file > 2 and S_ISSOCK((status := os.fstat(file)).st_mode):
                    sockets[file] = status
    return sockets


def close_other_files(*keep: int) -> None:
    """Close all descriptors except these and the three standard streams."""
    # Without the `close_range` system call, which conda's Python and macOS do not have,
    # `closerange` tries every descriptor. That is slow if the limit is high.
    try:
        end = 1 + max(map(int, os.listdir(PROC / "self/fd" if LINUX else "/dev/fd")))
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


def sync_to_disk(path: Path) -> None:
    """Flush a file's contents or a directory's entries with fsync. Raises `OSError`."""
    file = os.open(path, os.O_RDONLY)
    try:
        sync_open_file(file)
    finally:
        os.close(file)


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
    if LINUX:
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
    if LINUX:
        lines = os.fsdecode((PROC / "self/mounts").read_bytes()).split("\n")
        return [Mount(*map(_unescape, line.split(" ")[:3])) for line in lines if line]
    matches = map(_MOUNT.match, _output("mount").split("\n"))
    return [Mount(*match.groups()) for match in matches if match]


def _unescape(field: str) -> str:
    """Decode the octal escapes for whitespace and backslashes in Linux's mount table."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


# -- sockets ----------------------------------------------------------------------------------


def abstract_address(name: str) -> str:
    """Return the address of an abstract Unix socket, which has no file.

    Raises `OSError` if the system does not support them. Fall back to TCP in that case.
    """
    if not LINUX:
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


# -- this process -----------------------------------------------------------------------------


def usable_cores() -> int:
    """Return the number of CPU cores this process may use. The machine may have more."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def thread_clock() -> int:
    """Return an identifier for the calling thread, for use with `thread_time_s`."""
    thread = threading.get_ident()
    return time.pthread_getcpuclockid(thread) if hasattr(time, "pthread_getcpuclockid") else thread


def thread_time_s(clock: int) -> float | None:
    """Return a thread's CPU time, or None if it has exited or the time is unavailable."""
    try:
        return time.clock_gettime(clock) if hasattr(time, "pthread_getcpuclockid") else None
    except OSError:
        return None


def peak_memory_bytes() -> int:
    """Return this process's peak memory usage."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024


def resident_bytes() -> int | None:
    """Return this process's resident memory, or None if it is unavailable."""
    with suppress(OSError, KeyError):
        return _figures(PROC / "self" / "status")["VmRSS"] * 1024
    return None


def free_memory_bytes() -> int | None:
    """Return how much memory is left before Ray kills processes, or None if unknown.

    Uses the lower of the machine's and the container's free memory. The page cache counts as free.
    """
    free = []
    with suppress(OSError, KeyError):
        machine = _figures(PROC / "meminfo")
        free.append(1024 * (machine["MemAvailable"] - (1 - _USABLE_MEMORY) * machine["MemTotal"]))
    for folder, *files, prefix in _CGROUP_FILES:
        with suppress(OSError, KeyError, ValueError):  # with no limit, the value is not a number
            limit, used = (int((CGROUPS / folder / file).read_text()) for file in files)
            figures = _figures(CGROUPS / folder / "memory.stat")
            cached = figures[f"{prefix}inactive_file"] + figures[f"{prefix}active_file"]
            free.append(_USABLE_MEMORY * limit - used + cached)
    return max(0, round(min(free))) if free else None


def _figures(path: Path) -> dict[str, int]:
    """Parse a file whose lines start with a name and a number."""
    lines = re.findall(r"^(\w+):?\s+(\d+)", os.fsdecode(path.read_bytes()), re.MULTILINE)
    return {name: int(number) for name, number in lines}


def never_free(value: object) -> None:
    """Prevent an object from being freed, even at interpreter shutdown."""
    import ctypes

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


def return_free_memory() -> None:
    """Release free C heap memory to the operating system. Does nothing without glibc."""
    if LINUX and (trim := _malloc_trim()) is not None:
        trim(0)


@cache
def _malloc_trim() -> Callable[[int], int] | None:
    import ctypes

    return getattr(ctypes.CDLL(None), "malloc_trim", None)


def adopt_orphans() -> None:
    """Adopt orphaned descendants, since a container may have no init to reap them.

    On systems other than Linux, init adopts them.
    """
    if LINUX:
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def reuse_large_buffers() -> None:
    """Make glibc reuse one large message's memory for the next.

    By default, glibc returns that memory to the system each time, and the page faults for a new
    buffer take several times as long as filling it.

    glibc retains up to twice the size of the largest block freed so far, so this function frees a
    large block without touching its pages. Unlike `mallopt`, this respects the user's own settings.
    """
    bytes(_REUSED_BUFFER_BYTES)


def use_huge_pages() -> None:
    """Move this process's memory into huge pages, if the system supports it.

    This makes forking and exiting ten times faster.
    """
    if not LINUX:
        return
    import ctypes

    madvise = ctypes.CDLL(None).madvise
    madvise.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
    with suppress(OSError):
        for first, size in _heap_regions():
            if madvise(first, size, _MADV_HUGEPAGE) == 0:
                madvise(first, size, _MADV_COLLAPSE)


def _heap_regions() -> Iterator[tuple[int, int]]:
    """Yield the address and size of each private region that can use huge pages."""
    page = _HUGE_PAGE_BYTES
    for line in (PROC / "self/maps").read_bytes().splitlines():
        addresses, access, _, _, _, *name = line.split(maxsplit=5)
        if access == b"rw-p" and name in ([], [b"[heap]"]):
            first, last = (int(address, 16) for address in addresses.split(b"-"))
            first, last = -(-first // page) * page, last // page * page
            if first < last:
                yield first, last - first


# -- other processes --------------------------------------------------------------------------


def boot_id() -> str:
    """Return a machine ID that changes on every reboot. Raises `OSError`."""
    if LINUX:
        return (PROC / "sys/kernel/random/boot_id").read_text().strip()
    return _output("sysctl", "-n", "kern.bootsessionuuid").strip()


def process_identity(pid: int) -> list[int | str]:
    """Return a process's ID and start time, which identify it uniquely on this machine.

    Returns only the ID if the process has exited. Raises `OSError` if its state is unknown.
    """
    if LINUX:
        state, *fields = _read_proc(pid, "stat").rpartition(")")[2].split() or ["X"]
        start = [*fields[18:19], boot_id()]  # in ticks since boot
    else:
        state, *start = _ps(pid, "stat", "lstart").split() or ["X"]
    return [pid] if state[0] in "ZX" else [pid, *start]


def program_start_time() -> float:
    """Return the wall-clock start time of this program, or 0 if it is unknown.

    For a forked process, returns the start time of the process it was forked from.
    """
    pid = os.getpid()
    with suppress(OSError, IndexError):
        while LINUX:
            fields = _read_proc(pid, "stat").rpartition(")")[2].split()
            parent, flags, start_ticks = (int(fields[index]) for index in (1, 6, 19))
            if not flags & _PF_FORKNOEXEC:
                boot_time = time.time() - time.clock_gettime(_CLOCK_BOOTTIME)
                return boot_time + start_ticks / os.sysconf("SC_CLK_TCK")
            pid = parent
    return 0.0


def command_line(pid: int) -> str:
    """Return a process's command line or title. Raises `OSError`.

    The result is empty if the process has exited or is just starting.
    """
    if LINUX:
        return _read_proc(pid, "cmdline").replace("\0", " ").strip()
    state, _, command = _ps(pid, "stat", "command").partition(" ")
    return "" if state.startswith("Z") else command.strip()


def command_lines() -> dict[int, str]:
    """Return all processes' command lines, keyed by process ID. Raises `OSError`.

    Skips processes in other network namespaces, such as containers, if this user has permission to
    detect them.
    """
    if not LINUX:
        lines = _output("ps", "-A", "-ww", "-o", "pid=", "-o", "command=").split("\n")
        rows = (line.strip().partition(" ") for line in lines)
        return {int(pid): command.strip() for pid, _, command in rows if pid.isdecimal()}
    result, network = {}, _network_namespace("self")
    for process in PROC.glob("[0-9]*"):
        if _network_namespace(process.name) in (network, None):
            with suppress(OSError):
                result[int(process.name)] = command_line(int(process.name))
    return result


class Process(NamedTuple):
    """The IDs of a process's parent, process group and session."""

    parent: int
    group: int
    session: int


def processes() -> dict[int, Process]:
    """Return the live processes, keyed by process ID. Raises `OSError`."""
    result = {}
    if LINUX:
        for pid in map(int, filter(str.isdecimal, os.listdir(PROC))):
            with suppress(PermissionError):
                state, *ids = _read_proc(pid, "stat").rpartition(")")[2].split() or ["X"]
                if state not in "ZX":
                    result[pid] = Process(*map(int, ids[:3]))
        return result
    for line in _output("ps", "-A", "-opid=", "-oppid=", "-opgid=", "-ostat=").splitlines():
        number, parent, group, state = line.split()
        with suppress(OSError):  # the process has since exited, like `ps` itself
            if state[0] not in "ZX":
                result[int(number)] = Process(int(parent), int(group), os.getsid(int(number)))
    return result


def process_view() -> str:
    """Identify the list that `processes` returns here. Raises `OSError`.

    A container has its own process IDs, and a user may not see the processes of other users.
    """
    namespace = os.readlink(PROC / "self/ns/pid") if LINUX else ""
    return f"{boot_id()} {namespace} {os.geteuid()}"


def may_have_children() -> bool:
    """Return False if this process certainly has no children. Much faster than `processes`."""
    if LINUX:
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return False
    return True


def children_of_thread() -> list[str]:
    """Return the names of the processes that this thread started.

    Only Linux tracks them, and only on Linux can a process depend on its parent thread.
    """
    try:
        children = (PROC / "thread-self/children").read_text().split()
    except OSError:
        return []
    return [_read_proc(int(pid), "comm").strip() for pid in children]


def with_descendants(pids: set[int], table: dict[int, Process]) -> set[int]:
    """Return the given processes and their descendants. `table` comes from `processes`."""
    while children := {pid for pid in table.keys() - pids if table[pid].parent in pids}:
        pids = pids | children
    return pids


def variable_of(pid: int, name: str) -> str:
    """Return a single-word environment variable of another process.

    The result is empty if the variable is unset or this user may not read it.
    """
    with suppress(OSError):
        if LINUX:
            entries = _read_proc(pid, "environ").split("\0")
        else:
            entries = _output("ps", "eww", "-o", "command=", "-p", str(pid)).split()
        for entry in entries:
            if entry.startswith(f"{name}="):
                return entry.partition("=")[2]
    return ""


def _network_namespace(process: str) -> str | None:
    try:
        return os.readlink(PROC / process / "ns/net")
    except OSError:
        return None


def _read_proc(pid: int, name: str) -> str:
    """Read a process's file in /proc, or return "" if the process has exited."""
    try:
        return os.fsdecode((PROC / str(pid) / name).read_bytes())
    except (FileNotFoundError, ProcessLookupError):
        return ""


def _ps(pid: int, *columns: str) -> str:
    """Return the given `ps` columns for a process, or "" if it has exited."""
    return _output("ps", "-ww", "-p", str(pid), *(f"-o{column}=" for column in columns)).strip()


def _output(*command: str) -> str:
    """Run a system command and return its output.

    Raises `OSError` if the command reports an error or is killed.
    """
    import subprocess

    environment = {"PATH": "/usr/bin:/bin:/usr/sbin:/sbin", "LC_ALL": "C", "TZ": "UTC"}
    process = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, env=environment
    )
    if process.returncode < 0 or (process.stderr and not process.stdout):
        raise OSError(
            f"{command[0]} failed: {os.fsdecode(process.stderr).strip() or process.returncode}"
        )
    return os.fsdecode(process.stdout)


# -- marked processes -------------------------------------------------------------------------
# A descendant can leave its parent, process group and session and clear its environment, but it
# keeps its resource limits. Linux ignores the file-lock limit, so that limit can serve as a mark.
# On other systems, the mark is an environment variable.


def mark_descendants(mark: int) -> None:
    """Mark this process and all its future descendants. `mark` must be below 2**63."""
    if _marks_by_limit():
        resource.setrlimit(_RLIMIT_LOCKS, (mark, resource.RLIM_INFINITY))
    else:
        os.environ[_MARK_VARIABLE] = str(mark)


def mark_others(pids: Iterable[int], mark: int) -> None:
    """Mark these processes and their future descendants, where the system permits it."""
    if _marks_by_limit():
        for pid in pids:
            with suppress(OSError):  # it has exited, or belongs to another user
                resource.prlimit(pid, _RLIMIT_LOCKS, (mark, resource.RLIM_INFINITY))


def own_mark() -> int | None:
    """Return this process's mark, or None if it has none that other processes can read."""
    if _marks_by_limit():
        return marks_of([os.getpid()]).get(os.getpid())
    mark = os.environ.get(_MARK_VARIABLE, "")
    return int(mark) if mark.isdecimal() else None


def marks_of(pids: Iterable[int]) -> dict[int, int]:
    """Return the marks of the marked processes among `pids`, by process ID. Raises `OSError`."""
    if _marks_by_limit():
        pattern = r"^Max file locks +(\d+)"
        texts = {pid: _limits_of(pid) for pid in pids}
    else:
        pattern = rf" {_MARK_VARIABLE}=(\d+)"
        lines = _output("ps", "axeww", "-o", "pid=", "-o", "command=").split("\n")
        rows = (line.strip().partition(" ") for line in lines)
        commands = {int(pid): command for pid, _, command in rows if pid.isdecimal()}
        texts = {pid: commands.get(pid, "") for pid in pids}
    matches = {pid: re.search(pattern, text, re.MULTILINE) for pid, text in texts.items()}
    return {pid: int(match[1]) for pid, match in matches.items() if match}


def kill_marked(marks: range) -> None:
    """Kill the processes with these marks and their descendants, and wait for them to exit."""
    give_up_at = time.monotonic() + _KILL_TIMEOUT_S
    empty_scans = 0
    # A single scan can miss a process whose parent is exiting.
    while empty_scans < 2 and time.monotonic() < give_up_at:
        empty_scans += 1
        for pid in _marked_processes(marks):
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
                empty_scans = 0
        if not empty_scans:
            time.sleep(_KILL_INTERVAL_S)


def start_watcher(marks: range) -> None:
    """Start a watcher that calls `kill_marked` when this process exits for any reason.

    Call this before `mark_descendants`. Raises `OSError` or `CalledProcessError`.

    The watcher holds this process's current sockets open, so peers do not notice the exit until the
    marked processes are gone too.
    """
    import marshal
    import subprocess

    # This module's file may be in a zip archive, or may now belong to another release.
    loader: Any = __spec__.loader
    program = "import marshal, sys; exec(marshal.load(sys.stdin.buffer))"
    # Unlike the end of a pipe, this lock is not inherited by forked children.
    lock = anonymous_file()
    fcntl.lockf(lock, fcntl.LOCK_EX)
    # The first two arguments are only for people reading `ps` output.
    arguments = __file__, os.getpid(), lock, marks.start, marks.stop
    subprocess.run(
        [sys.executable, "-P", "-S", "-c", program, *map(str, arguments)],
        input=marshal.dumps(loader.get_code(__name__)),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        pass_fds=[lock, *_open_sockets()],
        start_new_session=True,
        check=True,
    )


def _watch(lock: int, marks: range) -> None:
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    if os.fork() == 0:  # Ray kills the children of an exiting worker
        fcntl.lockf(lock, fcntl.LOCK_EX)
        kill_marked(marks)


def _marks_by_limit() -> bool:
    return LINUX and resource.getrlimit(_RLIMIT_LOCKS)[1] == resource.RLIM_INFINITY


def _marked_processes(marks: range) -> list[int]:
    """Return the marked processes and their descendants, oldest first.

    Killing them in this order keeps a script from continuing after its command is killed.
    """
    try:
        table = processes()
        marked = {pid for pid, mark in marks_of(table).items() if mark in marks}
    except OSError:  # the system has no `ps`
        return []
    return sorted(with_descendants(marked, table))


def _limits_of(pid: int) -> str:
    try:
        return _read_proc(pid, "limits")
    except PermissionError:
        return ""


if __name__ == "__main__":
    _lock, *_marks = map(int, sys.argv[3:])
    _watch(_lock, range(*_marks))


# -- frames -----------------------------------------------------------------------------------

_stack_lock = threading.Lock()


@contextmanager
def profiling(on_event: Callable[[FrameType, str, Any], None]) -> Iterator[None]:
    """Install a `sys.setprofile` hook in this thread until the block exits or replaces it.

    Before Python 3.11.3, profiling can make the garbage collector read freed objects on a
    coroutine's stack and crash (CPython issue 101975). Any trace function prevents the crash.
    """
    outer = sys.getprofile()
    is_tracing = sys.version_info[:3] < (3, 11, 3) and sys.gettrace() is None
    if is_tracing:
        sys.settrace(_trace_nothing)
    sys.setprofile(on_event)
    try:
        yield
    finally:
        if sys.getprofile() is on_event:
            sys.setprofile(outer if callable(outer) else None)
        if is_tracing and sys.gettrace() is _trace_nothing:  # unless a debugger has taken over
            sys.settrace(None)


def _trace_nothing(*_: object) -> None:
    pass


def frames_of(thread: int, coroutine: object = None) -> list[FrameType]:
    """Return a thread's frames followed by a coroutine's, innermost first.

    Python 3.11 may collect garbage while creating a frame object. That can let the other thread
    leave the frame and crash the process, so the collector is paused.
    """
    with _stack_lock:
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            return [*_frames_of_thread(thread), *reversed([*_frames_of_coroutine(coroutine)])]
        finally:
            if was_enabled:
                gc.enable()


def _frames_of_thread(thread: int) -> Iterator[FrameType]:
    frame = sys._current_frames().get(thread)  # noqa: SLF001 - it is documented
    while frame is not None:
        yield frame
        frame = frame.f_back


def _frames_of_coroutine(coroutine: object) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)
