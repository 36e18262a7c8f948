"""Throttles a local process by repeatedly suspending and resuming it."""

import threading
import time
from contextlib import suppress
from signal import SIGCONT, SIGSTOP

from paxos_ray.chaos.errors import FaultSkipped
from paxos_ray.chaos.target import kill

STOPPED_S = 0.04
RUNNING_S = 0.005

_stop_events: dict[int, threading.Event] = {}


def begin(pid: int) -> None:
    """Throttle a Ray actor's process until `end` is called. Idempotent."""
    if pid not in _stop_events:
        ending = _stop_events[pid] = threading.Event()
        threading.Thread(target=_run, args=(pid, ending), name="throttle", daemon=True).start()


def end(pid: int) -> None:
    """Let the process run at full speed, even if an earlier agent left it suspended."""
    if pid in _stop_events:
        _stop_events.pop(pid).set()
    kill(pid, SIGCONT)


def _run(pid: int, ending: threading.Event) -> None:
    with suppress(FaultSkipped):  # the process has exited
        while not ending.wait(RUNNING_S):
            kill(pid, SIGSTOP)
            time.sleep(STOPPED_S)
            kill(pid, SIGCONT)
