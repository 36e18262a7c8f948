"""Stand-ins for durable actor hosts, which real clients call by their real paths.

No store lists them, so they are never replaced. They are like hosts that fit no other node.
"""

import asyncio
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

from paxos_ray.client.event_loop import set_outcome
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.durable.calling.host_calls import REQUEST_TIMEOUT_S
from paxos_ray.hosting.host_actor import HostIntroduction
from paxos_ray.lines.server import LineServer
from paxos_ray.retry import within
from paxos_ray.transport.line_rpc import line_methods
from paxos_ray.transport.rpc import signed_methods
from paxos_ray.wire.settings import HOST, namespace
from paxos_ray.wire.signing import NO_SECRET
from tests.virtual.cluster import START_S, Cluster
from tests.virtual.island import NAME, WRITE_INTERVAL_S, VirtualIsland
from tests.virtual.loop import current

_RETRY_DELAY_S = 0.1


class _Echo:
    async def __init__(self) -> None:
        self._credentials = NO_SECRET
        table = {"exchange": lambda request, respond: respond(request, None)}
        address = current.get().actor.address
        line = await LineServer(line_methods(NO_SECRET, table)).listen(address[0])
        self._introduction = HostIntroduction(line, address, "", None)

    async def introduce(self) -> HostIntroduction:
        return self._introduction

    async def exchange(self, request: bytes) -> bytes:
        return request


@signed_methods
class _Host(_Echo):
    """Responds to each request with the request."""


class HostCaller:
    """Starts a host on the machine `home`, and keeps calling it from the writer on `machine`."""

    def __init__(self, island: VirtualIsland, machine: int, home: int) -> None:
        self._id = f"{machine}-to-{home}"
        self._clock = island.clock
        self._writer = island.writers[machine]
        self._began: float | None = None
        self._longest_s = 0.0
        self.is_running = asyncio.Event()
        """Set by the first response."""
        options = {
            "name": HOST + self._id,
            "namespace": namespace(NAME),
            "max_restarts": 0,
            "scheduling_strategy": SimpleNamespace(node_id=island.cluster.nodes[home].id),
        }
        island.cluster.create(_Host, options)
        self._writer.process.run(lambda: Cluster.running.keep(self._call()))

    def longest_wait_s(self) -> float:
        """Return how long a call has had to wait, including the pending one."""
        return max(self._longest_s, 0.0 if self._began is None else self._clock() - self._began)

    async def _call(self) -> None:
        await asyncio.sleep(START_S)
        while True:
            self._began = self._clock()
            while not await self._is_answered(repr(self._began).encode()):  # noqa: ASYNC110
                await asyncio.sleep(_RETRY_DELAY_S)
            self._longest_s, self._began = self.longest_wait_s(), None
            self.is_running.set()
            await asyncio.sleep(WRITE_INTERVAL_S)

    async def _is_answered(self, request: bytes) -> bool:
        """Send one request, and give up on it when `HostCalls` would."""
        response = asyncio.get_running_loop().create_future()
        hosts = self._writer.client.link.hosts
        hosts.ask(self._id, "exchange", (request,), partial(set_outcome, response))
        with suppress(CallFailed, TimeoutError):
            assert await within(response, REQUEST_TIMEOUT_S) == request
            return True
        return False
