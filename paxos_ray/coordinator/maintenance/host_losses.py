"""Detects lost hosts, stops those that their stores no longer list, and records their events."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any, override

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.coordinator.maintenance.group_events import GroupEvents
from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.coordinator.relaying.witnesses import Verdict
from paxos_ray.durable.status import ActorsStatus
from paxos_ray.hosting.host_actor import LINGER_S
from paxos_ray.machines.actors.calls import Store, StoreCall, change_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import spawn, within
from paxos_ray.transport.citizens import HostPeer
from paxos_ray.transport.killed_actors import await_exit
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S, process_answers
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.wire.events import counted
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.settings import HOST

PING_S = 0.5
"""The ping interval for hosts.

If a ping is a full interval late, the host's process is probed. The host is declared dead if it
ignores two probes. An actor method cannot block a probe.
"""

REJOIN_S = 10.0
"""How long a relay distrusts its own probes after it has regained a majority."""

SILENT = "its process is not responding"


class HostProbes:
    """Pings and probes hosts on behalf of the relay with this `router`."""

    def __init__(self, router: Router) -> None:
        self._router = router

    async def check(
        self, peer: HostPeer, address: RayAddress | None, on_answer: Callable[[Fields], None]
    ) -> str:
        """Ping a host, and probe its process if the ping fails or is late.

        Returns how the host's loss was detected, or "" if it is alive. `on_answer` is called even
        for a late response. Raises like `lives`.
        """
        outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()

        def done(activity: Fields, error: Exception | None) -> None:
            outcome.set_result(error)
            if error is None:
                on_answer(activity)

        peer.ask("ping", (PING_S,), done)
        await asyncio.wait([outcome], timeout=2 * PING_S)
        if outcome.done() and outcome.result() is None:
            return ""
        if outcome.done() and isinstance(outcome.result(), ProcessEnded):
            return "its process exited"
        if address is None:
            await asyncio.sleep(PING_S)
            return ""
        was_closed = outcome.done()
        if await self.lives(address):
            return ""
        return "its connection was closed" if was_closed else SILENT

    async def lives(self, address: RayAddress | None) -> bool:
        """Return whether a process responds to one of two probes.

        Without an address, assumes that it is alive, because only Ray can report its death. Raises
        like `Router.ask` if this relay cannot reach a majority.
        """
        if address is None or await process_answers(address, PROCESS_TIMEOUT_S):
            return True
        return await self.answers_second_probe(address)

    async def answers_second_probe(self, address: RayAddress) -> bool:
        """Probe a process that has just ignored a probe, since the fault may have been local.

        A relay that is cut off finds all hosts silent. It must not conclude anything, because its
        request to remove them would take effect when its node returns. The second probe therefore
        waits for a read, which needs a majority. Links can return one by one, so for `REJOIN_S`
        after the majority returns, the voters must also confirm the loss.
        """
        await self._router.confirm()
        if await process_answers(address, PROCESS_TIMEOUT_S):
            return True
        if self._router.majority_s >= REJOIN_S:
            return False
        return await self._router.links.ask_voters(address) is not Verdict.LOST


class HostExits:
    """Stops the hosts that their stores no longer list, and then frees their permits.

    `ask` calls a store.
    """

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


class HostEvents(GroupEvents):
    """Extends `GroupEvents` with events for hosts that start or are lost, on Ray."""

    def __init__(self, router: Router, nodes: Nodes) -> None:
        super().__init__(router.events)
        self._router = router
        self._nodes = nodes
        self._lost: dict[str, dict[str, None]] = defaultdict(dict)  # hosts not yet replaced
        self._changing: set[str] = set()  # groups that need an event once they settle

    def on_lost(self, name: str, id: str, how: str, was_watched: bool = False) -> None:
        """Record that a host of group `name` has been declared dead.

        `how` describes how the loss was detected. If `was_watched` is false, the host was not being
        monitored and may predate a restore or a recovery.
        """
        group, government = (self._groups or {}).get(name), self._router.government
        hosts = () if group is None else group.hosts
        node = next((host.node_id for host in hosts if host.id == id), None)
        if id in self._lost[name]:  # its removal failed and is being retried
            return
        self._lost[name][id] = None
        self._changing.add(name)
        text = (
            f"Host {id} of group {name!r}{self._place(node)} went down: {how}. Its actors will "
            "resume from their stored state on another host."
        )
        voters = len(government.parliament) if government is not None else 0
        self._record(
            "host_died",
            "warning",
            text,
            node_id=node,
            subject=id,
            id=f"host_died {id}",
            title=f"A host of group {name!r} died.",
            address=self._address(node),
            nothing_lost=was_watched and self._router.events.rules_out_loss(voters),
        )

    @override
    def _on_removed(self, name: str) -> None:
        self._lost.pop(name, None)
        super()._on_removed(name)

    @override
    def _compare(self, before: ActorsStatus | None, group: ActorsStatus) -> None:
        super()._compare(before, group)
        name, hosts = group.name, counted(group.wanted_hosts, "host")
        if before is not None and before.wanted_hosts != group.wanted_hosts:
            self._lost.pop(name, None)
        running = {host.id for host in before.hosts if host.pid} if before else set()
        for host in group.hosts:
            if host.pid and host.id not in running:
                lost = next(iter(self._lost[name]), None)
                self._lost[name].pop(lost or "", None)
                text = f"Host {host.id} of group {name!r} started{self._place(host.node_id)}"
                text += "." if lost is None else f", replacing {lost}."
                fields = {"node_id": host.node_id, "subject": host.id, "replaces": lost}
                fields["address"] = self._address(host.node_id)
                self._record("host_started", "info", text, id=f"host_started {host.id}", **fields)
        has_lost_host = any(host.id in self._lost[name] for host in group.hosts)
        if group.settled and name in self._changing and not has_lost_host:
            self._changing.remove(name)
            text = f"Group {name!r} is running version {group.version} on {hosts}."
            self._record("actors_settled", "info", text, subject=name)

    @override
    def _record_change(self, kind: str, text: str, name: str) -> None:
        self._changing.add(name)
        super()._record_change(kind, text, name)

    def _address(self, node_id: str | None) -> str | None:
        return next((node.address for node in self._nodes.all if node.id == node_id), None)

    def _place(self, node_id: str | None) -> str:
        address = self._address(node_id)
        return f" on {address}" if address else ""
