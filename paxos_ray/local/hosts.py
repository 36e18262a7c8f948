"""Runs the real durable actor hosts in threads, for an in-process island."""

import asyncio
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.durable.code.program_hosts import GroupVariables, SharedEnvironment
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.local.server import Done, IslandServer
from paxos_ray.machines.actors.calls import ALL_SUMMARIES, Store, change_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.machines.errors import InvalidClass, format_error
from paxos_ray.retry import Backoff, spawn
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.system.process_changes import Hold
from paxos_ray.wire import calls
from paxos_ray.wire.errors import IslandShutDown, PaxosError
from paxos_ray.wire.requests import REQUEST, PlainRequest, parse_request

if TYPE_CHECKING:
    from paxos_ray.durable.data.deployment_fields import Deployed
    from paxos_ray.durable.runtime.service import HostService
    from paxos_ray.durable.runtime.step_processes import ProcessSweeper
    from paxos_ray.local.processes import LocalProcesses


UNSETTLED_POLL_INTERVAL_S = 0.01
"""A poll interval short enough to notice host changes immediately."""

_UNSETTLED_BACKOFF_S = 0.004, 0.1  # a departing host may wait minutes for its steps


class _Failures(NamedTuple):
    """Backoff state after host failures in one group version.

    The next host waits until `retry_at`.
    """

    version: int
    delays: Backoff
    retry_at: float


def disconnect(client: Client) -> None:
    """Disconnect the methods that are still running in a stopped host.

    The host's session is no longer renewed, and keeps its locks until it expires.
    """
    client.close(IslandShutDown("this host has ended"))


class HostsWithoutRay:
    """The parts of `Hosts` that concern Ray, for a process that does not use it for this island."""

    environments = None
    unheard_errors: list[str] | None = None

    def knows_actor(self, handle: Any) -> bool:
        """See `Hosts.knows_actor`. This island has no cluster that it could outlive."""
        return True

    def is_detached(self, handle: Any) -> bool:
        """See `Hosts.is_detached`. These hosts are not processes that could exit."""
        return True

    def is_task(self, awaitable: Any) -> bool:
        """Return False: this island ignores Ray, so cancelling a step leaves its task running."""
        return False

    def begin_task(self, function: Any, *args: Any) -> None:
        """See `is_task`."""

    def cancel_task(self, reference: Any, force: bool) -> None:
        """See `is_task`."""

    def watch_task(self, function: Any, reference: Any) -> asyncio.Task[Exception] | None:
        """See `is_task`."""
        return None

    def check_options(self, options: Mapping[str, Any]) -> None:
        """Ray's options have no effect here."""


