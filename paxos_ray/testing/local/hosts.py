"""The hosts of durable actors on an island in this process. They are the real ones, in threads."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.durable.runtime.step_processes import ProcessSweeper
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.machines.actors.calls import Query, Store, change_of, query_of
from paxos_ray.machines.actors.schema.answers import HostView, Summary, hosts_in
from paxos_ray.machines.actors.schema.run_rows import ENDED, RunRecord
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.classes.results import report_error
from paxos_ray.machines.errors import InvalidClass, UnknownObject, UnknownRun
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.process_changes import Hold, set_variables
from paxos_ray.retry import Deadline, spawn
from paxos_ray.testing.local.child_runs import wait_for_runs
from paxos_ray.testing.local.plan import Plan
from paxos_ray.testing.local.processes import LocalProcesses
from paxos_ray.testing.local.server import CITIZEN, LocalServer
from paxos_ray.wire.errors import PaxosError, TimedOut

T = TypeVar("T")

if TYPE_CHECKING:
    from paxos_ray.durable.data.protocol import Done
    from paxos_ray.durable.workflows.steps import Attempt
    from paxos_ray.testing.local.service import LocalService

SETTLE_TIMEOUT_S = 60.0
"""How long to wait for the actors to handle their messages."""

_POLL_INTERVAL_S = 0.01
_SETTLE_INTERVAL_S = 0.0005


class LocalHosts:
    """The `Hosts` of a local island, and their supervisor. `new_client` makes a client of it:
    each host has its own, as a process has."""

    environments = None

    def __init__(self, server: LocalServer, new_client: Callable[[], Client], plan: Plan) -> None:
        self._server, self._new_client, self.plan = server, new_client, plan
        self.unheard_errors: list[str] = []
        self._client: Client | None = None
        self.processes = LocalProcesses(new_client, plan.patches)
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._services: dict[str, LocalService] = {}
        self._unanswered: dict[Done, str] = {}  # the host of each request that has no response yet

    def ask(self, host: str, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """See `Hosts.ask`."""
        service, loop = self._services.get(host), shared_loop()
        if service is None:
            loop.call_soon(done, None, ProcessEnded("the host has ended"))
        elif method == "exchange":
            self._unanswered[done] = host
            loop.call_soon(service.exchange, arguments[0], partial(self._respond, done))
        elif method == "waits_for":
            waits = spawn(service.present_waits(*arguments))
            waits.add_done_callback(
                lambda _: None if waits.cancelled() else done(waits.result(), None)
            )
        elif method == "ping":
            loop.call_soon(done, service.activity(*arguments[1:]), None)
        else:
            loop.call_soon(done, getattr(service, method)(*arguments), None)

    def supervise(self) -> None:
        """See `Hosts.supervise`."""
        shared_loop().call_soon_threadsafe(self._start)

    def knows_actor(self, handle: Any) -> bool:
        """See `Hosts.knows_actor`. This island has no cluster that it could outlive."""
        return True

    def is_detached(self, handle: Any) -> bool:
        """See `Hosts.is_detached`. The hosts of this island are no processes that could end."""
        return True

    def is_task(self, awaitable: Any) -> bool:
        """This island does not know Ray, so its tasks run on when their steps are cancelled."""
        return False

    def begin_task(self, function: Any, *args: Any) -> None:
        """See `is_task`."""

    def cancel_task(self, reference: Any, force: bool) -> None:
        """See `is_task`."""

    def watch_task(self, function: Any, reference: Any) -> None:
        """See `is_task`."""

    def now_ms(self) -> int:
        """See `Hosts.now_ms`. It moves with log time."""
        return self._server.now_ms

    def set_variables(self, variables: Mapping[str, str]) -> None:
        """See `Hosts.set_variables`."""
        set_variables(variables, until=self._server.lifetime)

    def check_options(self, options: Mapping[str, Any]) -> None:
        """Ray's options have no effect here."""

    def kill(self) -> None:
        """End all hosts, as if their processes had died."""
        services = self._services.copy()
        for service in services.values():
            shared_loop().call_soon_threadsafe(service.kill)
        killed = set(services)
        self._wait(
            lambda: killed.isdisjoint(h[0] for g in self._groups().values() for h in g["hosts"])
        )

    def settle(self, hanging: Container[str] = ()) -> int | None:
        """Wait until the actors have handled all messages that are due, and for all steps but
        those that are `hanging` or wait for runs. Returns when the first of these times out.
        Raises `TimedOut`."""
        if self._client is not None:
            self._wait(partial(self._is_settled, self._client, hanging))
        while self.unheard_errors:
            report_error(self.unheard_errors.pop(0))
        services = self._services.copy().values()
        return min((due for each in services for due in each.deadlines.values()), default=None)

    def _respond(self, done: Done, result: Any, error: Exception | None) -> None:
        if self._unanswered.pop(done, None) is not None:
            shared_loop().call_soon(done, result, error)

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
        # Between two looks, an undo can begin or end its wait.
        if self._has_undo_to_begin() or (steps := self._steps_if_idle()) is None:
            return False
        if self._has_undo_to_begin():
            return False
        busy = (each for each in steps if not each.awaited_callee)
        if awaited := [each for each in busy if each.method not in hanging or not _runs(each)]:
            hosts = [service.client for service in self._services.copy().values()]
            if not wait_for_runs(client, awaited, hosts) or self._has_hints_to_send():
                return False
            if self._has_runs_to_admit():
                return False
            if steps != self._steps_if_idle():
                return False
        return top == self._server.top

    def _has_undo_to_begin(self) -> bool:
        """Whether an undo has yet to notice that the run for which it waits has ended."""
        for service in self._services.copy().values():
            for callee in service.callees_of_undos():
                if callee is None:
                    if "detached" not in self._groups().get(service.name, ()):
                        return True
                elif callee.run_id and self._has_ended(callee):
                    return True
        return False

    def _has_ended(self, run: Callee) -> bool:
        try:
            fields = self._read(query_of(run.group, Store.run, run.key, run.run_id, False))
        except (UnknownRun, UnknownObject):
            return True
        return RunRecord._make(fields).state in ENDED

    def _has_hints_to_send(self) -> bool:
        """Whether a step that waits for a thread may be about to get one."""
        services = self._services.copy().values()
        if not any(each.host.turns.runs.steps.threads.waiting for each in services):
            return False
        hints = [hint for each in services for hint in each.awaited_actors().items()]
        return any(each.awaits_hint(*hint) for hint in hints for each in services)

    def _has_runs_to_admit(self) -> bool:
        """Whether a step waits for a run that is about to begin beyond `max_runs`."""
        limited = {name for name, group in self._groups().items() if "max_runs" in group}
        services = [each for each in self._services.copy().values() if each.name in limited]
        queries = (query_of(each.name, Store.held_runs, each.awaited_keys()) for each in services)
        return any(map(self._read, queries))

    def _read(self, query: Query[T]) -> T:
        group, method, arguments = query
        answer: T = self._server.query(group, method, *arguments)
        return answer

    def _steps_if_idle(self) -> list[Attempt] | None:
        """The steps under way, or None if a host has anything else to do."""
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

    def _start(self) -> None:
        if self._client is None:
            self._client = self._new_client()
            spawn(self._supervise(self._client))

    async def _supervise(self, client: Client) -> None:
        from paxos_ray.durable.calling.port import ask_island

        sweeper = ProcessSweeper(self.processes, partial(ask_island, client))
        sweeping: asyncio.Task[None] | None = None
        while self._server.running:
            groups = self._groups()
            if sweeper.is_due(groups, self.now_ms()) and (sweeping is None or sweeping.done()):
                sweeping = spawn(self._sweep(sweeper))
            wanted = {host.id: name for name, group in groups.items() for host in hosts_in(group)}
            for id in [id for id in self._tasks if id not in wanted]:
                self._tasks.pop(id).cancel()
            for name, group in groups.items():
                for id in set(group.get("departed", ())).difference(self._services):
                    with suppress(PaxosError):  # the actors were retired
                        await ask_island(client, change_of(name, Store.free_permits, id))
            for id in [id for id in wanted if id not in self._tasks]:
                self._tasks[id] = spawn(self._serve(client, wanted[id], id))
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _sweep(self, sweeper: ProcessSweeper) -> None:
        with suppress(PaxosError):  # the actors were retired, or the island was shut down
            await sweeper.sweep(self._groups(), self.now_ms())

    async def _serve(self, client: Client, name: str, id: str) -> None:
        from paxos_ray.durable.calling.port import ask_island, read_deployment
        from paxos_ray.durable.data.deployment_fields import source_of
        from paxos_ray.durable.source.loading import import_class
        from paxos_ray.testing.local.service import LocalService, disconnect

        error = None
        own = self._new_client()
        with suppress(PaxosError):  # the actors were retired, or the island was shut down
            try:
                deployment = await read_deployment(client, name)
                with Hold():  # the island may be shut down meanwhile
                    if (source := source_of(deployment)) is not None:
                        # The service finds it again. It cannot read files in this event loop.
                        _imported = await in_thread(import_class, own, name, source)
                    service = LocalService(
                        own,
                        name,
                        id,
                        deployment,
                        self.processes,
                        self.plan,
                        lambda: self._server.is_full,
                    )
                self._services[id] = service
                await service.run(Process(CITIZEN, os.getpid()))
            except InvalidClass as refused:
                error = str(refused)
            except asyncio.CancelledError:
                pass
            finally:
                disconnect(own)
                self._services.pop(id, None)
                for done in [done for done, host in self._unanswered.items() if host == id]:
                    self._respond(done, None, ProcessEnded("the host has ended"))
            await ask_island(client, change_of(name, Store.remove, id, error))


def _runs(attempt: Attempt) -> bool:
    """Whether the function of an attempt has been called."""
    return attempt.reports >= 0 if attempt.is_detached else attempt.context is not None
