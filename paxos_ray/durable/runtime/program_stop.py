"""Tells an embedded island's hosts and detached steps that the program is stopping.

During shutdown, a program tears down resources that its steps use: thread pools, HTTP clients,
subprocesses. Recording the resulting errors would send runs down their error branches, which
`kill -9` never does. These failures are therefore *held*: logged and kept in memory. They are lost
with the process, and the work runs again on the next start. If the program keeps running, they are
recorded after all.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from paxos_ray.durable.workflows.journal import ERROR, FAILED_ATTEMPT, Entry
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.values.reprs import escaped_lines
from paxos_ray.system import real_time
from paxos_ray.system.logs import log

if TYPE_CHECKING:
    from paxos_ray.client.client import Client
    from paxos_ray.durable.data.protocol import ActorName
    from paxos_ray.durable.host.slots import Turn
    from paxos_ray.durable.runtime.observability.failure_log import FailureLog
    from paxos_ray.machines.actors.schema.step_rows import AttemptName


HOLD_S: Final = 60.0
"""How long after the last sign of a shutdown the program is assumed to have survived it."""

BRIEF_HOLD_S: Final = 2.0
"""How long a failure is held if the program is probably not stopping, or if it blocks a caller."""

REQUEST_HOLD_S: Final = 5.0
"""How long a failure is held if a web request or async cleanup code is waiting for it."""

NOTICE_DELAY_S: Final = 0.1
"""How long to wait for a sign of a shutdown before recording an error.

A signal can kill a subprocess before the main thread runs its handler, and a script closes its
clients just before it exits.
"""

_BLOCKING_TURN_S: Final = 0.005
"""A method that fails faster than this did not wait for a subprocess or a server."""

_MAX_TRACEBACKS: Final = 10  # per shutdown; later failures log only their last line


def describe(group: str, work: Attempt | Turn) -> str:
    """Name a step, message or call for the log."""
    actor = f"{group}[{decode_key(work.actor.key)!r}]"
    if isinstance(work, Attempt):
        return f"step {work.method} in run {work.run_id!r} of {actor}"
    return f"{'call' if work.is_call else 'message'} {actor}.{work.method}"


class ProgramStop[Guard]:
    """The shutdown state of one embedded island.

    Signal handlers set its flags, so it has no lock.

    Args:
        is_own_caller: Takes a group and a caller ID, and returns whether the caller is this
            program.
        awaited_by_program: Returns the actors that the program is directly or indirectly waiting
            for, each with the time for which its failures are held.
        admits_call: Takes the duration of a method's longest turn, or 0 if it has not run yet.
            Returns whether another process's call to it may start during the grace period.
        admits_own_calls: Returns whether this program's calls may start during the grace period.
    """

    def __init__(
        self,
        is_own_caller: Callable[[str, str], bool],
        awaited_by_program: Callable[[], dict[ActorName, float]],
        admits_call: Callable[[float], bool],
        admits_own_calls: Callable[[], bool],
    ) -> None:
        self.admits_call = admits_call
        self.admits_own_calls = admits_own_calls
        self.is_own_caller = is_own_caller
        self.awaited_by_program = awaited_by_program
        self.restart_ms = 0.0
        """While draining, the time by which the island is expected to be running again."""
        self.signal_times: list[float] = []
        """When the program received the signals that ask it to stop."""
        self.holds_failures = False
        self.is_draining = False
        """Whether new steps and messages start only if running work waits for them."""
        self.is_certain = False
        """Whether the island is closing and can no longer resume."""
        self.guards: set[Guard] = set()
        """One guard per running host. Outside the clients' event loop, iterate over a copy."""
        self.failure_logs: WeakSet[FailureLog] = WeakSet()
        self.held_detached: set[AttemptName] = set()
        self._logged = 0
        self._is_main_thread_idle = False
        self._wakeups: SimpleQueue[threading.Event] = SimpleQueue()

    @property
    def has_held_failures(self) -> bool:
        """Whether any work has failed during this shutdown."""
        return self._logged > 0

    def resume(self) -> None:
        """Let the hosts record the held failures and start new work again."""
        self.is_draining = False
        self.holds_failures = self.is_certain
        self.signal_times.clear()
        self._logged = 0

    def await_notice(self, turn: Turn) -> float:
        """Return how much longer a turn's failure must wait for a sign of a shutdown.

        A main thread that is in `idle` closes no clients. It runs its signal handlers whenever it
        wakes up, so waiting for that replaces `NOTICE_DELAY_S`.
        """
        if self.holds_failures or real_time.monotonic() - turn.began < _BLOCKING_TURN_S:
            return 0.0
        if not self._is_main_thread_idle:
            return NOTICE_DELAY_S
        is_awake = threading.Event()
        self._wakeups.put(is_awake)
        is_awake.wait(NOTICE_DELAY_S)
        return 0.0

    def idle(self, is_over: Callable[[], object], interval_s: float) -> None:
        """Block a thread that only keeps the program running, and poll `is_over`."""
        if threading.current_thread() is not threading.main_thread():
            while not is_over():
                time.sleep(interval_s)
            return
        try:
            self._is_main_thread_idle = True
            while not is_over():
                with suppress(Empty):
                    self._wakeups.get(timeout=interval_s).set()
        finally:
            self._is_main_thread_idle = False

    def awaited_entry(
        self, failure: Entry, began: float, failed_at: float, hold_s: float
    ) -> Entry | None:
        """Return what to record for a failed attempt that the program waits for, or None to wait.

        Only a step's final error can send its run down an error branch. If the attempt `began`
        before the signal, that signal may have killed its subprocess, so the step runs again as it
        would on the next start.
        """
        held_s = real_time.monotonic() - failed_at
        if held_s < NOTICE_DELAY_S:  # the signal may be about to end the wait
            return None
        if failure.kind != ERROR:
            return failure
        if self._overlaps_signal(began, failed_at):
            return Entry(FAILED_ATTEMPT, failure.name, error=failure.error, is_restart=True)
        return failure if held_s >= hold_s else None

    def _overlaps_signal(self, began: float, failed_at: float) -> bool:
        times = self.signal_times.copy()
        # An error can arrive just before the first signal does. See `NOTICE_DELAY_S`.
        return any(began < at <= max(failed_at, times[0]) for at in times)

    def log_held(self, work: str, error: str) -> None:
        """Log the held failure of the step, message or call that `work` describes."""
        self._logged += 1
        if self._logged > _MAX_TRACEBACKS:
            error = error.strip().rpartition("\n")[2]
        log.warning(
            "%s failed while the program is stopping, so it will run again on the next start. If "
            "the program waits for it or keeps running, it is retried or recorded within %g s: %s",
            work,
            HOLD_S,
            escaped_lines(error),
        )


program_stops: dict[object, ProgramStop[Any]] = {}
"""The shutdown state of each embedded island in this process, keyed by its `Hosts`."""


def stop_of(client: Client) -> ProgramStop[Any] | None:
    """Return the shutdown state of the client's island, or None if it is not embedded."""
    return program_stops.get(client.link.hosts) if program_stops else None
