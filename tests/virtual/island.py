"""An island on a virtual cluster, with a client on every machine that keeps writing."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest

from paxos_ray import retry
from paxos_ray.client.client import Client
from paxos_ray.coordinator import coordinator
from paxos_ray.coordinator.membership import nodes
from paxos_ray.core.government import Government
from paxos_ray.island.early_launch import EarlyLaunch
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.errors import IslandShutDown, OutcomeUnknown
from paxos_ray.wire.events import IslandEvent, from_rows
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.requests import AskDeputy, ReadEvents
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET
from tests.virtual import patches
from tests.virtual.cluster import HEAD, Cluster, Handle, ProcessExit
from tests.virtual.loop import Process, ProcessLoop

NAME = "shop"
WRITE_INTERVAL_S = 0.25
SETTLE_S = 6.0


async def run_in(process: Process, work: Callable[[], Awaitable[Any]]) -> Any:
    """Run a coroutine function in a process and return its result."""
    started = asyncio.get_running_loop().create_future()
    process.run(lambda: started.set_result(Cluster.running.keep(work())))
    return await (await started)


class Writer:
    """A client that increments its own counter, and checks that each write applies exactly once."""

    def __init__(self, machine: int) -> None:
        self.process = Cluster.running.start_process(machine)
        self.waits: list[tuple[float, float]] = []
        """The start and end of each completed write."""
        self._clock = asyncio.get_running_loop().time
        self._began: float | None = None
        self.process.run(lambda: Cluster.running.keep(self._write()))

    def longest_wait_s(self, since: float) -> float:
        """Return how long a write had to wait after this time, including the pending one."""
        waits = self.waits if self._began is None else [*self.waits, (self._began, self._clock())]
        return max(end - max(start, since) for start, end in waits)

    async def _write(self) -> None:
        actor = Cluster.running.get_actor(COORDINATOR, "")
        self.client = Client(RayLink(NAME, Peer(actor, NO_SECRET)))
        counter, expected = uuid.uuid4().hex, {1}
        while True:
            await asyncio.sleep(WRITE_INTERVAL_S)
            self._began = self._clock()
            response = self.client.write((counter, "increment", (1,)))
            while not response.done():  # its callbacks also run for `NoQuorum`
                woken = asyncio.Event()
                response.when_done(woken.set)
                await woken.wait()
                await asyncio.sleep(0.0 if response.done() else WRITE_INTERVAL_S)
            self.waits.append((self._began, self._clock()))
            self._began = None
            if isinstance(response.error, IslandShutDown):
                return
            if isinstance(response.error, OutcomeUnknown):  # its session expired in an outage
                expected |= {max(expected) + 1}
            else:
                assert response.result() in expected
                expected = {response.result() + 1}


class VirtualIsland:
    """An island of `citizens` citizens. Call `launch` first."""

    def __init__(self, cluster: Cluster, citizens: int, **settings: Any) -> None:
        self.cluster = cluster
        self.network = cluster.network
        self.clock = asyncio.get_running_loop().time
        self.writers: dict[int, Writer] = {}
        self._operator = cluster.start_process(HEAD)
        self._target = TargetSize(1, citizens)
        self._settings = Settings(num_cpus=0.1, island=NAME, **settings)

    async def launch(self) -> None:
        """Launch the island as `paxos_ray.launch` does, and start the writers."""

        async def launch() -> None:
            republic, settings, target = uuid.uuid4().hex, self._settings, self._target
            node = nodes.first_node(NAME, settings)
            actor = coordinator.create(NAME, republic, settings, target, node, NO_SECRET)
            EarlyLaunch(NAME, republic, settings, target, NO_SECRET).start(actor_id(actor))
            peer = Peer(actor, NO_SECRET)
            await peer.found.remote()
            news = -1
            while not (progress := await peer.progress.remote(news, 0.5)).shaped:
                news = progress.news

        await run_in(self._operator, launch)
        await asyncio.sleep(SETTLE_S / 2)
        self.writers = {machine: Writer(machine) for machine in self.network.machines}
        await asyncio.sleep(SETTLE_S / 2)

    # -- what is true, whatever any process believes ------------------------------------------

    def citizens(self) -> dict[str, Any]:
        """Return the `Citizen` in each running process, by ID."""
        actors = (each for each in self.cluster.actors.values() if each.name.startswith(CITIZEN))
        running = (each for each in actors if each.process and not each.process.has_ended)
        return {each.name.removeprefix(CITIZEN): each.instance.citizen for each in running}

    @property
    def government(self) -> Government:
        """The latest government that any citizen has committed."""
        known = (citizen.state.legislator.government for citizen in self.citizens().values())
        return max(filter(None, known), key=lambda government: government.number)

    def voter_machines(self) -> list[int]:
        """Return the machine of each voter, starting with the leader's."""
        government = self.government
        nodes = (government.citizens[id].properties["node"] for id in government.parliament)
        return [int(node.partition("-")[0]) for node in nodes]

    def relay_machines(self) -> dict[str, int]:
        """Return the machine of each relay by name, starting with the coordinator's."""
        names = sorted(n for n in self.cluster.names if n.startswith((COORDINATOR, DEPUTY)))
        return {name: self.cluster.names[name].node.machine for name in names}

    def acting_machines(self) -> list[int]:
        """Return the machine of each deputy that is acting for the coordinator."""
        deputies = (each for each in self.cluster.actors.values() if each.name.startswith(DEPUTY))
        running = (each for each in deputies if each.process and not each.process.has_ended)
        return [each.process.machine for each in running if each.instance._standby.is_active]

    def process_names(self) -> list[str]:
        """Return the actor name of each running process, even if Ray considers it dead."""
        processes = (process for node in self.cluster.nodes for process in node.processes)
        return sorted(each.actor.name for each in processes if each.actor and not each.has_ended)

    def longest_wait_s(self, since: float, without: Any = ()) -> float:
        """Return the longest wait of any write since this time, except on the given machines."""
        writers = (writer for machine, writer in self.writers.items() if machine not in without)
        return max((writer.longest_wait_s(since) for writer in writers), default=0.0)

    def block(self, one: int, other: int) -> None:
        """Break the link between two machines in both directions."""
        self.network.blocked |= {(one, other), (other, one)}

    # -- what an operator sees ----------------------------------------------------------------

    async def call(self, relay: str, call: Callable[[Peer], Any]) -> Any:
        """Call the relay with this name from the head."""

        async def wait() -> Any:
            async with asyncio.timeout(10.0):
                return await call(Peer(Handle(self.cluster.names[relay].id), NO_SECRET))

        return await run_in(self._operator, wait)

    async def report(self, relay: str = COORDINATOR) -> IslandReport | None:
        """Return a relay's report. A deputy that is not acting forwards the coordinator's."""
        if relay == COORDINATOR:
            return await self.call(relay, lambda peer: peer.survey.remote(False, 2.0))
        query = AskDeputy(method="survey", arguments=(False, 2.0))
        return await self.call(relay, lambda peer: peer.request(query))

    async def scale(self, citizens: int) -> None:
        """Set the target size, without waiting for it."""
        version = (await self.report()).progress.target.version
        await self.call(COORDINATOR, lambda peer: peer.want.remote(citizens, (), version))

    async def events(self, kind: str) -> list[IslandEvent]:
        """Return the coordinator's events of one kind."""
        rows = await self.call(COORDINATOR, lambda peer: peer.request(ReadEvents()))
        return [event for event in from_rows(rows) if event.kind == kind]


