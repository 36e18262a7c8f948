"""The durable actor hosts that a client calls, looked up by their Ray actor names."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from typing import Any

import ray

from paxos_ray.client.event_loop import in_thread, set_outcome, shared_loop
from paxos_ray.client.interfaces import ProcessEnded, ProcessLost
from paxos_ray.retry import spawn
from paxos_ray.transport.citizens import HostPeer
from paxos_ray.transport.detours import DetouringPeer, Helpers
from paxos_ray.transport.environments import RayEnvironments
from paxos_ray.transport.failover import Query
from paxos_ray.transport.line_rpc import Done
from paxos_ray.transport.ray_calls import call_ray, named
from paxos_ray.transport.starter import Connect
from paxos_ray.transport.tasks import RayTasks
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.requests import SuperviseHosts
from paxos_ray.wire.settings import HOST
from paxos_ray.wire.signing import Credentials

MAX_KNOWN = 1_024
"""The maximum number of hosts that a client caches. It is not notified when a host exits."""


# Actors that wait for this task may hold all the CPUs, so memory limits its concurrency instead.
@ray.remote(num_cpus=0, memory=256 << 20)
def _move_value(function: Callable[..., Any], *args: Any) -> Any:
    return function(*args)


class HostPeers:
    """The hosts of an island that this process calls. Used on one event loop.

    `new_peer` creates the proxy for a host's ID and actor.
    """

    def __init__(self, island: str, new_peer: Callable[[str, Any], HostPeer]) -> None:
        self._island = island
        self._new_peer = new_peer
        self._peers: dict[str, HostPeer] = {}
        self._waiting: dict[str, list[tuple[str, tuple[Any, ...], Done]]] = {}

    def ask(self, host: str, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """See `Hosts.ask`."""

        def answered(result: Any, error: Exception | None) -> None:
            if isinstance(error, ProcessEnded):
                self._forget(host)
            done(result, error)

        peer = self._peers.get(host)
        if peer is not None:
            peer.ask(method, arguments, answered)
            return
        if host not in self._waiting:
            spawn(self._look_up(host))
        self._waiting.setdefault(host, []).append((method, arguments, done))

    def close(self) -> None:
        """Close the lines to all hosts."""
        for host in list(self._peers):
            self._forget(host)

    async def _look_up(self, host: str) -> None:
        # The host has exited, or Ray's control service is down.
        with contextlib.suppress(Exception):
            actor = await in_thread(named, HOST + host, self._island)
            await in_thread(call_ray, hasattr, actor, "exchange")  # see `RayLink.citizen`
            if len(self._peers) >= MAX_KNOWN:
                self._forget(next(iter(self._peers)))
            self._peers[host] = self._new_peer(host, actor)
        for method, arguments, done in self._waiting.pop(host):
            if host in self._peers:
                self.ask(host, method, arguments, done)
            else:
                done(None, ProcessLost(f"Ray cannot find the host {host}"))

    def _forget(self, host: str) -> None:
        peer = self._peers.pop(host, None)
        if peer is not None:
            peer.close()


class RayHosts(HostPeers, RayTasks):
    """The `Hosts` of an island on Ray."""

    unheard_errors = None

    def __init__(
        self, island: str, helpers: Helpers, query: Callable[..., Query], connect: Connect | None
    ) -> None:
        coordinator = self._coordinator = helpers.coordinator
        super().__init__(
            island, lambda id, actor: DetouringPeer(id, actor, coordinator().credentials, helpers)
        )
        self.environments = RayEnvironments(island, coordinator, query, connect)

    def supervise(self) -> None:
        """See `Hosts.supervise`."""
        ask = self._coordinator().ask
        shared_loop().call_soon_threadsafe(SuperviseHosts().send, ask, lambda *_: None)

    def begin_task(self, function: Callable[..., Any], *args: Any) -> Any:
        """See `Hosts.begin_task`."""
        return call_ray(_move_value.remote, function, *args)

    def now_ms(self) -> int:
        """See `Hosts.now_ms`."""
        return time.time_ns() // 1_000_000

    def check_options(self, options: Mapping[str, Any]) -> None:
        """See `Hosts.check_options`."""
        try:
            if options:
                ray.remote(**options)(type("Host", (), {}))
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"ray_options: {error}") from None


class RelayedHosts(HostPeers):
    """The hosts to which a relay or citizen forwards the calls of clients. See `detours`."""

    _expected: frozenset[str] = frozenset()

    def expect(self, hosts: Iterable[str]) -> None:
        """Call each new host in advance, because the first call to an actor needs Ray's head."""
        before, self._expected = self._expected, frozenset(hosts)
        for host in before - self._expected:
            self._forget(host)
        for host in self._expected - before:
            self.ask(host, "introduce", (), lambda *_: None)

    def actor_of(self, host: str) -> Any | None:
        """Return a host's actor if it has already been looked up."""
        return self._peers[host].actor if host in self._peers else None

    async def forward(self, host: str, method: str, arguments: tuple[Any, ...]) -> Any:
        """Call a host and return its result. This implements `ASK_HOST`."""
        answer: asyncio.Future[Any] = asyncio.Future()
        self.ask(host, method, arguments, partial(set_outcome, answer))
        return await answer


@cache
def relayed_hosts(island: str, credentials: Credentials) -> RelayedHosts:
    """Return the hosts of the relay or citizen that runs in this process."""
    return RelayedHosts(island, lambda _, actor: HostPeer(actor, credentials))
