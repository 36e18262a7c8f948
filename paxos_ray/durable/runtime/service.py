"""A running host: the I/O-free `Host`, driven by the clients' event loop and turn threads."""

import asyncio
import pickle
import sys
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import Waker, set_outcome, shared_loop
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.interfaces import DISTANT_S
from paxos_ray.client.tracing import active_api
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.port import ClientPort, ask_island, call_store
from paxos_ray.durable.data.deployment_fields import Deployed, HostSettings
from paxos_ray.durable.data.protocol import ActorName, Awaited, HostResponse, Request
from paxos_ray.durable.data.trace_headers import HEADER_END
from paxos_ray.durable.host.host import VIEW_INTERVAL_S, Host
from paxos_ray.durable.host.hosted_code import HostedCode
from paxos_ray.durable.host.slots import ActiveRun, Actor, Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, RunUpdate, TurnKind
from paxos_ray.durable.runtime.awaited_work import Hints, LimitDeadlockWatch, admit_awaited
from paxos_ray.durable.runtime.circles import SUSPECT_AFTER_S, circle_error, find_circle
from paxos_ray.durable.runtime.cuda_errors import CudaGuard
from paxos_ray.durable.runtime.detached.attempt_watch import name_of
from paxos_ray.durable.runtime.detached.process_waits import (
    awaited_runs_of,
    note_waits,
    refresh,
    targets_of,
)
from paxos_ray.durable.runtime.import_waits import ImportWaits, untimed
from paxos_ray.durable.runtime.item_packer import ItemPacker
from paxos_ray.durable.runtime.large_replies import ReplyValues
from paxos_ray.durable.runtime.observability.failure_log import FailureLog
from paxos_ray.durable.runtime.observability.log_records import add_attributes
from paxos_ray.durable.runtime.observability.monitor import activity_of
from paxos_ray.durable.runtime.program_stop import stop_of
from paxos_ray.durable.runtime.replay.earlier_code import IMPORT_WAIT_S, EarlierCode
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.durable.runtime.step_processes import StepProcesses
from paxos_ray.durable.runtime.stop_guard import StopGuard
from paxos_ray.durable.runtime.workers import Lane, Workers
from paxos_ray.durable.unstored.numeric_settings import TORCH, GradientMode
from paxos_ray.durable.workflows.journal import (
    ERROR,
    FAILED_ATTEMPT,
    PROGRESS,
    Entry,
    PackedProcess,
)
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.handles.watch import follow_events
from paxos_ray.machines.actors.calls import Change, Store, change_of
from paxos_ray.machines.actors.schema.answers import new_actors_of
from paxos_ray.machines.actors.schema.failure_messages import PINNED_MARK
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.actors.schema.rows import Plain, named
from paxos_ray.machines.actors.schema.step_rows import AttemptName
from paxos_ray.machines.classes.decorators import is_concurrent, is_live, is_query
from paxos_ray.machines.errors import NoContext, TurnCancelled
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.user_code.applications import turn_imports
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import spawn
from paxos_ray.system import real_time
from paxos_ray.wire.errors import EventsGone, PaxosError

if TYPE_CHECKING:
    from paxos_ray.durable.runtime.activations import Activations
    from paxos_ray.durable.runtime.steps.step_runner import StepRunner

TICK_S: Final = 0.05
"""The interval between a host's ticks, unless it is idle. See `Host.rests_until`."""

MAX_ABANDONED: Final = 5_000
"""How many threads can be stuck in cancelled turns before the host exits.

Exiting is the only way to stop those threads.
"""

_ABANDONED_WARNING: Final = (
    "a host is exiting because too many cancelled methods are still blocked. Add a timeout to "
    "whatever they are waiting for"
)

_FAILURES: Final = ERROR, FAILED_ATTEMPT
_RETRY_DELAY_S: Final = 0.1
_TIMER_SLACK_S: Final = 0.002  # uvloop rounds to milliseconds, so its timers can be early
_MAX_CIRCLE_INTERVAL_S: Final = 2.0


