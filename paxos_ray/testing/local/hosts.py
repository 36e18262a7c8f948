"""A test island's hosts, which a test can wait for and kill."""

import asyncio
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from functools import partial
from math import ceil, inf
from typing import TYPE_CHECKING, override

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.calling.run_waiting import awaited_topics
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.durable.runtime.steps.busy_callees import BusyCheck
from paxos_ray.durable.runtime.steps.callee_waits import GONE, is_circular, signal_wait_of
from paxos_ray.durable.workflows.client.asking import StepWait, step_waits
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.local.hosts import UNSETTLED_POLL_INTERVAL_S, LocalHosts
from paxos_ray.local.processes import LocalProcesses
from paxos_ray.machines.actors.calls import Query, Store, query_of
from paxos_ray.machines.actors.schema.answers import HostView, Summary, hosts_in
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.run_rows import ENDED, RunRecord, topic
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.classes.results import report_error
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.retry import Deadline
from paxos_ray.testing.local.plan import Plan
from paxos_ray.testing.local.server import CITIZEN, LocalServer
from paxos_ray.wire.errors import TimedOut

if TYPE_CHECKING:
    from paxos_ray.durable.data.deployment_fields import Deployed
    from paxos_ray.durable.runtime.detached.detached import AttemptProcess
    from paxos_ray.durable.runtime.runner import Runner
    from paxos_ray.testing.local.service import LocalService

SETTLE_TIMEOUT_S = 60.0
"""How long to wait for the actors to handle their messages."""

_SETTLE_INTERVAL_S = 0.0005
_FLUSH_TIMEOUT_S = 5.0
_COMMIT_TIMEOUT_S = 0.2

_POLL_S = 0.005


class PatchedProcesses(LocalProcesses):
    """A test island's detached step processes, which see the test's mocks."""

    def __init__(self, new_client: Callable[[], Client], plan: Plan) -> None:
        super().__init__(CITIZEN, new_client, _POLL_S)
        self._plan = plan

    @override
    def _attempt_class(self) -> type[AttemptProcess]:
        from paxos_ray.durable.runtime.detached.detached import AttemptProcess

        plan = self._plan

        class PatchedProcess(AttemptProcess):
            def _load_code(self) -> Runner:
                run = self._job.group, self._job.name.key, self._job.name.id
                self._attempt.step.variables.run(plan.agent_variables.enter_step, *run)
                return plan.patches.load(super()._load_code)

        return PatchedProcess


