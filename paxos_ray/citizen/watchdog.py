"""Detects and logs stuck methods of deployed objects."""

import threading
import time
import traceback
from functools import cache
from typing import NamedTuple

from paxos_ray.machines.classes.running_method import RunningMethod, running
from paxos_ray.system.frames import frames_of
from paxos_ray.system.logs import log

STUCK_AFTER_S = 5.0
"""A method that has run for this many seconds is reported."""

POLL_INTERVAL_S = 0.5

_LOGGED_FRAMES = 8


class StuckMethod(NamedTuple):
    """A method, such as `Orders.place`, that has been running on `object` for `seconds`."""

    object: str
    method: str
    seconds: float


class Watchdog:
    """Samples the methods that this process is running, so that calls avoid reading a clock."""

    def __init__(self) -> None:
        self.stuck: StuckMethod | None = None
        """The longest-running method, if it has run for at least `STUCK_AFTER_S`."""
        self._since: dict[RunningMethod, float] = {}
        self._log_after_s: dict[RunningMethod, float] = {}

    def check(self, now: float) -> None:
        """Take a sample at time `now`, in seconds.

        A stuck method is logged when it is first detected and whenever its running time doubles.
        """
        threads = {call: thread for thread, call in running.copy().items()}
        self._since = {call: self._since.get(call, now) for call in threads}
        self._log_after_s = {call: self._log_after_s.get(call, STUCK_AFTER_S) for call in threads}
        stuck = []
        for call, since in self._since.items():
            seconds = now - since
            if seconds >= STUCK_AFTER_S:
                stuck.append(StuckMethod(call.object, call.method, seconds))
            if seconds >= self._log_after_s[call]:
                self._log_after_s[call] = 2 * seconds
                frames = reversed(frames_of(threads[call])[:_LOGGED_FRAMES])
                lines = traceback.StackSummary.extract((each, each.f_lineno) for each in frames)
                stack = "".join(lines.format())
                text = "%s of %r has not returned for %.0f s. It is at:\n%s"
                log.warning(text, call.method, call.object, seconds, stack.rstrip())
        self.stuck = max(stuck, key=lambda method: method.seconds, default=None)

    def run(self) -> None:
        """Take samples forever."""
        while True:
            time.sleep(POLL_INTERVAL_S)
            self.check(time.monotonic())


@cache
def watchdog() -> Watchdog:
    """Return this process's watchdog, starting its thread on the first call."""
    started = Watchdog()
    threading.Thread(target=started.run, name="watchdog", daemon=True).start()
    return started
