"""Counts and times an embedded island's calls for its status and samples."""

from collections import deque
from itertools import count
from math import inf
from typing import Any

from paxos_ray.local.server import Done
from paxos_ray.system import real_time
from paxos_ray.wire.messages import READ, WRITE

_MAX_DURATIONS = 50_000  # more than one second's worth of writes


class CallMeter:
    """The `MeasuredQueue` of an embedded island. Thread-safe."""

    def __init__(self) -> None:
        self.answered = {WRITE: 0, READ: 0}
        self.write_s: deque[float] = deque(maxlen=_MAX_DURATIONS)
        self._numbers = count()
        self._open_writes: dict[int, float] = {}  # arrival times
        self._written_at = -inf

    def timed(self, kind: str, done: Done) -> Done:
        """Record the start of a call and return the callback to use instead of `done`."""
        number = next(self._numbers)
        if kind == WRITE:
            self._open_writes[number] = real_time.monotonic()

        def on_answer(result: Any, error: Exception | None) -> None:
            self.answered[kind] += 1
            if kind == WRITE:
                self._written_at = real_time.monotonic()
                self.write_s.append(self._written_at - self._open_writes.pop(number))
            done(result, error)

        return on_answer

    def take_waiting_since(self) -> float | None:
        """Return the arrival time of the oldest pending write, if any."""
        return min(self._open_writes.copy().values(), default=None)

    @property
    def stalled_s(self) -> float:
        """How long writes have been pending without any completing."""
        since = self.take_waiting_since()
        return 0.0 if since is None else real_time.monotonic() - max(since, self._written_at)
