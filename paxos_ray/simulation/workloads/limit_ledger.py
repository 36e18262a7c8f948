"""The checks of simulated limits. They follow the functions of steps, not the store's counts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from zlib import crc32

from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.limit_rows import Bounds
from paxos_ray.simulation.workloads.actor_island import Process
from paxos_ray.simulation.world.monitor import Violation

AT_ONCE: Final = "attempts at once"
RATE: Final = "attempts in a minute"
MAX_RUNS: Final = "runs at once"
"""The names of the checks."""


class LimitLedger:
    """`highest` has the highest bounds that each limit has had, since a permit stays valid when its
    limit is lowered. A schedule without limits has none."""

    def __init__(self) -> None:
        self.highest: dict[str, Bounds] = {}
        self.is_known: Callable[[Process], bool] = lambda _: True
        """Whether Ray has a process. Nothing can count one that only seems dead."""
        self._running: dict[Attempt, Process] = {}
        self._starts: dict[str, list[int]] = {}

    def limit_of(self, name: str) -> str | None:
        """The limit of the step with this name. Some steps have none."""
        limits = [*self.highest, *self.highest, None]
        return limits[crc32(name.encode()) % len(limits)]

    def begin(self, attempt: Attempt, process: Process) -> None:
        """The function of an attempt is called in this process."""
        limit = attempt.step.options.limit
        if limit is None or not self.is_known(process):
            return
        bounds = self.highest[limit]
        self._running[attempt] = process
        running = [
            f"{each.step.key} in {its.name}"
            for each, its in self._running.items()
            if each.step.options.limit == limit and its.alive and self.is_known(its)
        ]
        if 0 < bounds.at_once < len(running):
            raise Violation(AT_ONCE, f"the limit {limit} is {bounds}, but these run: {running}")
        starts = self._starts.setdefault(limit, [])
        starts.append(process.clock.now)
        recent = [each for each in starts if each >= process.clock.now - bounds.minute_ms]
        if 0 < bounds.per_minute < len(recent):
            raise Violation(RATE, f"the limit {limit} is {bounds}, but attempts begin at {recent}")

    def end(self, attempt: Attempt) -> None:
        """The function of an attempt has returned or raised."""
        self._running.pop(attempt, None)
