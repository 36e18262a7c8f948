"""The interface between the pure host and the driver that runs user code for it.

The host never calls a method of the user's class. Its driver, either `durable.runtime` or the
simulator, takes turns and attempts from the host and returns their outcomes. `HostedCode` covers
the other direction: the few facts that the host needs about the class, and the callbacks that it
uses to make requests of the driver.
"""

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from paxos_ray.durable.host.schedules import Planner
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Failure, RunUpdate
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.level import LEVEL


class HostedCode(NamedTuple):
    """Describes the user's class to a host, and provides callbacks to interrupt its code."""

    methods: Collection[str] = ()
    """The methods for which the host keeps statistics."""
    queries: Mapping[str, bool] = {}
    """The read-only methods, mapped to whether they may run concurrently with other turns."""
    live_queries: Collection[str] = ()
    """The queries that see an open run."""
    workflows: Collection[str] = ()
    """The methods that start runs."""
    interrupt_turn: Callable[[Turn], None] = lambda _: None
    """Called with each running turn whose outcome is no longer needed."""
    interrupt_step: Callable[[Attempt], None] = lambda _: None
    """Called with a started attempt when it is stopped, and again when it is abandoned."""
    await_processes: Callable[[Attempt], None] = lambda _: None
    """Called with each attempt for which `follows_process` is set.

    Once the earlier attempts' processes are gone, the driver must pass the attempt to
    `StepQueue.add` again.
    """
    report_unread: Callable[[str, str, list[str]], None] = lambda *_: None
    """See `Notices.unread_signals`."""
    report_overtaken: Callable[[Attempt, str], None] = lambda *_: None
    """See `Notices.overtaken`."""
    planner: Planner | None = None
    """Computes the times of cron schedules."""
    report_end: Callable[[str, str, RunUpdate], None] = lambda *_: None
    """Called after a run's end is committed without entries, as in a forced cancellation.

    Receives the actor's key, the run ID and the update.
    """
    report_failure: Callable[[Failure], None] = lambda _: None
    """Called with each failed run and each dead message after it is committed."""
    now_ms: Callable[[], int] = lambda: 0
    """Returns the wall-clock time."""
    level: Callable[[], int] = lambda: LEVEL
    """Returns a feature level that the island is known to support."""
