"""The Ray actor that hosts durable actors. It is replaced, never restarted.

Ray imports this module in every process that calls a host, so the host's own code is imported only
when the host starts.
"""

import asyncio
import gc
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import ray

from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.durable.runtime.observability.spans import flush_spans
from paxos_ray.machines.errors import InvalidClass, UnknownObject
from paxos_ray.system.files import raise_file_limit
from paxos_ray.system.process_changes import Hold
from paxos_ray.system.resources import resident_bytes, return_free_memory
from paxos_ray.transport.rpc import serve_async, signed_methods
from paxos_ray.wire.environments import without_values
from paxos_ray.wire.errors import IslandShutDown
from paxos_ray.wire.reports import LineAddress, RayAddress
from paxos_ray.wire.requests import Handlers
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.durable.runtime.service import HostService
    from paxos_ray.durable.workflows.processes import Process

LINGER_S = 2.0
"""How long an unneeded host waits to be killed before it exits on its own."""

_SWITCH_INTERVAL_S = 0.001  # limits how long a CPU-bound method delays other calls
_SWITCH_INTERVAL_PER_TURN_S = 0.000_1
_SWITCH_CHECK_S = 0.05
_GC_THRESHOLD = 5_000  # with the default, one batch of calls causes several collections
_GC_GROWTH_BYTES = 64 << 20
_GC_GROWTH_SHARE = 0.25
_GC_TIME_SHARE = 0.05
_GROWTH_POLL_INTERVAL_S = 0.5
_RETURN_CHANGE_BYTES = 8 << 20

_LACKS_VARIABLES = (
    "its environment lacks {}, and the island does not store values. Pass each again, with --env, "
    "--env-file or env_file, or do without it by --reset-env"
)


class HostIntroduction(NamedTuple):
    """A host's line and probe addresses, its cluster ID, and any startup error."""

    line: LineAddress | None
    ray_address: RayAddress | None
    republic: str
    error: str | None


class Host:
    """The Ray actor's methods, which delegate to the clients' event loop."""

    async def __init__(  # type: ignore[misc]  # Ray awaits it
        self,
        island: str,
        republic: str,
        settings: Settings,
        credentials: Credentials,
        name: str,
        id: str,
    ) -> None:
        from paxos_ray.transport.ray_internals import own_address

        sys.setswitchinterval(_SWITCH_INTERVAL_S)
        self._credentials = credentials
        self._service: HostService
        self._requests: Handlers
        ray_address = await in_thread(own_address)
        starting = self._start(island, settings, name, id)
        line, error = await asyncio.wrap_future(
            asyncio.run_coroutine_threadsafe(starting, shared_loop())
        )
        self._introduction = HostIntroduction(line, ray_address, republic, error)

    async def introduce(self) -> HostIntroduction:
        """Return the introduction once the host has loaded its class or failed to."""
        return self._introduction

    async def ping(self, delay_s: float) -> Any:
        """Return `HostService.activity` after a delay.

        If the host dies during the delay, the caller finds out immediately.
        """
        await asyncio.sleep(delay_s)
        return self._service.activity()

    async def exchange(self, request: bytes) -> bytes:
        """See `HostService.exchange`. This is for callers without a line."""
        loop = asyncio.get_running_loop()
        response: asyncio.Future[bytes] = loop.create_future()

        def respond(body: bytes, _: None) -> None:
            loop.call_soon_threadsafe(response.set_result, body)

        shared_loop().call_soon_threadsafe(self._service.exchange, request, respond)
        return await response

    async def waits_for(self, *arguments: Any) -> Any:
        """Serve a request. See `wire.requests`."""
        return await serve_async(self._requests, arguments)

    async def note_waits(self, name: Any, targets: list[Any]) -> bool:
        """See `HostService.note_waits`."""
        return self._service.note_waits(name, targets)

    async def hurry(self, depths: dict[str, int]) -> None:
        """See `HostService.hurry`."""
        self._service.hurry(depths)

    async def flush(self) -> None:
        """Export the remaining spans and log the remaining failures, before the host is killed."""
        from paxos_ray.client.tracing import FLUSH_TIMEOUT_S
        from paxos_ray.retry import Deadline

        await in_thread(lambda: flush_spans(interrupts=True))
        if hasattr(self, "_service"):
            await in_thread(self._service.failure_log.flush, Deadline(FLUSH_TIMEOUT_S))

    async def _start(
        self, island: str, settings: Settings, name: str, id: str
    ) -> tuple[LineAddress | None, str | None]:
        from paxos_ray.client.client import Client
        from paxos_ray.durable.calling.port import read_deployment
        from paxos_ray.durable.data.deployment_fields import required_variables_of, source_of
        from paxos_ray.durable.runtime.diagnostics.misuse import exit_actor
        from paxos_ray.durable.runtime.event_loops import use_default_loop_policy
        from paxos_ray.durable.runtime.observability.log_records import show_attributes
        from paxos_ray.durable.runtime.observability.marked_output import mark_output
        from paxos_ray.durable.runtime.requests import host_handlers
        from paxos_ray.durable.runtime.service import HostService
        from paxos_ray.durable.source.loading import install
        from paxos_ray.hosting.step_actor import RayStepProcesses, own_process
        from paxos_ray.retry import spawn
        from paxos_ray.transport.ray_internals import replace_exit_actor
        from paxos_ray.transport.registry import connect

        Client.is_in_host = True
        replace_exit_actor(exit_actor)
        Hold()  # never released, even if a step uses a test island
        use_default_loop_policy()
        show_attributes()
        mark_output()
        os.environ.setdefault("RAY_WARN_BLOCKING_GET_INSIDE_ASYNC", "0")  # turns have threads
        raise_file_limit()  # a thousand methods may have connections
        client = await in_thread(connect, island, self._credentials)
        deployment = await read_deployment(client, name)
        required = required_variables_of(deployment)
        if missing := [variable for variable in required if variable not in os.environ]:
            return None, _LACKS_VARIABLES.format(", ".join(missing))
        variables = {variable: os.environ[variable] for variable in required}
        processes = RayStepProcesses(island, self._credentials, settings.relay_cpus, variables)
        try:
            if (source := source_of(deployment)) is not None:
                await in_thread(install, client, name, source)
            self._service = await in_thread(HostService, client, name, id, deployment, processes)
        except InvalidClass as error:
            # The island stores this message.
            return None, without_values(str(error), variables.items())
        self._service.cuda.can_exit = True
        self._requests = host_handlers(self._service)
        gc.freeze()  # modules and deployed code stay in use
        gc.set_threshold(_GC_THRESHOLD)
        line = await self._accept_lines(settings) if settings.lines else None
        spawn(self._serve(own_process()))
        spawn(_adapt_switch_interval(self._service))
        spawn(_collect_after_growth())
        spawn(_return_memory_at_rest())
        return line, None

    async def _accept_lines(self, settings: Settings) -> LineAddress | None:
        from paxos_ray.lines.server import LineServer
        from paxos_ray.transport.line_rpc import line_methods

        ping = partial(Host.ping, self)  # the actor's own method takes only signed calls
        table: dict[str, Callable[..., Any]] = {"exchange": self._service.exchange, "ping": ping}
        server = LineServer(line_methods(self._credentials, table))
        try:
            return await server.listen(ray.util.get_node_ip_address(), settings.ports)
        except OSError:  # no port is free, so callers use Ray
            return None

    async def _serve(self, process: "Process") -> None:
        try:
            await self._service.run(process)
        except IslandShutDown, UnknownObject:
            pass  # the island or group stopped before this host could join
        finally:
            asyncio.get_running_loop().call_later(LINGER_S, os._exit, 0)
            await Host.flush(self)  # the actor's own method takes only signed calls


