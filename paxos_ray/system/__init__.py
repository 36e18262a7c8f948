"""Identifies the operating system, and inspects, marks and kills its processes.

This package is the lowest layer, and holds everything that concerns the process as a whole. Only
this module, `files` and `resources` use Linux-only features, and all their functions also work
without them, for example on macOS. Importing the package on Windows raises `ImportError`.

Every client imports these modules, so large modules are imported lazily. This one imports nothing
from the package, because `start_watcher` also runs it as a standalone program. `process_identity`
must stay here, because other releases run it by name as a Ray task.
"""

import os
import re
import signal
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from stat import S_ISSOCK
from typing import Any, NamedTuple

if sys.platform == "win32":
    raise ImportError("paxos_ray does not run on Windows: use WSL 2 or a Linux container")

import fcntl
import resource

LINUX = sys.platform == "linux"
PROC = Path("/proc")
CGROUPS = Path("/sys/fs/cgroup")

_MFD_CLOEXEC = 1
_CLOCK_BOOTTIME = 7
_PF_FORKNOEXEC = 0x40
_PR_SET_CHILD_SUBREAPER = 36
_RLIMIT_LOCKS = 10
_MARK_VARIABLE = "PAXOS_RAY_PROCESS_MARK"
_KILL_TIMEOUT_S = 30.0  # a killed process can be stuck in a driver, but runs no code of its own
_KILL_INTERVAL_S = 0.01


# -- the watcher's files ----------------------------------------------------------------------


def is_interactive() -> bool:
    """Return whether this process is a Python shell or a notebook."""
    # IPython also sets `sys.ps1`, and `code.interact` leaves it behind.
    return hasattr(sys, "ps1") and not hasattr(sys.modules.get("__main__"), "__file__")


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


def open_sockets() -> dict[int, os.stat_result]:
    """Return the status of each open socket, by descriptor, except for the standard streams."""
    sockets = {}
    with suppress(OSError):
        for file in map(int, os.listdir(PROC / "self/fd" if LINUX else "/dev/fd")):
            with suppress(OSError):  # the descriptor has since been closed
                if file > 2 and S_ISSOCK((status := os.fstat(file)).st_mode):
                    sockets[file] = status
    return sockets


# -- other processes --------------------------------------------------------------------------


def boot_id() -> str:
    """Return a machine ID that changes on every reboot. Raises `OSError`."""
    if LINUX:
        return (PROC / "sys/kernel/random/boot_id").read_text().strip()
    return command_output("sysctl", "-n", "kern.bootsessionuuid").strip()


def machine_ids() -> list[str]:
    """Return IDs that only processes with this machine's clock share. A reboot changes the first.

    The result omits IDs that are unavailable. A host name alone would not do on Linux, where a
    container keeps its name when it moves. Container images rarely contain a `machine-id`.
    """
    ids = []
    with suppress(OSError):
        ids.append(boot_id())
    with suppress(OSError, ValueError):
        installation = Path("/etc/machine-id").read_text().strip() if LINUX else sys.platform
        ids.append(installation and f"{installation} {os.uname().nodename}")
    return [id for id in ids if id]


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
        lines = command_output("ps", "-A", "-ww", "-o", "pid=", "-o", "command=").split("\n")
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
    for line in command_output("ps", "-A", "-opid=", "-oppid=", "-opgid=", "-ostat=").splitlines():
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


def adopt_orphans() -> None:
    """Adopt orphaned descendants, since a container may have no init to reap them.

    On systems other than Linux, init adopts them.
    """
    if LINUX:
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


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
            entries = command_output("ps", "eww", "-o", "command=", "-p", str(pid)).split()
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
    except FileNotFoundError, ProcessLookupError:
        return ""


def _ps(pid: int, *columns: str) -> str:
    """Return the given `ps` columns for a process, or "" if it has exited."""
    return command_output(
        "ps", "-ww", "-p", str(pid), *(f"-o{column}=" for column in columns)
    ).strip()


def command_output(*command: str) -> str:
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
# Where it cannot be set, as on macOS or under gVisor, the mark is an environment variable. Only
# descendants that have started a new program with that variable show it.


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


def can_prove_exits() -> bool:
    """Return whether `processes` and `marks_of` suffice to rule out a surviving descendant.

    With `hidepid`, /proc omits even a user's own processes if they are not dumpable, like `sudo`.
    macOS has nothing better than the variable, and is trusted because it serves only development.
    Raises `OSError`.
    """
    if not LINUX:
        return True
    table = os.fsdecode((PROC / "self/mounts").read_bytes())
    mounts = (line.split(" ") for line in table.split("\n") if line)
    options = {path: options for _, path, _, options, *_ in mounts}  # the last one is on top
    return "hidepid=" not in options.get(str(PROC), "") and _marks_by_limit()


def marks_of(pids: Iterable[int]) -> dict[int, int]:
    """Return the marks of the marked processes among `pids`, by process ID. Raises `OSError`."""
    if _marks_by_limit():
        pattern = r"^Max file locks +(\d+)"
        texts = {pid: _limits_of(pid) for pid in pids}
    elif LINUX:  # a container may have no `ps`
        pattern = r"^(\d+)$"
        texts = {pid: variable_of(pid, _MARK_VARIABLE) for pid in pids}
    else:
        pattern = rf" {_MARK_VARIABLE}=(\d+)"
        lines = command_output("ps", "axeww", "-o", "pid=", "-o", "command=").split("\n")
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
        pass_fds=[lock, *open_sockets()],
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
    return LINUX and _can_set_limit()


@cache
def _can_set_limit() -> bool:
    try:
        limits = resource.getrlimit(_RLIMIT_LOCKS)
        resource.setrlimit(_RLIMIT_LOCKS, limits)
    except ValueError, OSError:
        return False
    return limits[1] == resource.RLIM_INFINITY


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
