"""Repeats advisory checks in the background, within a small CPU budget."""

import logging
import threading
import time
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Final

log = logging.getLogger("paxos_ray")

_MIN_INTERVAL_S: Final = 1.0
_MAX_CPU_SHARE: Final = 0.002
_STOP_TIMEOUT_S: Final = 2.0


class RepeatedChecks:
    """Runs checks in one thread, which starts when the first is added."""

    def __init__(self) -> None:
        self._checks: dict[Hashable, Callable[[], None]] = {}
        self._closed = threading.Event()
        self._started = threading.Lock()
        self._checking = threading.Lock()

    def add(self, key: Hashable, check: Callable[[], None]) -> None:
        """Add a check, replacing any with the same key."""
        self._checks[key] = check
        if self._started.acquire(blocking=False):
            with suppress(RuntimeError):  # the interpreter is exiting
                threading.Thread(target=self._run, name="paxos_ray checks", daemon=True).start()

    def close(self) -> None:
        """Stop after a final round, so that short programs are checked, too."""
        self._closed.set()
        self._check_all()

    def _run(self) -> None:
        cpu_s = 0.0
        while not self._closed.wait(max(_MIN_INTERVAL_S, cpu_s / _MAX_CPU_SHARE)):
            began = time.thread_time()
            self._check_all()
            cpu_s = time.thread_time() - began

    def _check_all(self) -> None:
        if not self._checking.acquire(timeout=_STOP_TIMEOUT_S):
            return
        try:
            for key, check in self._checks.copy().items():
                try:
                    check()
                except Exception:
                    del self._checks[key]
                    log.exception("a background check failed and will not be repeated")
        finally:
            self._checking.release()
