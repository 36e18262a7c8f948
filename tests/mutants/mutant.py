"""Mutants: bugs to plant in the protocol, with the checkers that should detect them.

A mutant is defined by the function that plants it, whose docstring describes the bug in one
sentence. Each bug must omit or break a single protocol rule, and be as small as possible.
"""

import resource
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any

import pytest

from paxos_ray.durable.calling import host_calls, pending_calls
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.level import LEVEL, Feature
from tests.simulator.schedules.plan import draw
from tests.simulator.schedules.schedule import Schedule
from tests.simulator.workloads.counter_schedule import CounterSchedule
from tests.simulator.world.base import CitizenSettings

Plant = Callable[[pytest.MonkeyPatch], None]
Run = Callable[..., str | None]

IN_CORE = "AssertionError in the core or the simulation"
INVALID = "InvalidGovernment in the core or the simulation"
VALUE_ERROR = "ValueError in the core or the simulation"
PROGRESS = "progress after healing"
ATTACHED = "registers follow the log"
UNAPPLIED = "nothing unapplied is let go"
FORK = (
    "committed is recorded by a majority",
    "one entry per position",
    "one log",
    "same ballot, same register",
    "no acknowledged entry is lost",
    IN_CORE,
)
"""The checkers that can detect a forked log. Which one fires first depends on the seed."""

SECONDS = 30
BYTES = 4_000_000_000


class Endless(BaseException):
    """A schedule did not terminate. Not an `Exception`, because the schedule would catch it."""


@dataclass(frozen=True)
class Mutant:
    """A bug to plant.

    Attributes:
        checkers: The only checkers allowed to detect the bug. If any other checker fires, it found
            a different problem.
        run: Takes a seed and overrides for the fields of its plan, and returns the name of the
            checker that fired.
        witness: A scenario whose output changes when the bug is planted. Used for bugs that random
            schedules find too rarely or never.
    """

    plant: Plant
    checkers: tuple[str, ...]
    run: Run
    witness: str | None = None
    plan: Mapping[str, Any] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The name of the function that plants the bug."""
        return self.plant.__name__

    @property
    def description(self) -> str:
        """A one-sentence description of the bug."""
        return " ".join((self.plant.__doc__ or "").split())

    def caught(self, seed: int) -> str | None:
        """Run one schedule, with or without the bug, and name the checker that fired, if any."""
        with bounded():
            return self.run(seed, **self.plan)


def schedule(seed: int, **plan: Any) -> str | None:
    """Run the seed's schedule with the given plan and settings overrides."""
    drawn = draw(seed)
    limits = {name: plan.pop(name) for name in CitizenSettings.__slots__ if name in plan}
    settings = replace(drawn.settings, **limits)
    return Schedule(seed, plan=replace(drawn, settings=settings, **plan)).run().failure


def customers(seed: int) -> str | None:
    """Run the seed's schedule with clients that keep sessions."""
    return CounterSchedule(seed).run().failure


def mutant(
    *checkers: str,
    run: Run = schedule,
    witness: str | None = None,
    **plan: Any,
) -> Callable[[Plant], Mutant]:
    """Return a decorator that turns a bug-planting function into a `Mutant`."""
    return lambda plant: Mutant(plant, checkers, run, witness, plan)


@contextmanager
def bounded() -> Iterator[None]:
    """Raise `Endless` after `SECONDS` of CPU time, and limit memory to `BYTES`.

    A planted bug may loop forever or use unbounded memory.
    """

    def give_up(*_: object) -> None:
        raise Endless(f"no end after {SECONDS} s of work")

    before = resource.getrlimit(resource.RLIMIT_DATA)
    least = min(limit for limit in (BYTES, *before) if limit != resource.RLIM_INFINITY)
    resource.setrlimit(resource.RLIMIT_DATA, (least, before[1]))
    handler = signal.signal(signal.SIGPROF, give_up)
    signal.setitimer(signal.ITIMER_PROF, SECONDS)  # CPU time: the machine may be busy
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, handler)
        resource.setrlimit(resource.RLIMIT_DATA, before)


def with_patient_callers(run: Callable[[int], str | None]) -> Callable[[int], str | None]:
    """Wrap `run` so that actor callers send no placeholders or receipts."""

    def patiently(seed: int) -> str | None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(pending_calls, "PASS_DELAY_S", inf)
            patch.setattr(host_calls, "NOTE_INTERVAL_S", inf)
            return run(seed)

    patiently.__name__ = f"{run.__name__} and patient callers"
    return patiently


def with_late_activations(run: Callable[[int], str | None]) -> Callable[[int], str | None]:
    """Wrap `run` so that hosts read each start back before calling its method.

    Hosts do this under `max_runs`.
    """

    def lately(seed: int) -> str | None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Feature, "EARLY_ACTIVATIONS", LEVEL + 1)
            patch.setattr(StoreClient, "load_admission", lambda _: None)
            return run(seed)

    lately.__name__ = f"{run.__name__} and late activations"
    return lately
