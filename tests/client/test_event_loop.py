"""The end of a program whose event loops still run."""

import subprocess
import sys

import pytest

ENDING = """
import ctypes, time
from paxos_ray.client.event_loop import start_loop
loop = start_loop("ticks")
def tick():
    loop.call_later(0.03, tick)
loop.call_soon_threadsafe(tick)
time.sleep(0.002)
libc = ctypes.CDLL(None)  # the process stays for 0.1 s after the interpreter has ended
libc.__cxa_atexit(ctypes.cast(libc.usleep, ctypes.c_void_p), ctypes.c_void_p(100_000), None)
"""


def test_a_timer_that_comes_due_while_the_process_exits_does_not_crash_it() -> None:
    pytest.importorskip("uvloop")
    done = subprocess.run([sys.executable, "-c", ENDING], capture_output=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, b"")
