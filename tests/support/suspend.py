"""Suspends a process."""

import os
import signal
import subprocess
from pathlib import Path

from paxos_ray import system
from tests.support.soon import until


def suspend(pid: int) -> None:
    """Send SIGSTOP and wait until all threads have stopped.

    Linux delivers the signal to one thread. Until that thread is scheduled, the others can still
    respond to calls.
    """
    os.kill(pid, signal.SIGSTOP)
    if system.LINUX:
        until(lambda: all(map(_has_stopped, Path(f"/proc/{pid}/task").iterdir())))
    else:
        command = ["ps", "-o", "state=", "-p", str(pid)]
        until(lambda: subprocess.check_output(command).strip().startswith((b"T", b"Z")))


def _has_stopped(thread: Path) -> bool:
    try:
        state = (thread / "stat").read_text().rpartition(") ")[2][0]
    except FileNotFoundError, ProcessLookupError:  # the thread exited
        return True
    return state in "TZ"
