"""Runs work on the present state in a forked copy of this process, while the original continues.

Pickling or digesting 100 MB takes seconds, and the state must not change meanwhile. `fork` copies
only the page tables, which takes a few ms per 100 MB. Both processes share the memory until one of
them writes to it. A thread would block the original, and a new process would first need the state.

Since 3.12, Python warns when a process with threads is forked, as a citizen is. The copy has only
the thread that forked, so a lock that another thread held is never released there. This is safe
here, because the copy takes no such lock:

* It computes in Python, writes to two files and exits. After a fork, Python renews its own locks,
  including those of imports and `logging`, and the C library renews those of its allocator.
* It does not call Ray. It does not collect garbage either, which could finalize an object of Ray.
* It exits without running exit handlers.

If a method of a user's object waits for a lock nevertheless, the copy is killed after `LIMIT_S`
seconds, and the work counts as failed.
"""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import warnings
from collections.abc import Callable
from typing import NoReturn

from paxos_ray.machines.errors import CannotSnapshot, MachineError, format_error
from paxos_ray.system import anonymous_file, close_other_files, wait_readable

LIMIT_S = 300.0


class ForkResult:
    """The result that the process `pid` writes into the file `result`. When it is complete, the
    process writes its status into `status_pipe`. The process is killed if this object is deleted
    before."""

    def __init__(self, pid: int, result: int, status_pipe: int) -> None:
        self._pid = pid
        self._result = result
        self._status = status_pipe

    def size(self) -> int:
        """Wait for the result, and return its size in bytes."""
        wait_readable(self._status, timeout_s=LIMIT_S)
        return os.fstat(self._result).st_size

    def read(self) -> bytes:
        """Wait for the result, and return it. Raises `CannotSnapshot` if the work has failed."""
        ready = wait_readable(self._status, timeout_s=LIMIT_S)
        status = os.read(self._status, 1) if ready else b""
        # Read directly from the file, while other threads can run: copying it in memory would block
        # them.
        os.lseek(self._result, 0, os.SEEK_SET)
        with open(self._result, "rb", buffering=0, closefd=False) as file:
            content = file.readall() if status else b"the copy of the process has ended"
        if status != b"+":
            raise CannotSnapshot(content.decode("utf-8", "replace"))
        return content

    def __del__(self) -> None:
        if not wait_readable(self._status, timeout_s=0):  # the process is still working
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):  # it is a child of another process
            os.waitpid(self._pid, 0)
        os.close(self._status)
        os.close(self._result)


def start_in_fork(work: Callable[[], bytes]) -> Callable[[], bytes]:
    """Run `work` in a copy of this process. Returns a function that waits for the result, in any
    thread, and raises `CannotSnapshot` if the work has failed. Raises `OSError` if no process can
    be started."""
    return ForkResult(*fork(work)).read


def run_in_fork(work: Callable[[], bytes]) -> bytes:
    """Run `work` in a copy of this process, and return its result. If that is impossible or fails,
    run it in this process."""
    with contextlib.suppress(Exception):
        return start_in_fork(work)()
    return work()


def fork(work: Callable[[], bytes], *files: int) -> tuple[int, int, int]:
    """Run `work` in a copy of this process, in which only these `files` stay open. Returns the
    arguments for a `ForkResult`. Raises `OSError` if no process can be started."""
    # Set each time, since tests may reset the filters.
    warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning, __name__)
    opened = [anonymous_file()]
    try:
        opened += os.pipe()
        pid = os.fork()
    except BaseException:
        for file in opened:
            os.close(file)
        raise
    result, status_read, status_write = opened
    if pid == 0:
        _run(work, result, status_write, *files)
    os.close(status_write)
    return pid, result, status_read


def _run(work: Callable[[], bytes], result: int, status_write: int, *files: int) -> NoReturn:
    """Run in the copy. It first closes all other files and connections of the original: otherwise
    they would stay open if the original dies, and its peers would not notice."""
    status = b"-"
    try:
        gc.disable()
        close_other_files(result, status_write, *files)
        try:
            content = work()
            status = b"+"
        except BaseException as error:  # noqa: BLE001 - it is sent to the original
            why = str(error) if isinstance(error, MachineError) else format_error(error)
            content = why.encode("utf-8", "replace")
        with open(result, "wb") as file:
            file.write(content)
        os.write(status_write, status)
    finally:
        os._exit(0)