async def _adapt_switch_interval(service: HostService) -> None:
    """Scale the GIL switch interval with the number of running turns.

    Every thread waiting for the GIL wakes once per interval, so a thousand turns that become ready
    together would otherwise use all of the node's CPU.
    """
    while True:
        turns = len(service.host.turns.scheduler.running)
        sys.setswitchinterval(max(_SWITCH_INTERVAL_S, turns * _SWITCH_INTERVAL_PER_TURN_S))
        await asyncio.sleep(_SWITCH_CHECK_S)


async def _collect_after_growth() -> None:
    """Collect garbage whenever the process's memory usage has grown.

    Python's collector counts objects, not bytes, so large variables from finished runs or from
    methods that caught an exception would pile up.
    """
    lowest = resident_bytes()
    while lowest is not None:
        await asyncio.sleep(_GROWTH_POLL_INTERVAL_S)
        size = resident_bytes() or lowest
        lowest = min(lowest, size)
        if size - lowest > max(_GC_GROWTH_BYTES, _GC_GROWTH_SHARE * lowest):
            began = time.monotonic()
            await in_thread(gc.collect)  # users' finalizers must not block the event loop
            lowest = resident_bytes() or size
            await asyncio.sleep((time.monotonic() - began) / _GC_TIME_SHARE)


async def _return_memory_at_rest() -> None:
    """Return free memory to the OS once the process's size has changed and stopped growing.

    glibc would otherwise keep the buffers that were in flight while a large state was stored.
    """
    settled = size = resident_bytes() or 0
    while size:
        await asyncio.sleep(_GROWTH_POLL_INTERVAL_S)
        earlier, size = size, resident_bytes() or size
        if size <= earlier and abs(size - settled) > _RETURN_CHANGE_BYTES:
            began = time.monotonic()
            await in_thread(return_free_memory)
            settled = resident_bytes() or size
            await asyncio.sleep((time.monotonic() - began) / _GC_TIME_SHARE)


@signed_methods
class HostActor(Host):
    """The Ray actor: a `Host` that checks the signature of each call."""
