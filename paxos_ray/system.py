"""Everything that differs between operating systems, and between builds of Python.

No other module uses a feature that only Linux has. Each function here also works without such
features, as on macOS. Importing this module on Windows raises `ImportError`.

Every client imports this module, so functions import large modules only when they need them.
It imports nothing of the package, since it is also the program of `start_watcher`.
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
from collections.abc import Callable, Iterator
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

_FILE_LIMITS = (65_536, 10_240)  # Ray's choice for a driver, and the most that older macOS allows
_USABLE_MEMORY = 0.95  # beyond this share, Ray kills processes by default
_CGROUP_FILES = (  # of versions 2 and 1: folder, limit, usage, and the prefix of figures
    ("", "memory.max", "memory.current", ""),
    ("memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
)
_PEER = struct.Struct("iII")  # the process, its user and its group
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
    """Open a new file without a name, in memory if possible. Raises `OSError`."""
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
    """Take an exclusive POSIX lock on `size` bytes of a file, by default on all from `start` on.
    Raises `BlockingIOError` or `PermissionError` if another process has one.

    A process loses such locks when it closes any descriptor of the file, as a copy of it does. On
    Linux, this one lasts until `file` itself is closed, also in all forks."""
    if LINUX and hasattr(fcntl, "F_OFD_SETLK"):
        request = struct.pack("hhqqi0q", fcntl.F_WRLCK, os.SEEK_SET, start, size, 0)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, request)
    else:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, size, start)


def wait_readable(*files: int, timeout_s: float | None = None) -> bool:
    """Wait until one of these pipes has data or is closed. Returns False after `timeout_s`. Unlike
    `select.select`, this accepts descriptors from 1,024 on."""
    poll = select.poll()
    for file in files:
        poll.register(file, select.POLLIN)
    return bool(poll.poll(None if timeout_s is None else timeout_s * 1_000))


def keep_sockets_from_forks() -> None:
    """Forked children will not share the sockets that are open now. Otherwise the peers would not
    notice the death of this process while such a child lives."""
    sockets = _open_sockets()

    def replace_sockets() -> None:
        """Replace the sockets in a child. Their numbers stay in use, since their owners may still
        close them."""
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
            with suppress(OSError):  # it has been closed since
                if file > 2 and S_ISSOCK((status := os.fstat(file)).st_mode):
                    sockets[file] = status
    return sockets


def close_other_files(*keep: int) -> None:
    """Close all descriptors except these and the three standard streams."""
    # Without the system call `close_range`, which conda's Python and macOS lack, `closerange` tries
    # every number. That takes long if the limit is high.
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
    """Let this process open many files, as far as its hard limit allows. The default is 1,024 on
    Linux and 256 on macOS, and the workers of `ray start` inherit it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in _FILE_LIMITS:
        limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        with suppress(ValueError, OSError):
            if soft != resource.RLIM_INFINITY and soft < limit:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def lock_private_folder(path: Path, is_shared: bool) -> int:
    """Lock a folder until the returned descriptor is closed. systemd does not clean up a locked
    folder. Raises `BlockingIOError` instead of waiting, `FileNotFoundError` if the folder is gone,
    and another `OSError` if it is a link, or if other users have access to it."""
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
    """Write a file's content, or a directory's entries, to the disk. Raises `OSError`."""
    file = os.open(path, os.O_RDONLY)
    try:
        # On macOS `fsync` leaves the data in the drive's cache.
        if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
            with suppress(OSError):  # not all filesystems support it
                fcntl.fcntl(file, full_sync)
                return
        os.fsync(file)
    finally:
        os.close(file)


def start_writeback(path: Path, offset: int, size: int) -> None:
    """Let the disk begin to write a part of a file that was just changed, so that a later
    `sync_to_disk` has less to wait for. Only Linux does this."""
    if LINUX:
        with suppress(OSError), path.open("rb") as file:
            # Changed pages stay in the cache in spite of this advice.
            os.posix_fadvise(file.fileno(), offset, size, os.POSIX_FADV_DONTNEED)