class LocalHosts(HostsWithoutRay, SharedEnvironment):
    """The `Hosts` of an in-process island, and their supervisor.

    Each host gets its own client from `new_client`, as a separate process would.
    """

    poll_interval_s = 1.0
    """How often to poll the stores while the hosts are stable."""

    restart_delays_s = 0.0, 0.0
    """The initial and maximum delay before a failed host is replaced."""

    def __init__(
        self, server: IslandServer, new_client: Callable[[], Client], processes: LocalProcesses
    ) -> None:
        self._server = server
        self._new_client = new_client
        self.processes = processes
        self.variables = GroupVariables(server.lifetime)
        self._client: Client | None = None
        self._changed = asyncio.Event()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._services: Mapping[str, HostService] = {}
        self._loaded: set[str] = set()  # IDs of the hosts that have loaded their code
        self._failures: dict[str, _Failures] = {}  # keyed by group
        self._unanswered: dict[Done, str] = {}  # the host of each pending request

    def ask(self, host: str, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """See `Hosts.ask`."""
        service, loop = self._services.get(host), shared_loop()
        if service is None:
            loop.call_soon(done, None, ProcessEnded("the host has ended"))
        elif method == calls.exchange.name:
            self._unanswered[done] = host
            loop.call_soon(service.exchange, arguments[0], partial(self._respond, done))
        elif method == REQUEST:
            spawn(_answer_request(service, PlainRequest(*arguments), done))
        else:
            loop.call_soon(done, getattr(service, method)(*arguments), None)

    def supervise(self) -> None:
        """See `Hosts.supervise`."""
        shared_loop().call_soon_threadsafe(self._start)

    def now_ms(self) -> int:
        """See `Hosts.now_ms`."""
        return self._server.now_ms

    # -- for subclasses -----------------------------------------------------------------------

    async def _read_groups(self, client: Client) -> dict[str, Summary]:
        """Return the summaries of all groups."""
        from paxos_ray.durable.calling.port import ask_island

        return await ask_island(client, ALL_SUMMARIES)

    def _wanted_hosts(self, groups: Mapping[str, Summary]) -> dict[str, str]:
        """Return the group of each host that should be running, by host ID."""
        return {host.id: name for name, group in groups.items() for host in hosts_in(group)}

    async def _load_service(
        self, client: Client, name: str, id: str, deployment: Deployed
    ) -> HostService:
        """Create a host, in the task that will run it. Raises `InvalidClass`."""
        from paxos_ray.durable.data.deployment_fields import source_of
        from paxos_ray.durable.source.loading import import_class

        with Hold():  # the island may shut down during the import
            if (source := source_of(deployment)) is not None:
                # Preload the class, because the service cannot read files in this event loop.
                _imported = await in_thread(import_class, client, name, source)
            return self._new_service(client, name, id, deployment)

    def _new_service(self, client: Client, name: str, id: str, deployment: Deployed) -> HostService:
        """Create a host with its code. Raises `InvalidClass`."""
        from paxos_ray.durable.runtime import requests  # noqa: F401 - the first may come at exit
        from paxos_ray.durable.runtime.service import HostService

        return HostService(client, name, id, deployment, self.processes)

    # -- in the event loop --------------------------------------------------------------------

    def _respond(self, done: Done, result: Any, error: Exception | None) -> None:
        if self._unanswered.pop(done, None) is not None:
            shared_loop().call_soon(done, result, error)

    def _start(self) -> None:
        self._changed.set()
        if self._client is None and self._server.running:
            self._client = self._new_client()
            spawn(self._supervise(self._client))

    async def _supervise(self, client: Client) -> None:
        from paxos_ray.durable.calling.port import ask_island
        from paxos_ray.durable.runtime.step_processes import ProcessSweeper

        sweeper = ProcessSweeper(self.processes, partial(ask_island, client))
        sweeping: asyncio.Task[None] | None = None
        delays = Backoff(*_UNSETTLED_BACKOFF_S)
        seen: object = None
        while self._server.running and not client.closed:
            self._changed.clear()
            is_changing = False
            try:
                groups = await self._read_groups(client)
                if sweeper.is_due(groups, self.now_ms()) and (sweeping is None or sweeping.done()):
                    sweeping = spawn(self._sweep(sweeper, groups))
                is_changing = await self._follow(client, groups)
                if seen != (hosts := [group["hosts"] for group in groups.values()]):
                    seen = hosts
                    delays.reset()
            except PaxosError:
                pass  # the actors were retired, or the island stopped
            except Exception:  # without this loop, no host would start again
                log.exception("the hosts of island %r cannot be checked", client.island)
            interval_s = self.poll_interval_s
            if is_changing:
                interval_s = min(interval_s, delays.next_s())
            else:
                delays.reset()
            timer = shared_loop().call_later(interval_s, self._changed.set)
            await self._changed.wait()
            timer.cancel()

    async def _follow(self, client: Client, groups: Mapping[str, Summary]) -> bool:
        """Keep one task running per wanted host, and stop all other hosts.

        Returns whether any hosts are starting or leaving.
        """
        from paxos_ray.durable.calling.port import ask_island

        wanted = self._wanted_hosts(groups)
        for id in [id for id in self._tasks if id not in wanted]:
            self._tasks.pop(id).cancel()
        for id in [id for id in wanted if id not in self._tasks]:
            self._tasks[id] = spawn(self._serve(client, wanted[id], id))
        for name in self._failures.keys() - groups.keys():
            del self._failures[name]
        for name, group in groups.items():
            for id in set(group.get("departed", ())).difference(self._services):
                await ask_island(client, change_of(name, Store.free_permits, id))
        return any(_is_changing(groups[name]) for name in wanted.values())

    async def _sweep(self, sweeper: ProcessSweeper, groups: Mapping[str, Summary]) -> None:
        with suppress(PaxosError):  # the actors were retired, or the island was shut down
            await sweeper.sweep(groups, self.now_ms())

    async def _serve(self, client: Client, name: str, id: str) -> None:
        """Run a host and remove it from the store when it stops for any reason."""
        from paxos_ray.durable.calling.port import ask_island

        refusal = None
        try:
            await self._run_host(client, name, id)
        except InvalidClass as error:
            refusal = str(error)
        except PaxosError, asyncio.CancelledError:
            pass  # the actors were retired, the island was shut down, or the host is not wanted
        except Exception as error:
            if self._server.running:
                log.exception("a host of the actors %r failed and is being replaced", name)
            if id not in self._loaded:
                refusal = format_error(error)
        finally:
            self._loaded.discard(id)
        while self._server.running and not client.closed:
            try:
                await ask_island(client, change_of(name, Store.remove, id, refusal))
                break
            except PaxosError:
                if id not in self._tasks:
                    break
                await asyncio.sleep(self.poll_interval_s)
        if refusal is None:
            self._changed.set()

    async def _run_host(self, client: Client, name: str, id: str) -> None:
        from paxos_ray.durable.calling.port import read_deployment

        deployment = await read_deployment(client, name)
        version = deployment["version"]
        if delay_s := self._restart_delay_s(name, version):
            await asyncio.sleep(delay_s)
        own = self._new_client()
        began = real_time.monotonic()
        try:
            service = await self._load_service(own, name, id, deployment)
            self._loaded.add(id)
            self._services = {**self._services, id: service}  # other threads read it
            await service.run(Process(self._server.node, os.getpid()))
        except Exception:
            self._note_failure(name, version, real_time.monotonic() - began)
            raise
        finally:
            disconnect(own)
            self._services = {key: each for key, each in self._services.items() if key != id}
            for done in [done for done, host in self._unanswered.items() if host == id]:
                self._respond(done, None, ProcessEnded("the host has ended"))

    def _restart_delay_s(self, name: str, version: int) -> float:
        failures = self._failures.get(name)
        if failures is None or failures.version != version:
            return 0.0
        return max(failures.retry_at - real_time.monotonic(), 0.0)

    def _note_failure(self, name: str, version: int, lifetime_s: float) -> None:
        first_s, max_s = self.restart_delays_s
        earlier = self._failures.get(name)
        delays = Backoff(first_s, max_s)
        if earlier is not None and earlier.version == version and lifetime_s < max_s:
            delays = earlier.delays
        self._failures[name] = _Failures(version, delays, real_time.monotonic() + delays.next_s())


def _is_changing(group: Summary) -> bool:
    """Return whether hosts are starting or leaving, unless the first one failed."""
    is_stuck = group.get("held") or (group["error"] and not any(h.node for h in hosts_in(group)))
    return "departed" in group or not (group["settled"] or is_stuck)


async def _answer_request(service: HostService, request: PlainRequest, done: Done) -> None:
    from paxos_ray.durable.runtime.requests import host_handlers

    try:
        answer = await host_handlers(service).answer_async(parse_request(*request))
    except Exception as error:  # noqa: BLE001 - the caller gets it
        done(None, error)
    else:
        done(answer, None)