class WatchedHosts(LocalHosts):
    """The `Hosts` of a test island. They follow the test's `plan`."""

    poll_interval_s = UNSETTLED_POLL_INTERVAL_S

    _server: LocalServer
    _services: Mapping[str, LocalService]
    unheard_errors: list[str]

    def __init__(self, server: LocalServer, new_client: Callable[[], Client], plan: Plan) -> None:
        super().__init__(server, new_client, PatchedProcesses(new_client, plan))
        self.plan = plan
        self.unheard_errors = []
        self._undos_due_ms: list[int] = []

    def kill(self) -> None:
        """Kill all hosts, as if their processes had crashed."""
        services = self._services
        for service in services.values():
            shared_loop().call_soon_threadsafe(service.kill)
        killed = set(services)
        self._wait(
            lambda: killed.isdisjoint(h.id for g in self._groups().values() for h in hosts_in(g))
        )

    def flush_failure_logs(self) -> None:
        """Wait until the recorded failures are logged, or until a timeout."""
        commits, handlers = Deadline(_COMMIT_TIMEOUT_S), Deadline(_FLUSH_TIMEOUT_S)
        for service in self._services.values():
            # A caller can see a failure before its host does.
            while service.is_committing() and not commits.expired:
                time.sleep(_SETTLE_INTERVAL_S)
            service.failure_log.flush(handlers)

    def settle(self, hanging: Container[str] = ()) -> int | None:
        """Wait for all due messages to be handled and for steps to finish.

        Does not wait for steps that are listed in `hanging` or are waiting for runs. Returns the
        time at which the first of those steps times out. Raises `TimedOut`.
        """
        if self._client is not None:
            self._wait(partial(self._is_settled, self._client, hanging))
        while self.unheard_errors:
            report_error(self.unheard_errors.pop(0))
        services = self._services.values()
        deadlines = [due for each in services for due in each.deadlines.values()]
        return min([*deadlines, *self._undos_due_ms], default=None)

    def _wait(self, is_done: Callable[[], bool]) -> None:
        deadline = Deadline(SETTLE_TIMEOUT_S)
        while self._server.running and not is_done():
            if deadline.expired:
                steps = sorted({each.method for each in self._steps_if_idle() or ()})
                advice = f". To pass time while steps hang, use advance(…, hanging={steps})"
                raise TimedOut(
                    f"the durable actors are still busy after {SETTLE_TIMEOUT_S:g} s"
                    + (advice if steps else "")
                )
            time.sleep(_SETTLE_INTERVAL_S)

    def _is_settled(self, client: Client, hanging: Container[str]) -> bool:
        top = self._server.top
        # An undo can start or stop waiting between two checks.
        if self._has_undo_to_begin(client) or (steps := self._steps_if_idle()) is None:
            return False
        if self._has_undo_to_begin(client):
            return False
        busy = (each for each in steps if not each.awaited_callee)
        if awaited := [each for each in busy if each.method not in hanging or not _runs(each)]:
            hosts = [service.client for service in self._services.values()]
            if not wait_for_runs(client, awaited, hosts) or self._has_hints_to_send():
                return False
            if self._has_runs_to_admit():
                return False
            if steps != self._steps_if_idle():
                return False
        return top == self._server.top

    def _has_undo_to_begin(self, client: Client) -> bool:
        """Return whether an undo has yet to notice that it can stop waiting for a callee."""
        self._undos_due_ms = []
        for service in self._services.values():
            for undo in service.following_undos():
                callee = undo.awaited_callee
                if callee in undo.busy:
                    first = BusyCheck(client, service.name, undo).first()
                    if asyncio.run_coroutine_threadsafe(first, shared_loop()).result() != callee:
                        return True
                    continue
                if callee is None:
                    if "detached" not in self._groups().get(service.name, ()):
                        return True
                elif callee.run_id and self._has_ended(callee):
                    return True
                elif callee.request_key:
                    check = is_circular(client, service.name, undo, callee)
                    if asyncio.run_coroutine_threadsafe(check, shared_loop()).result():
                        return True
                if callee is not None and self._has_missed_signal_wait(client, undo, callee):
                    return True
        return False

    def _has_missed_signal_wait(self, client: Client, undo: Attempt, callee: Callee) -> bool:
        reading = signal_wait_of(client, undo, callee)
        wait = asyncio.run_coroutine_threadsafe(reading, shared_loop()).result()
        if wait is None:
            return bool(undo.advice)
        if wait.due_ms < inf:
            self._undos_due_ms.append(ceil(wait.due_ms))
        return wait.advice != undo.advice or wait.due_ms <= self.now_ms()

    def _has_ended(self, callee: Callee) -> bool:
        group, key, id = callee.run
        try:
            if callee.request_key:
                query = query_of(group, Store.request_reply, key, id, callee.request_key)
                return isinstance(self._read(query), bytes)
            fields = self._read(query_of(group, Store.run, key, id, False))
        except GONE:
            return True
        return parser_of(RunRecord)(fields).state in ENDED

    def _has_hints_to_send(self) -> bool:
        """Return whether a step that is waiting for a thread may be about to get one."""
        services = self._services.values()
        if not any(each.host.turns.runs.steps.threads.waiting for each in services):
            return False
        hints = [hint for each in services for hint in each.awaited_actors().items()]
        return any(each.awaits_hint(*hint) for hint in hints for each in services)

    def _has_runs_to_admit(self) -> bool:
        """Return whether a step awaits a run that is about to start despite `max_runs`."""
        limited = {name for name, group in self._groups().items() if "max_runs" in group}
        services = [each for each in self._services.values() if each.name in limited]
        queries = (query_of(each.name, Store.held_runs, each.awaited_keys()) for each in services)
        return any(map(self._read, queries))

    def _read[T](self, query: Query[T]) -> T:
        group, method, arguments = query
        answer: T = self._server.query(group, method, *arguments)
        return answer

    def _steps_if_idle(self) -> list[Attempt] | None:
        """Return the steps in progress, or None if a host has anything else to do."""
        attempts = []
        for name, group in self._groups().items():
            hosts = hosts_in(group)
            if "departed" in group:
                return None
            if not group["settled"] and not (group["error"] and not hosts[0].node):
                return None
            for id in [host.id for host in hosts if host.node]:
                (view,) = self._read(query_of(name, Store.fetch, [("view", id)]))
                service = self._services.get(id)
                if view is None or service is None:
                    return None
                slots = {each.slot: each.last_message for each in HostView.parse(view).slots}
                if (steps := service.steps_if_idle(slots, self.now_ms())) is None:
                    return None
                attempts += steps
        return attempts

    def _groups(self) -> dict[str, Summary]:
        groups: dict[str, Summary] = self._server.query(REGISTRY, "actors")
        return groups

    @override
    async def _read_groups(self, client: Client) -> dict[str, Summary]:
        return self._groups()  # works even without a quorum

    @override
    def _new_service(
        self, client: Client, name: str, id: str, deployment: Deployed
    ) -> LocalService:
        from paxos_ray.testing.local.service import LocalService

        return LocalService(
            client, name, id, deployment, self.processes, self.plan, lambda: self._server.is_full
        )