class Mount(NamedTuple):
    """A mounted filesystem."""

    source: str
    path: str
    type: str


def mounts() -> list[Mount]:
    """The mounted filesystems. Raises `OSError`."""
    if LINUX:
        lines = os.fsdecode((PROC / "self/mounts").read_bytes()).split("\n")
        return [Mount(*map(_unescape, line.split(" ")[:3])) for line in lines if line]
    matches = map(_MOUNT.match, _output("mount").split("\n"))
    return [Mount(*match.groups()) for match in matches if match]


def _unescape(field: str) -> str:
    """Linux writes blanks and backslashes in its list of mounts as octal numbers."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)


# -- sockets ----------------------------------------------------------------------------------


def abstract_address(name: str) -> str:
    """The address of a Unix socket that has no file. Raises `OSError` if the system has no such
    sockets: use TCP then."""
    if not LINUX:
        raise OSError("this system has no abstract sockets")
    return f"\0{name}"


def peer_user(connection: socket.socket) -> int | None:
    """The user at the other end of a Unix socket; None if the system does not say."""
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    _, user, _ = _PEER.unpack(
        connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
    )
    return int(user)


def keep_alive(connection: socket.socket) -> None:
    """Have the system probe a TCP connection after a minute without data, so that firewalls keep it
    and a loss is noticed early. Linux also closes it if data stays unconfirmed for 30 s."""
    with suppress(OSError):  # macOS refuses options once the other end has reset the connection
        for level, option, value in _KEEPALIVE:
            if hasattr(socket, option):
                connection.setsockopt(level, getattr(socket, option), value)


# -- this process -----------------------------------------------------------------------------


def usable_cores() -> int:
    """The number of CPU cores that this process may use. The machine may have more."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def thread_clock() -> int:
    """Identifies the calling thread for `thread_time_s`."""
    thread = threading.get_ident()
    return time.pthread_getcpuclockid(thread) if hasattr(time, "pthread_getcpuclockid") else thread


def thread_time_s(clock: int) -> float | None:
    """The processor time of a thread; None if it has ended, or the system does not tell."""
    try:
        return time.clock_gettime(clock) if hasattr(time, "pthread_getcpuclockid") else None
    except OSError:
        return None


def peak_memory_bytes() -> int:
    """The most memory that this process has used at one time."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024


def resident_bytes() -> int | None:
    """The memory that this process uses now; None if the system does not say."""
    with suppress(OSError, KeyError):
        return _figures(PROC / "self" / "status")["VmRSS"] * 1024
    return None


def free_memory_bytes() -> int | None:
    """The memory that is left on this machine, or in this container if that is less, before Ray
    kills processes. Cached files count as free. None if the system does not say."""
    free = []
    with suppress(OSError, KeyError):
        machine = _figures(PROC / "meminfo")
        free.append(1024 * (machine["MemAvailable"] - (1 - _USABLE_MEMORY) * machine["MemTotal"]))
    for folder, *files, prefix in _CGROUP_FILES:
        with suppress(OSError, KeyError, ValueError):  # without a limit, the file has a word
            limit, used = (int((CGROUPS / folder / file).read_text()) for file in files)
            figures = _figures(CGROUPS / folder / "memory.stat")
            cached = figures[f"{prefix}inactive_file"] + figures[f"{prefix}active_file"]
            free.append(_USABLE_MEMORY * limit - used + cached)
    return max(0, round(min(free))) if free else None


def _figures(path: Path) -> dict[str, int]:
    """The numbers in a file whose lines begin with a name and a number."""
    lines = re.findall(r"^(\w+):?\s+(\d+)", os.fsdecode(path.read_bytes()), re.MULTILINE)
    return {name: int(number) for name, number in lines}


def never_free(value: object) -> None:
    """Keep an object from being freed, even at the end of the interpreter."""
    import ctypes

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


def return_free_memory() -> None:
    """Give the system the free memory of the C library's heaps. Does nothing without glibc."""
    if LINUX and (trim := _malloc_trim()) is not None:
        trim(0)


