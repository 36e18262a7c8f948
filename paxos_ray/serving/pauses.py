"""Pauses that let a citizen's other threads run during long background work."""

import time
from collections.abc import Generator

from paxos_ray.machines.values.digest import run_steps

STEP_S = 0.002
"""How long background work runs between pauses."""


class Pacer:
    """Yields to other threads. Call it between the steps of a long operation."""

    def __init__(self, share: float = 1.0) -> None:
        self.share = share
        self._since = time.perf_counter()

    def __call__(self) -> None:
        """Sleep for `share` times the time worked, if `STEP_S` has passed since the last pause."""
        worked_s = time.perf_counter() - self._since
        if worked_s >= STEP_S:
            time.sleep(worked_s * self.share)
            self._since = time.perf_counter()


def with_pauses[T](steps: Generator[None, None, T], share: float) -> T:
    """Run the generator `steps` to completion with a `Pacer` and return its result."""
    return run_steps(steps, Pacer(share))
