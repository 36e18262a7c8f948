"""Checks simulated limits by tracking step functions, not the store's counts."""

from collections.abc import Callable
from typing import Final
from zlib import crc32

from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.limit_rows import Bounds, share_of
from tests.simulator.workloads.actor_island import Process
from tests.simulator.world.monitor import Violation

AT_ONCE: Final = "attempts at once"
RATE: Final = "attempts in a minute"
MAX_RUNS: Final = "runs at once"
"""The names of the checks."""


class LimitLedger:
    """Checks step attempts against their limits.

    `highest` holds the highest bounds that each limit has had, since a permit stays valid when its
    limit is lowered. It is empty in a schedule without limits.
    """

    def __init__(self) -> None:
        self.highest: dict[str, Bounds] = {}
        self.highest_shares: dict[str, Bounds] = {}
        """The highest bounds of each tenant's share, if the runs have tenants."""
        self.tenant_of: Callable[[str], str] = lambda _: ""
        """Returns the tenant of an actor's runs."""
        self.notes_calls = False
        """Whether hosts are told when an attempt's function is called."""
        self.is_known: Callable[[Process], bool] = lambda _: True
        """Returns whether Ray knows a process. One that merely seems dead cannot be counted."""
        self._running: dict[Attempt, Process] = {}
        self._starts: dict[str, list[int]] = {}

    def limit_of(self, name: str) -> str | None:
        """Return the named step's limit, or None if it has none."""
        limits = [*self.highest, *self.highest, None]
        return limits[crc32(name.encode()) % len(limits)]

    def begin(self, attempt: Attempt, process: Process) -> None:
        """Record that an attempt's function was called in `process`."""
        limit = attempt.step.options.limit
        if limit is None or not self.is_known(process):
            return
        attempt.is_called = self.notes_calls
        self._running[attempt] = process
        self._check(limit, self.highest[limit], process)
        if self.highest_shares:
            share = self._share_of(attempt)
            self._check(share, self.highest_shares[share], process)

    def _share_of(self, attempt: Attempt) -> str:
        return share_of(attempt.step.options.limit or "", self.tenant_of(attempt.actor.key))

    def _check(self, scope: str, bounds: Bounds, process: Process) -> None:
        """Check an attempt that starts under `scope`, which is a limit or a share of one."""
        running = [
            f"{each.step.key} in {its.name}"
            for each, its in self._running.items()
            if scope in (each.step.options.limit, self.highest_shares and self._share_of(each))
            and its.alive
            and self.is_known(its)
        ]
        if 0 < bounds.at_once < len(running):
            raise Violation(AT_ONCE, f"the limit {scope!r} is {bounds}, but these run: {running}")
        starts = self._starts.setdefault(scope, [])
        starts.append(process.clock.now)
        recent = [each for each in starts if each >= process.clock.now - bounds.period_ms]
        if 0 < bounds.rate < len(recent):
            raise Violation(
                RATE, f"the limit {scope!r} is {bounds}, but attempts begin at {recent}"
            )

    def end(self, attempt: Attempt) -> None:
        """Record that an attempt's function returned or raised."""
        self._running.pop(attempt, None)
