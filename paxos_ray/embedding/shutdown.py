"""Waiting and logging during an embedded island's shutdown and grace period."""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import cache
from math import inf
from typing import TYPE_CHECKING, Any

from paxos_ray.client import program_waits
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.response import Response
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.runtime import program_stop
from paxos_ray.durable.runtime.program_stop import ProgramStop
from paxos_ray.embedding import signals
from paxos_ray.local.server import outcome_of, settle
from paxos_ray.retry import Deadline
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire.events import counted

if TYPE_CHECKING:
    from paxos_ray.durable.calling.pending_calls import PendingCalls
    from paxos_ray.durable.runtime.observability.failure_log import FailureLog
    from paxos_ray.durable.runtime.stop_guard import StopGuard


RECORD_TIMEOUT_S = 5.0
"""How long the results of steps that finished within the grace period may take to commit."""

FLUSH_TIMEOUT_S = 5.0
"""How long shutdown waits for the failure log's handlers."""

RESTART_S = 60.0
"""How soon after its grace period an island is expected to be running again."""

_WARNING_DELAY_S = 2.0
_COMMIT_TIMEOUT_S = 0.2
_POLL_INTERVAL_S = 0.02
_LOOP_TIMEOUT_S = 0.5
_MAX_LISTED = 10


class Shutdown:
    """Stops the work of the island whose program uses `client`.

    Its methods can be called repeatedly and from several threads, since a signal can arrive at any
    point of a shutdown. They inspect hosts only in the event loop: a signal must not interrupt the
    main thread while it holds a host's lock."""

    def __init__(self, client: Client, grace_s: float) -> None:
        self.grace_s = grace_s
        self.state: ProgramStop[StopGuard] = ProgramStop(
            self._is_own_caller, self._awaited, self._admits_call, self._admits_own_calls
        )
        self._client = client
        self._grace: Deadline | None = None
        self._is_waiting = False
        self._is_finishing = False  # whether only the calls that started meanwhile are left
        self._warning_due = Deadline(None)
        self._was_cut_short = False
        self._flush_left_s = FLUSH_TIMEOUT_S
        self._pending_calls: set[Response[Any]] = set()  # when the grace period started

    @property
    def is_active(self) -> bool:
        """Whether the island is in its grace period or closing."""
        return self._is_waiting or self.state.is_certain

    def start_grace(self) -> None:
        """Hold failures and start the grace period, unless it has already started."""
        self.state.holds_failures = True
        if not self.grace_s or self._grace is not None or self._client.closed:
            return
        self._grace = Deadline(self.grace_s)
        self.state.restart_ms = 1000 * (time.time() + self.grace_s + RESTART_S)
        self.state.is_draining = True
        if _in_loop(self._start_draining, default=True):
            if os.isatty(2):  # a person is waiting
                self._log_wait(logging.WARNING)
            else:
                self._log_wait(logging.INFO)
                self._warning_due = Deadline(_WARNING_DELAY_S)

    def _log_wait(self, level: int) -> None:
        log.log(
            level,
            "island %r is stopping, and is waiting up to %g s for running work. Press Ctrl-C to "
            "stop immediately",
            self._client.island,
            self.grace_s,
        )

    def await_grace(self) -> None:
        """Wait until the running work is finished and recorded, or the grace period is over."""
        self._is_waiting = True
        try:
            self.start_grace()
            if self._grace is not None and not self._grace.expired:
                self._wait_while(self._has_work, self._grace)
                self._is_finishing = True
                _in_loop(self._await_running_turns, default=None)
                self._wait_while(self._has_work, self._grace)
                self._wait_while(self._is_recording, Deadline(RECORD_TIMEOUT_S))
        finally:
            self._is_waiting = False

    def end_grace(self, *, by_ctrl_c: bool = True) -> None:
        """Cut the grace period short, if it has started. Safe in a signal handler."""
        if (grace := self._grace) is not None:
            self._was_cut_short |= by_ctrl_c and not grace.expired
            grace.at = real_time.monotonic()

    def resume(self) -> None:
        """Return to normal operation, because the program survived."""
        if not self.is_active:
            self._grace = None
            self._is_finishing = False
            self._warning_due = Deadline(None)
            self._was_cut_short = False
            self._pending_calls = set()
            self._flush_left_s = FLUSH_TIMEOUT_S
            self.state.resume()

    def flush_failure_log(self) -> None:
        """Wait for recorded failures to be logged. Calls in one shutdown share a timeout."""
        if not self.state.is_certain:  # a caller can see a failure before its host does
            self._wait_while(self._is_committing, Deadline(_COMMIT_TIMEOUT_S))
        deadline = Deadline(self._flush_left_s)
        logs: list[FailureLog] = _in_loop(lambda: list(self.state.failure_logs), default=[])
        unlogged = sum(failures.flush(deadline) for failures in logs)
        if unlogged and self._flush_left_s:
            log.warning(
                "%s may be missing from the log, because its handlers took more than %g s at "
                "shutdown. `paxos-ray runs ls` and `paxos-ray messages` show what failed",
                counted(unlogged, "failure"),
                FLUSH_TIMEOUT_S,
            )
        self._flush_left_s = deadline.left_s()

    def log_unfinished(self) -> None:
        """Log any work that the shutdown interrupts and any calls that it drops."""
        losses: list[str] = _in_loop(self._describe_losses, default=[])
        if not losses:
            return
        fix = f"raise grace_s (now {self.grace_s:g})" if self.grace_s else "pass grace_s to embed"
        advice = "" if self._was_cut_short else f". To let work finish, {fix}"
        log.warning("stopping island %r %s%s", self._client.island, "; ".join(losses), advice)

    def _wait_while(self, condition: Callable[[], bool], deadline: Deadline) -> None:
        while not (deadline.expired or self._client.closed) and _in_loop(condition, default=True):
            if deadline is self._grace and self._warning_due.expired:
                self._warning_due = Deadline(None)
                self._log_wait(logging.WARNING)
            time.sleep(_POLL_INTERVAL_S)

    def _is_own_caller(self, group: str, id: str) -> bool:
        calls = self._calls_to(group)
        return calls is not None and calls.caller_id == id

    def _admits_call(self, longest_s: float) -> bool:
        """Admit a call only if it is likely to finish, since the next worker would repeat it."""
        grace = self._grace
        if grace is None or self._is_finishing:
            return False
        return grace.left_s() >= (2 * longest_s or self.grace_s / 2)

    def _admits_own_calls(self) -> bool:
        """Admit calls that the program may need in order to exit, unless a signal will kill it."""
        return not (self._is_finishing and signals.is_dying())

    def _calls_to(self, group: str) -> PendingCalls | None:
        from paxos_ray.durable.calling.caller import ActorCaller

        caller = self._client.callers.get(group)
        return caller._calls if isinstance(caller, ActorCaller) else None  # noqa: SLF001

    # -- in the event loop ----------------------------------------------------------------------

    def _start_draining(self) -> bool:
        """Start draining and return whether there is work to wait for."""
        for guard in self.state.guards:
            guard.tick()
        self._pending_calls = {response for response, _ in self._unanswered()}
        return self._is_running()

    def _await_running_turns(self) -> None:
        for guard in self.state.guards:
            guard.await_running_turns()

    def _awaited(self) -> dict[ActorName, float]:
        """See `ProgramStop.awaited_by_program`. Empty if the program is stopping regardless."""
        if self.is_active or signals.is_dying() or not program_waits.is_stopping:
            return {}
        awaited: dict[ActorName, float] = {}
        unvisited = list(self._directly_awaited())
        while unvisited:
            actor, hold_s = unvisited.pop()
            if hold_s < awaited.get(actor, inf):
                awaited[actor] = hold_s
                for guard in self.state.guards:
                    unvisited += [(target, hold_s) for target in guard.awaited_by(actor)]
        return awaited

    def _directly_awaited(self) -> Iterator[tuple[ActorName, float]]:
        hold_s_for = cache(_hold_s_for)
        for target, task in program_waits.polled():
            if target.island == self._client.island_id:
                hold_s = max(hold_s_for(task), program_stop.REQUEST_HOLD_S)
                yield ActorName(target.group, target.key), hold_s
        for target, task in program_waits.runs.copy().values():
            if target.island == self._client.island_id and not task.is_abandoned:
                yield ActorName(target.group, target.key), hold_s_for(task)
        waits = program_waits.responses.copy().values()
        actors = self._called_actors() if waits else {}
        for response, task in waits:
            if not task.is_abandoned:
                for call in actors.keys() & response._leaves():  # noqa: SLF001
                    yield actors[call], hold_s_for(task)

    def _called_actors(self) -> dict[Response[Any], ActorName]:
        """Return the actor for each of the program's calls that has no result yet."""
        from paxos_ray.durable.calling.caller import ActorCaller

        actors = {response: actor for response, actor in self._unanswered() if actor is not None}
        for group, caller in self._client.callers.copy().items():
            if isinstance(caller, ActorCaller):
                for response, key in caller.run_keys.items():
                    actors[response] = ActorName(group, key)
        return actors

    def _has_work(self) -> bool:
        return self._is_running() or self._is_recording()

    def _is_running(self) -> bool:
        guards = self.state.guards
        if any(guard.count_running() for guard in guards):
            return True
        # A call queued behind an open run would never finish, since that run starts no more steps.
        return any(
            actor is None or not any(guard.has_open_run(actor) for guard in guards)
            for response, actor in self._unanswered()
            if response in self._pending_calls
        )

    def _is_recording(self) -> bool:
        return any(guard.is_recording() for guard in self.state.guards)

    def _is_committing(self) -> bool:
        return any(guard.is_committing() for guard in self.state.guards)

    def _unanswered(self) -> Iterator[tuple[Response[Any], ActorName | None]]:
        """Yield the program's pending writes, messages and actor calls (with their actors).

        Omits actor calls made by steps and methods, which will repeat them.
        """
        for response in self._client._calls.unanswered_writes():  # noqa: SLF001
            yield response, None
        for group in self._client.callers.copy():
            calls = self._calls_to(group)
            for call in () if calls is None else calls.unanswered_calls():
                if call.origin is None:
                    yield call.response, None if call.operation else ActorName(group, call.key)

    def _describe_losses(self) -> list[str]:
        steps: list[str] = []
        turns: list[str] = []
        for guard in self.state.guards:
            host_steps, host_turns = guard.interrupted()
            steps += host_steps
            turns += host_turns
        losses = []
        if steps:
            count = counted(len(steps), "step")
            losses.append(f"interrupted {count}, to run again on the next start ({_listed(steps)})")
        if turns:
            losses.append(f"interrupted {counted(len(turns), 'method')} ({_listed(turns)})")
        if dropped := sum(1 for _ in self._unanswered()):
            losses.append(f"dropped {counted(dropped, 'unanswered call')} of this program")
        return losses


