"""Runs work on the current state in a forked child while the parent keeps running.

Pickling or digesting 100 MB takes seconds, during which the state must not change. `fork` copies
only the page tables, which takes a few milliseconds per 100 MB, and the two processes share memory
copy-on-write. A thread would block the parent, and a fresh process would need to be sent the state
first.

Python warns about forking a multithreaded process, such as a citizen. The child has
only the thread that forked, so locks held by other threads are never released in it. Forking is
safe here because the child takes none of those locks:

* It runs Python code, writes to two files and exits. After a fork, Python reinitializes its own
  locks, including the import and `logging` locks, and the C library reinitializes its allocator's
  locks.
* It does not call Ray. It also does not run garbage collection, which could finalize a Ray object.
* It exits without running exit handlers.

If a method of a user's object does block on a lock, the child is killed after `LIMIT_S` seconds and
the work counts as failed.
"""

import contextlib
import gc
import os
import signal
import warnings
from collections.abc import Callable
from typing import NoReturn

from paxos_ray.machines.errors import CannotSnapshot, MachineError, format_error
from paxos_ray.system import anonymous_file
from paxos_ray.system.files import close_other_files, wait_readable

LIMIT_S = 300.0


class ForkResult:
    """The result that process `pid` writes to the file `result`.

    Once the result is complete, the process writes its status to `status_pipe`. Deleting this
    object before then kills the process.
    """

    def __init__(self, pid: int, result: int, status_pipe: int) -> None:
        self._pid = pid
        self._result = result
        self._status = status_pipe

    def size(self) -> int:
        """Wait for the result and return its size in bytes."""
        wait_readable(self._status, timeout_s=LIMIT_S)
        return os.fstat(self._result).st_size

    def read(self) -> bytes:
        """Wait for the result and return it. Raise `CannotSnapshot` if the work failed."""
        ready = wait_readable(self._status, timeout_s=LIMIT_S)
        status = os.read(self._status, 1) if ready else b""
        # Read directly from the file, which lets other threads run. An in-memory copy would block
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
    """Run `work` in a forked process and return a function that waits for the result.

    Any thread can call the returned function, which raises `CannotSnapshot` if the work failed.
    Raises `OSError` if the process cannot be started.
    """
    return ForkResult(*fork(work)).read


def run_in_fork(work: Callable[[], bytes]) -> bytes:
    """Run `work` in a forked process and return its result.

    Falls back to running it in this process if the fork or the work fails.
    """
    with contextlib.suppress(Exception):
        return start_in_fork(work)()
    return work()


def fork(work: Callable[[], bytes], *files: int) -> tuple[int, int, int]:
    """Run `work` in a forked process and return the arguments for a `ForkResult`.

    Only `files` stay open in the child. Raises `OSError` if the process cannot be started.
    """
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
    """Run `work` in the child.

    All other inherited files and connections are closed first. Otherwise they would stay open if
    the parent died, and its peers would not notice.
    """
    status = b"-"
    try:
        gc.disable()
        close_other_files(result, status_write, *files)
        try:
            content = work()
            status = b"+"
        except BaseException as error:  # noqa: BLE001 - the error is sent to the parent
            why = str(error) if isinstance(error, MachineError) else format_error(error)
            content = why.encode("utf-8", "replace")
        with open(result, "wb") as file:
            file.write(content)
        os.write(status_write, status)
    finally:
        os._exit(0)
