"""Pauses in long background work, during which the other threads of a citizen can run."""

from __future__ import annotations

import time
from collections.abc import Generator
from typing import TypeVar

_T = TypeVar("_T")

STEP_S = 0.002
"""How long background work runs between two pauses."""


class Pacer:
    """Gives other threads time to run. Call it between the steps of long work."""

    def __init__(self, share: float = 1.0) -> None:
        self.share = share
        self._since = time.perf_counter()

    def __call__(self) -> None:
        """Sleep if `STEP_S` has passed since the last pause: `share` times as long as the work
        took."""
        worked_s = time.perf_counter() - self._since
        if worked_s >= STEP_S:
            time.sleep(worked_s * self.share)
            self._since = time.perf_counter()


def with_pauses(steps: Generator[None, None, _T], share: float) -> _T:
    """Run the generator `steps` to its end, with a `Pacer`'s pauses between its steps. Returns its
    result."""
    pause = Pacer(share)
    while True:
        try:
            next(steps)
        except StopIteration as done:
            value: _T = done.value
            return value
        pause()