def _hold_s_for(task: program_waits.ProgramTask) -> float:
    """Return how long to hold a final error that this task is waiting for."""
    if task.blocks_exit:
        return program_stop.BRIEF_HOLD_S
    if task.loop is None or task.is_cleanup or has_open_request(task.loop):
        return program_stop.REQUEST_HOLD_S
    # This may be a background task whose program has already closed the clients that steps use.
    return program_stop.HOLD_S


def _in_loop[T](function: Callable[[], T], default: T) -> T:
    """Call `function` in the clients' event loop. Returns `default` if that loop is stuck."""
    future: Future[T] = Future()
    shared_loop().call_soon_threadsafe(lambda: settle(future, *outcome_of(function)))
    try:
        return future.result(_LOOP_TIMEOUT_S)
    except TimeoutError:
        return default


def _listed(names: list[str]) -> str:
    return ", ".join(sorted(names)[:_MAX_LISTED]) + (", ..." if len(names) > _MAX_LISTED else "")


def has_open_request(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a task in this loop is serving a request. Can be called from any thread.

    A stopping server closes its application's clients only after the last request, so until then, a
    step's failure is genuine. ASGI offers no way to ask, but every request awaits a coroutine that
    has the request's `scope`. If this finds none, failures are merely held for longer.
    """
    return any(_serves_request(task.get_coro()) for task in asyncio.all_tasks(loop))


def _serves_request(coroutine: Any) -> bool:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        if "scope" in frame.f_code.co_varnames + frame.f_code.co_cellvars:
            scope = frame.f_locals.get("scope")
            if isinstance(scope, dict) and scope.get("type") in ("http", "websocket"):
                return True
        coroutine = coroutine.cr_await
    return False