@cache
def _malloc_trim() -> Callable[[int], int] | None:
    import ctypes

    return getattr(ctypes.CDLL(None), "malloc_trim", None)


def adopt_orphans() -> None:
    """Become the parent of descendants whose parents end: a container may have no init process that
    reaps them. On other systems than Linux, init adopts them."""
    if LINUX:
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def reuse_large_buffers() -> None:
    """Let the memory of one large message serve the next. glibc would return it to the system each
    time, and the page faults of a new buffer take several times as long as filling it.

    glibc keeps up to twice the size of the largest block that was freed, so this frees a large
    one, whose pages are never touched. Unlike `mallopt`, that respects the user's own settings."""
    bytes(_REUSED_BUFFER_BYTES)


def use_huge_pages() -> None:
    """Move the memory of this process into huge pages, which makes forking and ending it ten times
    faster. Does nothing if the system cannot."""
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
    """The address and the size of each region of private memory that can be in huge pages."""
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
    """An id of this machine that changes when it restarts. Raises `OSError`."""
    if LINUX:
        return (PROC / "sys/kernel/random/boot_id").read_text().strip()
    return _output("sysctl", "-n", "kern.bootsessionuuid").strip()


def process_identity(pid: int) -> list[int | str]:
    """Identifies a process among all that this machine ever runs: its id and its start time.
    Only the id if the process has ended. Raises `OSError` if that is unknown."""
    if LINUX:
        state, *fields = _read_proc(pid, "stat").rpartition(")")[2].split() or ["X"]
        start = [*fields[18:19], boot_id()]  # in ticks since the boot
    else:
        state, *start = _ps(pid, "stat", "lstart").split() or ["X"]
    return [pid] if state[0] in "ZX" else [pid, *start]


def program_start_time() -> float:
    """The wall time at which this process started, or the one that it was forked from. It is 0
    where that is unknown."""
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
    """The command line, or the title, of a process. Empty if it has ended, or is just starting.
    Raises `OSError`."""
    if LINUX:
        return _read_proc(pid, "cmdline").replace("\0", " ").strip()
    state, _, command = _ps(pid, "stat", "command").partition(" ")
    return "" if state.startswith("Z") else command.strip()


def command_lines() -> dict[int, str]:
    """The command lines of processes by their ids. Those in other network namespaces, as in
    containers, are left out, if this user may find that out. Raises `OSError`."""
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
    """The ids of a process's parent, process group and session."""

    parent: int
    group: int
    session: int


def processes() -> dict[int, Process]:
    """The processes that have not ended, by their ids. Raises `OSError`."""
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
        with suppress(OSError):  # it has ended meanwhile, like `ps` itself
            if state[0] not in "ZX":
                result[int(number)] = Process(int(parent), int(group), os.getsid(int(number)))
    return result


def children_of_thread() -> list[str]:
    """The names of the processes that this thread has started. Only Linux knows them, and only
    there can a process depend on such a thread."""
    try:
        children = (PROC / "thread-self/children").read_text().split()
    except OSError:
        return []
    return [_read_proc(int(pid), "comm").strip() for pid in children]


def with_descendants(pids: set[int], table: dict[int, Process]) -> set[int]:
    """The given processes, and their descendants in a `table` of all `processes`."""
    while children := {pid for pid in table.keys() - pids if table[pid].parent in pids}:
        pids = pids | children
    return pids


def variable_of(pid: int, name: str) -> str:
    """An environment variable of a process, if its value is one word. Empty if it is not set, or
    this user may not read it."""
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
    """A file about a process; empty if the process has ended."""
    try:
        return os.fsdecode((PROC / str(pid) / name).read_bytes())
    except (FileNotFoundError, ProcessLookupError):
        return ""