class _CircleCheck(NamedTuple):
    """When to look for a wait cycle through a turn or run.

    Attributes:
        since: When calls from other actors started waiting for the turn or run.
        due: When the next search is due.
    """

    since: float
    due: float


class _Workflows(NamedTuple):
    activations: Activations
    steps: StepRunner


def _is_plain(turn: Turn) -> bool:
    """Return whether `Activations.run` would only pass the turn to the `Runner`."""
    return (
        turn.kind in (TurnKind.CALL, TurnKind.MESSAGE)
        and turn.copy is None
        and PINNED_MARK not in turn.message_id
        and not turn.payload.endswith(HEADER_END)
    )


class HostService:
    """Runs the host `id` of the group `name`.

    The constructor, which any thread can call, loads the code in `deployment` or raises
    `InvalidClass`. Call all other methods in the clients' event loop. A test island passes its own
    `activations`.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        id: str,
        deployment: Deployed,
        processes: StepProcesses,
        activations: Callable[..., Activations] | None = None,
    ) -> None:
        add_attributes()
        self._client = client
        self._name = name
        self._id = id
        self._version = deployment["version"]
        # One method's call may have to wait for another method's call, which also needs capacity.
        client.flow_control.close()
        client.is_in_host = True
        client.events.prefers_leader = True  # messages arrive as events
        self._loop = shared_loop()
        self._lock = threading.Lock()
        self._wake = Waker(self._loop, self._flush)
        self._failed_migrations: dict[str, None] = {}
        self._circle_checks: dict[Turn | ActiveRun, _CircleCheck] = {}
        self._runner = self._runner_for(deployment)
        self._earlier = EarlierCode(client, self._runner, self._runner_for, IMPORT_WAIT_S)
        self._import_waits = ImportWaits(client, name, self._runner.alarm_soon)
        self._processes = processes
        self._new_activations = activations
        self._process: PackedProcess | None = None
        self._workflows: _Workflows | None = None
        self._workflows_lock = threading.Lock()
        fields: Mapping[str, Any] = deployment
        settings = HostSettings(**{n: fields[n] for n in HostSettings._fields if n in fields})
        port = ClientPort(client, self._wake.from_loop, self._lock)
        self.failure_log = FailureLog(name)
        self.host = Host(name, id, port, settings, self._hosted_code())
        self._has_joined: bool = False
        self._shared = SharedHost(
            client, self._runner, self.host, self._lock, self._wake, lambda: self._has_joined
        )
        self._replies = ReplyValues(self._shared)
        self._packer = ItemPacker(self._shared)
        stop = stop_of(client)
        self._guard = None if stop is None else StopGuard(stop, self._shared)
        self.cuda = CudaGuard(self._shared)
        if self._runner.code.workflows or activations is not None:
            self._load_workflows()
        turns = self.host.turns
        lanes = Lane(turns, self._run_turn), Lane(turns.runs.steps, self._run_step)
        self._workers = Workers(*lanes, self._lock, self._wake)
        self._own_limits = LimitDeadlockWatch(self._shared)
        self._admitting: asyncio.Task[None] | None = None
        self._rest: asyncio.Future[None] | None = None
        self._rests_until = 0.0

    async def run(self, process: Process) -> None:
        """Join the group's hosts and serve until the island drops this host or shuts down."""
        node = process.node_id or process.address
        join = change_of(self._name, Store.join, self.host.id, self._version, node, process.pid)
        self._process = process.pack()
        if self._workflows is not None:
            self._workflows.activations.host = self._process
        tasks = []
        hints = Hints(self._client, self.awaited_actors, self._runner.warn)
        guard = self._guard
        if guard is not None:
            guard.stop.guards.add(guard)
            guard.stop.failure_logs.add(self.failure_log)
        must_join_again = self._client.level < LEVEL
        try:
            self._has_joined = await ask_island(self._client, join)
            tasks.append(spawn(self._follow_events()))
            tasks.append(spawn(self._import_waits.resume_runs()))
            tasks.append(spawn(self._own_limits.watch()))
            while self._has_joined and self.host.ended is None and not self._client.closed:
                if must_join_again and self._client.level == LEVEL:
                    must_join_again = False
                    tasks.append(spawn(self._join_again(join)))
                if guard is not None:
                    guard.tick()
                with self._lock:
                    self.host.turns.scheduler.note_blocked(self._is_blocked)
                    self.host.tick(real_time.monotonic())
                    self._workers.wake()
                    self._look_for_circles()
                    self._packer.end_loans()
                    turns = self.host.turns
                    if len(turns.abandoned) + len(turns.runs.steps.abandoned) > MAX_ABANDONED:
                        self._runner.warn(_ABANDONED_WARNING)
                        return
                    due = self.host.rests_until()
                hints.tick()
                self._look_for_awaited_runs()
                if due - real_time.monotonic() > TICK_S and not self._packer.loans:
                    await self._rest_until(due)
                else:
                    await asyncio.sleep(TICK_S)
        finally:
            self._has_joined = False
            if guard is not None:
                guard.stop.guards.discard(guard)
            hints.close()
            for task in filter(None, (*tasks, self._admitting)):
                task.cancel()
            with self._lock:
                self._workers.close()
                for slot in self.host.slots.values():
                    self.host.turns.runs.forget(slot)
            if self._workflows is not None:
                self._workflows.steps.tasks.close()
            self._runner.close()
            self._earlier.close()

    async def _join_again(self, join: Change[bool]) -> None:
        """Tell the store that this host supports the new level. See `ActorHosts.note_new_level`."""
        with suppress(PaxosError):
            await ask_island(self._client, join)

    def stop(self) -> None:
        """Hand over all slots, because the embedded island is about to stop."""
        if self._guard is not None:
            self._guard.note_handover()
        with self._lock:
            self.host.view_interval_s = VIEW_INTERVAL_S  # no supervisor calls `refresh` anymore
            self.host.stop()
        self._flush()

    def refresh(self) -> None:
        """Make the host tick and read its view again."""
        with self._lock:
            self.host.refresh()
        self._end_rest()

    @property
    def is_resting(self) -> bool:
        """Whether the host has no work that needs ticks."""
        return self._rest is not None

    def full(self) -> dict[str, int]:
        """Return `Host.full`, for use by turns."""
        return self.host.full

    def exchange(self, request: bytes, respond: Callable[[bytes, None], None]) -> None:
        """Handle a caller's pickled request. See `data.protocol`."""

        def send(response: HostResponse) -> None:
            respond(pickle.dumps(response.plain(), 5), None)

        parsed = Request.parse(pickle.loads(request))
        with self._lock:
            self.host.turns.now = real_time.monotonic()
            self.host.receive(parsed, send)
        self._flush()

    def waits_for(self, key: str) -> Awaited:
        """Return an actor's `ActorContext._current_wait`. Empty if no method is running."""
        actor = self.host.actor(key)
        if actor is None:
            return Awaited("", [])
        # The lock is not held, so each attribute is read once, and the attempts are copied.
        run = actor.run
        if run is not None:
            attempts = run.attempts.copy()
            return Awaited(run.id, [each for step in attempts for each in targets_of(step)])
        turn = actor.turn
        context = None if turn is None else self._runner.running.get(turn)
        return Awaited("", []) if context is None else context._current_wait()

    async def fresh_waits(self, key: str, is_complete: bool = False) -> Fields:
        """Respond to `ReportWaits`, after refreshing detached steps' reports."""
        await refresh(self._attempts_of(key))
        waits = self.waits_for(key)
        if is_complete and (attempts := self._attempts_of(key)):
            from paxos_ray.durable.runtime.steps.callee_waits import all_targets

            waits = waits._replace(targets=await all_targets(self._client, self._name, attempts))
        return waits.plain()

    def stopped_waits(self, key: str, run_id: str) -> Awaited:
        """Respond to `ReportWaits` about a run's stopped attempts."""
        with self._lock:
            stopped = list(self.host.turns.runs.steps.stopped.of_actor(key))
        waits = [awaited_runs_of(attempt) for attempt in stopped if attempt.run_id == run_id]
        targets = [target for each in waits for target in each] if all(waits) else []
        return Awaited(run_id if waits else "", targets)

    def note_waits(self, name: Fields, targets: list[Plain[ActorName]]) -> bool:
        """Record a report from the process with this `AttemptName`. See `process_waits`."""
        for attempt in self._attempts_of(AttemptName._make(name).key):
            if name_of(attempt) == name:
                return note_waits(attempt, named(ActorName, targets))
        return False

    def awaited_actors(self) -> dict[ActorName, int]:
        """Return the actors that this host's urgent work is waiting for, with their depths."""
        with self._lock:
            urgent = list(self.host.awaited.urgent())
        depths: dict[ActorName, int] = {}
        if self._guard is not None and self._guard.stop.is_draining:
            urgent += [(turn, 0) for turn in self._guard.awaited_turns()]
            depths = dict.fromkeys(self._guard.awaited_by_steps(), 1)
        for work, depth in urgent:
            context = self._runner.running.get(work) if isinstance(work, Turn) else work.context
            if context is not None:
                for target in context._awaited_actors():  # noqa: SLF001 - internal API
                    depths[target] = max(depths.get(target, 0), depth + 1)
        return depths

    def awaited_keys(self) -> list[str]:
        """Return the keys of this group's actors whose runs the host's steps may be awaiting."""
        with self._lock:
            steps = self.host.turns.runs.steps
            in_host = [attempt for attempt in steps.running if attempt.context is not None]
            attempts = [*in_host, *steps.behind_callees]
        actors = (actor for attempt in attempts for actor in awaited_runs_of(attempt))
        return [key for group, key in actors if group == self._name]

    def hurry(self, depths: Mapping[str, int]) -> None:
        """Handle a priority hint for the actors with these keys. See `AwaitedActors.hurry`."""
        with self._shared.changing() as host:
            for key, depth in depths.items():
                if (actor := host.actor(key)) is not None:
                    host.awaited.hurry(actor, depth)

    def activity(self, key: str | None = None) -> Fields:
        """Return `HostActivity` as plain fields. With `key`, list only that actor's turns."""
        with self._lock:
            return activity_of(self.host, self._runner.package, key, self._own_limits.stall).plain()

    def _attempts_of(self, key: str) -> list[Attempt]:
        actor = self.host.actor(key)
        run = None if actor is None else actor.run
        return [] if run is None else list(run.attempts.copy())

    def _runner_for(self, deployment: Deployed) -> Runner:
        callbacks = self.full, self._on_failed_migration, self._read_items
        runner = Runner(self._client, self._name, deployment, *callbacks)
        runner.host = self._id
        runner.lend_reply = self._lend_reply
        return runner

    def _load_workflows(self) -> _Workflows:
        """Return the parts that run workflows, which most plain actors never need. Thread-safe."""
        from paxos_ray.durable.runtime.diagnostics.watched_activations import WatchedActivations
        from paxos_ray.durable.runtime.steps.step_runner import StepRunner

        with self._workflows_lock:
            if self._workflows is None:
                runner = self._runner
                new = self._new_activations or WatchedActivations
                activations = new(runner, self._earlier.runner_of, runner.deployment["cache_bytes"])
                activations.needs_import = self._earlier.needs_import
                activations.host = self._process
                steps = StepRunner(self._client, runner, self._report)
                self._workflows = _Workflows(activations, steps)
            return self._workflows

    def _follow(self, attempt: Attempt) -> None:
        from paxos_ray.durable.runtime.detached.detached_steps import DetachedSteps

        DetachedSteps(self._shared, self._processes, self._report).follow(attempt)

    def _lend_reply(self, turn: Turn, reply: bytes) -> bytes:
        return self._replies.lend(turn, reply)

    def _hosted_code(self) -> HostedCode:
        functions = self._runner.functions
        return HostedCode(
            methods=functions,
            queries={n: is_concurrent(each) for n, each in functions.items() if is_query(each)},
            live_queries=frozenset(name for name, each in functions.items() if is_live(each)),
            workflows=self._runner.code.workflows,
            interrupt_turn=self._runner.interrupt,
            interrupt_step=lambda attempt: self._load_workflows().steps.tasks.interrupt(attempt),
            await_processes=self._follow,
            report_unread=self._runner.report_unread,
            report_overtaken=self._runner.report_overtaken,
            planner=self._runner.planner,
            report_end=self._trace_end,
            report_failure=self.failure_log.add,
            now_ms=self._runner.now_ms,
            level=lambda: self._client.level,
        )

    def _trace_end(self, key: str, id: str, update: RunUpdate) -> None:
        if active_api() is not None:
            from paxos_ray.durable.runtime.observability.run_traces import trace_end

            tracing = trace_end(
                self._client, RunName(self._name, key, id), update.state, update.note
            )
            self._loop.call_soon_threadsafe(spawn, tracing, context=Context())

    def _run_turn(self, turn: Turn) -> Outcome:
        guard = self._guard
        if guard is not None and turn in guard.released:
            return guard.released.pop(turn)
        turn.timed_from = real_time.monotonic()  # exclude the other turns in its batch
        turn_imports.failure = ""
        turn_imports.untimed = partial(untimed, turn)
        workflows = self._workflows
        if workflows is None and not _is_plain(turn):
            workflows = self._load_workflows()
        run: Callable[[Turn], Outcome]
        run = self._runner.run if workflows is None else workflows.activations.run
        if TORCH in sys.modules:
            run = partial(GradientMode().run, run)
        # Using the thread's own context would leak one actor's variables to the next.
        outcome = Context().run(run, turn)
        turn.timed_from = inf
        del turn_imports.untimed
        if turn_imports.failure:
            return self._import_waits.put_off(turn, outcome, turn_imports.failure)
        if TORCH in sys.modules and (outcome := self.cuda.check_turn(turn, outcome)).is_held:
            return outcome
        if guard is not None and outcome.error is not None:
            return guard.hold_turn(turn, outcome)
        return self._packer.pack(turn, outcome) if outcome.items else outcome

    def _run_step(self, attempt: Attempt) -> Entry | None:
        if attempt.is_detached:
            self._follow(attempt)
            return None
        entry = (self._workflows or self._load_workflows()).steps.run(attempt)
        if attempt.watch is not None and entry is not None:
            entry = attempt.watch.checked(attempt, entry)
        if entry is not None and entry.kind in _FAILURES and self._holds(attempt, entry):
            return None
        return entry

    def _holds(self, attempt: Attempt, failure: Entry) -> bool:
        """Return whether an attempt's failure is reported later or never, instead of now."""
        if TORCH in sys.modules and self.cuda.withholds(attempt):
            return True
        return self._guard is not None and self._guard.hold_step(attempt, failure)

    def _read_items(self, turn: Turn, request: PageRequest) -> ItemsPage:
        """Block a turn's thread until a page arrives, or raise `TurnCancelled` or `NoContext`."""
        if in_event_loop() and asyncio.get_running_loop() is self._loop:
            raise NoContext("a collection cannot be read in the callback of a response")
        return self._packer.reader.page(partial(self._read_page, turn, request))

    def _read_page(self, turn: Turn, request: PageRequest) -> ItemsPage:
        answer = Future[ItemsPage | None]()
        with self._shared.changing() as host:
            host.turns.items.read(turn, request, answer.set_result)
        # There is no response if the slot is forgotten or the host stops.
        while self._has_joined and not (turn.is_cancelled or turn.actor.slot.forgotten):
            with suppress(TimeoutError):
                if (page := answer.result(_RETRY_DELAY_S)) is not None:
                    return page
                break
        raise TurnCancelled(f"{turn.method} has ended or was cancelled, and cannot read items")

    def _report(self, attempt: Attempt, entry: Entry) -> None:
        if attempt.watch is not None and entry.kind not in PROGRESS:
            entry = attempt.watch.checked(attempt, entry)
        if entry.kind in _FAILURES and not entry.is_lost and self._holds(attempt, entry):
            return
        steps = self.host.turns.runs.steps
        with self._lock:
            steps.report(attempt, entry)
            can_wait = attempt.actor in steps.collecting  # until the next tick at the latest
        if not can_wait:
            self._wake()

    def _flush(self) -> None:
        if self._has_joined:
            with self._lock:
                self.host.store.is_distant = self._client.link.round_trip_s >= DISTANT_S
                self.host.flush(real_time.monotonic())
                self._workers.wake()
                if self._rest is not None and self.host.rests_until() < self._rests_until:
                    self._end_rest()

    async def _rest_until(self, due: float) -> None:
        """Skip ticks until `due`, or until there is work."""
        self._rests_until = due
        self._rest = self._loop.create_future()
        timer = self._loop.call_later(due - real_time.monotonic() + _TIMER_SLACK_S, self._end_rest)
        try:
            await self._rest
        finally:
            self._rest = None
            timer.cancel()

    def _end_rest(self) -> None:
        if self._rest is not None:
            set_outcome(self._rest, None, None)

    async def _follow_events(self) -> None:
        keys = frozenset((self.host.id, new_actors_of(self.host.id), None))
        while not self._client.closed:
            watch = follow_events(self._client, self._name, keys)
            self.refresh()
            try:
                while (change := await watch.anext()) is not None:
                    with self._lock:
                        self.host.turns.now = real_time.monotonic()
                        self.host.on_event(change.event)
                    self._wake()
            except EventsGone:
                pass
            except Exception:  # noqa: BLE001 - until the next watch, `Host` polls
                await asyncio.sleep(_RETRY_DELAY_S)
            finally:
                watch.close()
                self._end_rest()  # the client may be closed

    def _on_failed_migration(self, digest: str, error: str) -> None:
        if digest not in self._failed_migrations and not turn_imports.failure:
            self._failed_migrations[digest] = None
            note = change_of(self._name, Store.note_failed_migration, digest, error)
            with suppress(Exception):  # the caller receives the error regardless
                call_store(self._client, note, TICK_S * 100)

    def _is_blocked(self, turn: Turn) -> bool:
        context = self._runner.running.get(turn)
        return context is not None and context._has_open_calls  # noqa: SLF001 - internal API

    def _look_for_awaited_runs(self) -> None:
        async def admit() -> None:
            with suppress(PaxosError):  # the actors were retired, or the host is stopping
                await admit_awaited(
                    self._name, partial(ask_island, self._client), self.awaited_keys
                )

        steps = self.host.turns.runs.steps
        may_wait = steps.running or steps.behind_callees
        if may_wait and (self._admitting is None or self._admitting.done()):
            self._admitting = spawn(admit())

    def _look_for_circles(self) -> None:
        """Schedule and start cycle searches for the turns and runs that are blocking calls."""
        now = real_time.monotonic()
        checks = {}
        for actor in {turn.actor for turn in self.host.turns.nested}:
            running = actor.run or actor.turn
            if running is None:
                continue
            check = self._circle_checks.get(running, _CircleCheck(now, now + SUSPECT_AFTER_S))
            if now >= check.due and self.waits_for(actor.key).targets:
                check = check._replace(due=now + min(now - check.since, _MAX_CIRCLE_INTERVAL_S))
                spawn(self._break_circle(actor, running))
            checks[running] = check
        self._circle_checks = checks

    async def _break_circle(self, actor: Actor, running: Turn | ActiveRun) -> None:
        with self._lock:
            live = self.host.turns.runs.live  # live queries do not wait for the run to end
            calls = (turn for turn in actor.queue if not live.must_wait(turn))
            waiting = [(turn, turn.origin.unmarked()) for turn in calls if turn.origin]
        origins = [origin for _, origin in waiting]
        name = ActorName(self._name, actor.key)
        circle = await find_circle(self._client, name, origins) if origins else None
        with self._shared.changing() as host:
            # The search takes time. If the turn or run has ended since, the cycle is gone.
            if circle and running in (actor.run, actor.turn):
                for turn, origin in waiting:
                    if origin == circle[-1]:
                        host.turns.nested_calls.refuse(turn, circle_error(circle))
