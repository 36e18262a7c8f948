"""Ways to slow down processes from outside. Disk slowdowns require `strace` and root."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from signal import SIGCONT

SYNCS = "fsync,fdatasync"
READS = "pread64"

_STARVE = """
import contextlib, os, select, signal, sys, time

def send(number):
    for pid in sys.argv[1:]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), number)

with contextlib.suppress(PermissionError):
    os.nice(-10)
while not select.select([0], [], [], 0.005)[0]:
    send(signal.SIGSTOP)
    time.sleep(0.04)
    send(signal.SIGCONT)
"""


@contextmanager
def slow_disk(pid: int, delay_s: float, calls: str = SYNCS) -> Iterator[None]:
    """Delay the process's given system calls by `delay_s` seconds within the context."""
    inject = f"inject={calls}:delay_enter={int(delay_s * 1e6)}"
    command = ["strace", "-qqf", "-o", os.devnull, "-p", str(pid), "-e", calls, "-e", inject]
    with subprocess.Popen(command) as tracer:
        try:
            yield
        finally:
            tracer.kill()


@contextmanager
def starved(*pids: int) -> Iterator[None]:
    """Let the given processes run only one-ninth of the time within the context."""
    try:
        command = [sys.executable, "-ISc", _STARVE, *map(str, pids)]
        with subprocess.Popen(command, stdin=subprocess.PIPE):  # exits when its input closes
            yield
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, SIGCONT)
