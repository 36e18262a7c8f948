"""Keeps an island on Ray busy, and kills its processes meanwhile."""

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from paxos_ray import Counter
from tests.support.soon import SOON_S, until

PAUSE_S = 0.05
"""Between two batches of a `Load`, which would otherwise keep all cores busy."""


class Load:
    """A client that increments a counter in small batches, and checks each answer."""

    def __init__(self, counter: Counter) -> None:
        self.counter = counter
        self.acknowledged = 0
        self.failure: Exception | None = None
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        try:
            while not self._stop.is_set():
                responses = [self.counter.increment.remote(1) for _ in range(20)]
                for response in responses:
                    self.acknowledged += 1
                    assert response.result(SOON_S) == self.acknowledged
                self._stop.wait(PAUSE_S)
        except Exception as failure:  # noqa: BLE001 - checked by `progress` and `under_way`
            self.failure = failure

    def progress(self, increments: int = 40) -> None:
        """Wait until `increments` further increments are acknowledged."""
        goal = self.acknowledged + increments
        until(lambda: self.acknowledged >= goal or self.failure is not None)
        assert self.failure is None, self.failure

    @contextmanager
    def under_way(self) -> Iterator[Load]:
        self._thread.start()
        try:
            self.progress()
            yield self
            self.progress()
        finally:
            self._stop.set()
            self._thread.join(SOON_S)
        assert self.failure is None, self.failure
        assert self.counter.value(timeout_s=SOON_S) == self.acknowledged


def kill(pid: int | None) -> None:
    assert pid is not None
    os.kill(pid, signal.SIGKILL)