def _runs(attempt: Attempt) -> bool:
    """Return whether the attempt's function has been called."""
    return attempt.reports >= 0 if attempt.is_detached else attempt.context is not None


def wait_for_runs(client: Client, attempts: Sequence[Attempt], hosts: Sequence[Client]) -> bool:
    """Return whether all the attempts are blocked on other runs, and so need time to advance.

    Each must be waiting for a reply or for actors occupied by runs, and no result may be in flight
    to any of the `hosts` clients.
    """
    requests = step_waits.copy()
    asking = [wait for wait in requests.values() if any(wait.step is a.context for a in attempts)]
    if not all(_is_unanswered(client, wait) for wait in asking):
        return False
    reply_topics = {wait.topic for wait in requests.values()}
    targets = _targets(attempts)
    for attempt, awaited_actors in zip(attempts, targets, strict=True):
        if not awaited_actors and not any(wait.step is attempt.context for wait in asking):
            return False
    actors = {actor for each in targets for actor in each}
    for group in {group for group, _ in actors}:
        awaited = {each for host in hosts for each in awaited_topics(host, group)}
        for run in _open_runs(client, group):
            actors.discard(ActorName(group, encode_key(run.key)))
            awaited.discard(topic(encode_key(run.key), run.id))
        if awaited - reply_topics:
            return False
    return not actors and targets == _targets(attempts) and requests == step_waits


def _is_unanswered(client: Client, wait: StepWait) -> bool:
    try:
        return not isinstance(call_store(client, wait.query, None), bytes)
    except MachineError:  # the step is about to get this error
        return False


def _targets(attempts: Sequence[Attempt]) -> list[list[ActorName]]:
    return [each.context._current_wait().targets if each.context else [] for each in attempts]


def _open_runs(client: Client, group: str) -> Iterator[RunStatus]:
    actors, last = HostIsland(client).actors(group), None
    while page := actors.runs(("queued", "running", "waiting", "paused"), after=last):
        yield from page
        last = page[-1]