def _ps(pid: int, *columns: str) -> str:
    """The given columns of `ps` for a process; empty if the process has ended."""
    return _output("ps", "-ww", "-p", str(pid), *(f"-o{column}=" for column in columns)).strip()


def _output(*command: str) -> str:
    """Run a program of the system, and return its output. Raises `OSError` if it reports an error
    or is killed."""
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
# A descendant can leave its parent, its process group and its session, and drop its environment.
# But it keeps its resource limits. Linux ignores the limit of file locks, so that can be a mark.
# Elsewhere the mark is an environment variable.


def mark_descendants(mark: int) -> None:
    """Give this process and all its future descendants a `mark`, which is below 2**63."""
    if _marks_by_limit():
        resource.setrlimit(_RLIMIT_LOCKS, (mark, resource.RLIM_INFINITY))
    else:
        os.environ[_MARK_VARIABLE] = str(mark)


def kill_marked(marks: range) -> None:
    """Kill the processes with these marks and their descendants, and wait until they have ended."""
    give_up_at = time.monotonic() + _KILL_TIMEOUT_S
    empty_scans = 0
    # One scan can miss a process whose parent is just ending.
    while empty_scans < 2 and time.monotonic() < give_up_at:
        empty_scans += 1
        for pid in _marked_processes(marks):
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
                empty_scans = 0
        if not empty_scans:
            time.sleep(_KILL_INTERVAL_S)


def start_watcher(marks: range) -> None:
    """Start a process that calls `kill_marked` when this one has ended, in whatever way. Call this
    before `mark_descendants`. Raises `OSError`, `CalledProcessError`.

    The watcher keeps the sockets open that this process has now. So their peers notice the end of
    this process only when the marked processes are gone, too."""
    import marshal
    import subprocess

    # Its file may be in a zip file, or belong to another release by now.
    loader: Any = __spec__.loader
    program = "import marshal, sys; exec(marshal.load(sys.stdin.buffer))"
    # Unlike the end of a pipe, this lock is not inherited by forked children.
    lock = anonymous_file()
    fcntl.lockf(lock, fcntl.LOCK_EX)
    arguments = __file__, os.getpid(), lock, marks.start, marks.stop  # two for readers of `ps`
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
    if os.fork() == 0:  # Ray kills the children of a worker that ends
        fcntl.lockf(lock, fcntl.LOCK_EX)
        kill_marked(marks)


def _marks_by_limit() -> bool:
    return LINUX and resource.getrlimit(_RLIMIT_LOCKS)[1] == resource.RLIM_INFINITY


def _marked_processes(marks: range) -> list[int]:
    """Older ones come first, so that a script does not go on after its command was killed."""
    try:
        table = processes()
        if _marks_by_limit():
            pattern = r"^Max file locks +(\d+)"
            texts = {pid: _limits_of(pid) for pid in table}
        else:
            pattern = rf" {_MARK_VARIABLE}=(\d+)"
            lines = _output("ps", "axeww", "-o", "pid=", "-o", "command=").split("\n")
            rows = (line.strip().partition(" ") for line in lines)
            texts = {int(pid): command for pid, _, command in rows if pid.isdecimal()}
    except OSError:  # the system has no `ps`
        return []
    matches = {pid: re.search(pattern, text, re.MULTILINE) for pid, text in texts.items()}
    marked = {pid for pid, match in matches.items() if match and int(match[1]) in marks}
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
    """Give this thread a function for `sys.setprofile`, until the block ends or replaces it.

    Before Python 3.11.3, the garbage collector can then read freed objects on the stack of a
    coroutine, and crash (CPython's issue 101975). Any trace function prevents that."""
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
    """The frames of a thread, and then those of a coroutine; the innermost first.

    Python 3.11 may collect garbage while it creates the object for a frame. That can let the other
    thread leave the frame, which crashes the process. So the collector is paused."""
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
