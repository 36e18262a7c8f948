"""Stops the hosts that their stores no longer list, and then frees their permits."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.hosting.host_actor import LINGER_S
from paxos_ray.machines.actors.calls import Store, StoreCall, change_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.retry import spawn, within
from paxos_ray.transport.citizens import HostPeer
from paxos_ray.transport.killed_actors import await_exit
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.wire.settings import HOST


class HostExits:
    """Tracks the hosts that are exiting. `ask` calls a store."""

    def __init__(self, router: Router, ask: Callable[[StoreCall[Any]], Awaitable[Any]]) -> None:
        self._router = router
        self._ask = ask
        self._killing: dict[str, asyncio.Task[None]] = {}  # keyed by host ID
        self._freeing: dict[str, asyncio.Task[None]] = {}

    def stop(self, id: str, flush: bool) -> None:
        """Kill a host in the background. With `flush`, it first gets time to flush its output."""
        ending = self._flush_and_kill(id) if flush else asyncio.to_thread(self._kill, id)
        self._killing[id] = spawn(ending)

    def close(self) -> None:
        """Stop freeing permits. The next supervisor continues with that."""
        for task in self._freeing.values():
            task.cancel()

    def follow_departed(self, groups: dict[str, Summary]) -> None:
        """Keep one task running per host that has left its group but still holds permits."""
        self._killing = {id: task for id, task in self._killing.items() if not task.done()}
        self._freeing = {id: task for id, task in self._freeing.items() if not task.done()}
        for name, group in groups.items():
            for id in group.get("departed", ()):
                if id not in self._freeing:
                    self._freeing[id] = spawn(self._free_permits(name, id))

    async def _free_permits(self, name: str, id: str) -> None:
        """Free a departed host's permits once its process has exited.

        Its steps run as long as the process does. See the rule "permits outlast slots".
        """
        with contextlib.suppress(Exception):  # the next poll tries again
            await (self._killing.get(id) or asyncio.to_thread(self._kill, id))
            await self._ask(change_of(name, Store.free_permits, id))

    async def _flush_and_kill(self, id: str) -> None:
        with contextlib.suppress(Exception):  # it is gone or slow
            actor = await asyncio.to_thread(find_named, HOST + id, self._router.island)
            with contextlib.closing(HostPeer(actor, self._router.credentials)) as peer:
                await within(peer.flush.remote(), LINGER_S)
        await asyncio.to_thread(self._kill, id)

    def _kill(self, id: str) -> None:
        with contextlib.suppress(RayError, OSError, RuntimeError, ValueError):  # it exits by itself
            actor = find_named(HOST + id, self._router.island)
            if actor is not None:
                ray.kill(actor)
                await_exit([actor])
