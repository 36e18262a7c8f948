"""The durable actor hosts that a client calls, looked up by their Ray actor names."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from typing import Any

import ray

from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.interfaces import ProcessEnded, ProcessLost
from paxos_ray.retry import spawn
from paxos_ray.transport.citizens import CitizenPeer
from paxos_ray.transport.environments import RayEnvironments
from paxos_ray.transport.line_rpc import Done
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.queries import Query
from paxos_ray.transport.ray_calls import call_ray, named
from paxos_ray.transport.starter import Connect
from paxos_ray.transport.tasks import RayTasks
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.requests import SuperviseHosts
from paxos_ray.wire.settings import HOST

MAX_KNOWN = 1_024
"""The maximum number of hosts that a client caches. It is not notified when a host exits."""


# Actors that wait for this task may hold all the CPUs, so memory limits its concurrency instead.
@ray.remote(num_cpus=0, memory=256 << 20)
def _move_value(function: Callable[..., Any], *args: Any) -> Any:
    return function(*args)


class HostPeer(CitizenPeer):
    """A proxy for a host. If a line is lost, the caller retries, possibly on another host."""

    repeats_calls = False


class RayHosts(RayTasks):
    """The `Hosts` of an island on Ray."""

    unheard_errors = None

    def __init__(
        self,
        island: str,
        coordinator: Callable[[], Peer],
        query: Callable[..., Query],
        connect: Connect | None,
    ) -> None:
        self._island, self._coordinator = island, coordinator
        self.environments = RayEnvironments(island, coordinator, query, connect)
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
            self._peers[host] = HostPeer(actor, self._coordinator().credentials)
        for method, arguments, done in self._waiting.pop(host):
            if host in self._peers:
                self.ask(host, method, arguments, done)
            else:
                done(None, ProcessLost(f"Ray cannot find the host {host}"))

    def _forget(self, host: str) -> None:
        peer = self._peers.pop(host, None)
        if peer is not None:
            peer.close()