def play(
    scenario: Callable[[VirtualIsland], Awaitable[Any]],
    citizens: int,
    nodes: int,
    seed: int = 1,
    zones: str = "abc",
    **settings: Any,
) -> Any:
    """Launch an island on a new cluster, and return the result of a scenario."""
    loop, errors = ProcessLoop(), []

    def on_error(_: object, context: dict[str, Any]) -> None:
        process = getattr(context.get("task"), "process", None)
        if process and process.has_ended:  # the garbage collector has found one of its tasks
            return
        if not isinstance(context.get("exception"), ProcessExit):
            errors.append(context.get("exception") or AssertionError(context["message"]))

    async def run() -> Any:
        island = VirtualIsland(Cluster(nodes, zones, seed), citizens, **settings)
        await island.launch()
        return await scenario(island)

    with pytest.MonkeyPatch.context() as patch:
        patches.apply(patch, loop, seed)
        loop.set_exception_handler(on_error)
        try:
            result = loop.run_until_complete(run())
            if errors:
                raise errors[0]
            return result
        finally:
            _close(loop)


def _close(loop: ProcessLoop) -> None:
    """Unwind the tasks of all processes, including the dead ones, while the patches still apply."""

    def unwind() -> None:
        while tasks := asyncio.all_tasks(loop) - closed:
            for task in tasks:
                task._log_destroy_pending = False
                with suppress(Exception):
                    task.get_coro().close()
            closed.update(tasks)
        loop.stop()

    closed: set[asyncio.Task[Any]] = set()
    loop.set_exception_handler(lambda *_: None)
    loop._ready.clear()
    loop._scheduled.clear()
    loop.call_soon(unwind)
    loop.run_forever()
    retry._tasks.difference_update(closed)
    loop.close()
