"""A model of Ray's control service and actor calls, with its default health checks.

Machine 0 is the head and has no CPUs. The model follows what the tests in `tests/cluster` observe:

* Ray lists a silent node for a minute, and keeps scheduling actors there. They start if it returns.
* It then restarts that node's restartable actors elsewhere. If the node returns, its processes end.
* `kill` frees an actor's name immediately, but a process on a silent node survives it.
* A caller learns an actor's address, restart and death from the head.
"""

import asyncio
import inspect
import random
from collections.abc import Callable, Generator
from concurrent.futures import Future
from functools import partial
from types import SimpleNamespace
from typing import Any

from ray.exceptions import ActorDiedError, ActorUnavailableError, RayTaskError

from paxos_ray.transport.ray_internals import ActorRecord
from paxos_ray.wire.labels import ZONE
from tests.virtual.loop import Process, current, outside
from tests.virtual.network import Network, Pipe, address

HEAD = 0
HEALTH_CHECKS_S = 60.0
START_S = 1.5
"""How long a process takes to start."""

_POLL_S = 0.1


class ProcessExit(BaseException):
    """Unwinds the code that has ended its own process."""


class Node:
    """A Ray node. A machine gets a new one each time that it rejoins the cluster."""

    def __init__(self, network: Network, machine: int, id: str) -> None:
        self.machine = machine
        self.id = id
        self.is_alive = True
        self.silent_s = 0.0
        self.processes = [Process(machine, id)]
        self.raylet = network.listen(self.processes[0])


class Reference:
    """A call's result, like Ray's `ObjectRef`."""

    def __init__(self) -> None:
        self.outcome: Future[Any] = Future()

    def __await__(self) -> Generator[Any, None, Any]:
        waiter = asyncio.get_running_loop().create_future()
        self.outcome.add_done_callback(lambda _: waiter.done() or waiter.set_result(None))
        yield from waiter.__await__()
        return self.outcome.result()

    def future(self) -> Future[Any]:
        return self.outcome

    def finish(self, result: Any, error: Exception | None = None) -> None:
        if self.outcome.done():
            return
        if error is None:
            self.outcome.set_result(result)
        else:
            self.outcome.set_exception(error)


class Actor:
    """The control service's record of an actor."""

    def __init__(self, id: str, cls: type, arguments: tuple[Any, ...], options: dict) -> None:
        self.id = id
        self.cls = cls
        self.arguments = arguments
        self.options = options
        self.name = options["name"]
        self.node: Node | None = None
        self.process: Process | None = None  # None while it is starting
        self.address: tuple[str, int] | None = None
        self.instance: Any = None
        self.restarts = 0
        self.is_dead = False
        self.callers: dict[Process, _Caller] = {}


class Handle:
    """An actor handle. Any process can use it."""

    def __init__(self, id: str) -> None:
        self._actor_id = SimpleNamespace(hex=id.__str__)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Handle) and self._actor_id.hex() == other._actor_id.hex()

    def __hash__(self) -> int:
        return hash(self._actor_id.hex())

    def __reduce__(self) -> tuple[Any, ...]:
        return Handle, (self._actor_id.hex(),)

    def __getattr__(self, method: str) -> Any:
        if method.startswith("_"):
            raise AttributeError(method)
        return SimpleNamespace(remote=partial(Cluster.running.call, self._actor_id.hex(), method))


class _Caller:
    """What one process knows about an actor, and its pending calls."""

    def __init__(self, cluster: Cluster, process: Process, actor: Actor) -> None:
        self._cluster = cluster
        self._process = process
        self._actor = actor
        self._callee: Process | None = None
        self._is_dead = False
        self._unsent: list[tuple[Any, ...]] = []
        self._pending: dict[Reference, None] = {}
        self._is_asking = False
        self.notify()

    def notify(self) -> None:
        """Learn the actor's state as soon as the head is reachable."""
        if not self._is_asking:
            self._is_asking = True
            outside(self._cluster.network.latency_s(), self._process.run, self._learn)

    def _learn(self) -> None:
        network, actor = self._cluster.network, self._actor
        if not network.connects(self._process.machine, HEAD):
            outside(5 * _POLL_S, self._process.run, self._learn)
            return
        self._is_asking = False
        if actor.process is not self._callee or actor.is_dead:
            self._is_dead = actor.is_dead
            self._callee = actor.process
            self._fail_pending()
            if actor.process is not None:
                self._requests = Pipe(network, self._process, actor.process)
                self._responses = Pipe(network, actor.process, self._process)
                self._instance = actor.instance
        unsent, self._unsent = self._unsent, []
        for call in unsent:
            self.send(*call)

    def _fail_pending(self) -> None:
        pending, self._pending = self._pending, {}
        for reference in pending:
            reference.finish(None, self._error())

    def _error(self) -> Exception:
        return ActorDiedError() if self._is_dead else ActorUnavailableError("restarting", None)

    def send(self, reference: Reference, method: str, arguments: tuple[Any, ...]) -> None:
        if self._is_dead or (self._callee is None and self._actor.restarts and not self._is_asking):
            asyncio.get_running_loop().call_later(
                _POLL_S / 10, reference.finish, None, self._error()
            )
        elif self._callee is None:
            self._unsent.append((reference, method, arguments))
        else:
            self._pending[reference] = None
            respond = partial(self._responses.send, self._on_response, reference)
            self._requests.send(_serve, getattr(self._instance, method), arguments, respond)

    def _on_response(self, reference: Reference, result: Any, error: Exception | None) -> None:
        self._pending.pop(reference, None)
        reference.finish(result, error)


def _serve(method: Any, arguments: tuple[Any, ...], respond: Callable[..., None]) -> None:
    async def serve() -> None:
        try:
            result = method(*arguments)
            blocked_s = Cluster.running.take_blocked_s()
            if inspect.isawaitable(result):
                result = await result
        except Exception as error:  # noqa: BLE001 - Ray passes it to the caller
            respond(None, RayTaskError(method.__name__, repr(error), error))
        else:
            if blocked_s:
                await asyncio.sleep(blocked_s)
            respond(result, None)

    Cluster.running.keep(serve())


class Cluster:
    """A head and `nodes` other nodes, which are assigned to the `zones` in turn."""

    running: Cluster

    def __init__(self, nodes: int, zones: str, seed: int) -> None:
        Cluster.running = self
        self.network = Network(nodes + 1, seed)
        self.actors: dict[str, Actor] = {}
        self.names: dict[str, Actor] = {}
        self._random = random.Random(seed)
        self._zones = zones
        self._nodes: list[Node] = []
        self._tasks: set[asyncio.Task[Any]] = set()
        self._blocked_s = 0.0
        self.nodes = [self._add_node(machine) for machine in self.network.machines]
        """Each machine's latest node."""
        outside(1.0, self._check_health)

    def keep(self, work: Any) -> asyncio.Task[Any]:
        """Run a coroutine in the background."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # -- nodes --------------------------------------------------------------------------------

    def zone(self, machine: int) -> str:
        """Return a machine's zone."""
        return self._zones[machine % len(self._zones)]

    def start_process(self, machine: int, actor: Actor | None = None) -> Process:
        """Start a process on a machine's node."""
        node = self.nodes[machine]
        node.processes.append(Process(machine, node.id, actor))
        return node.processes[-1]

    def records(self) -> list[dict[str, Any]]:
        """See `ray.nodes`."""
        return [
            {
                "NodeID": node.id,
                "Alive": node.is_alive,
                "NodeManagerAddress": address(node.machine),
                "NodeManagerPort": node.raylet[1],
                "Resources": {"CPU": float(node.machine != HEAD)},
                "Labels": {ZONE: self.zone(node.machine)},
            }
            for node in self._nodes
        ]

    def _add_node(self, machine: int) -> Node:
        id = f"{machine}-{self._random.randbytes(3).hex()}"
        self._nodes.append(Node(self.network, machine, id))
        return self._nodes[-1]

    def _check_health(self) -> None:
        for node in self.nodes:
            is_reachable = self.network.connects(HEAD, node.machine)
            node.silent_s = 0.0 if is_reachable else node.silent_s + 1.0
            if node.is_alive and node.silent_s >= HEALTH_CHECKS_S:
                node.is_alive = False
                for actor in list(self.actors.values()):
                    if actor.node is node:
                        self._on_exit(actor, actor.process)
            elif is_reachable and not node.is_alive:
                for process in node.processes:
                    process.end()
                self.nodes[node.machine] = self._add_node(node.machine)
        outside(1.0, self._check_health)

    # -- actors -------------------------------------------------------------------------------

    def create(self, cls: type, options: dict[str, Any], *arguments: Any) -> Handle:
        """Create a named actor."""
        if options["name"] in self.names:
            raise ValueError(f"the name {options['name']} is taken")
        actor = Actor(self._random.randbytes(8).hex(), cls, arguments, options)
        self.actors[actor.id] = self.names[actor.name] = actor
        self._schedule(actor)
        return Handle(actor.id)

    def get_actor(self, name: str, namespace: str) -> Handle:
        """See `ray.get_actor`."""
        if name not in self.names:
            raise ValueError(f"no actor has the name {name}")
        return Handle(self.names[name].id)

    def call(self, id: str, method: str, *arguments: Any) -> Reference:
        """Call an actor's method from the current process."""
        actor, process, reference = self.actors[id], current.get(), Reference()
        if process not in actor.callers:
            actor.callers[process] = _Caller(self, process, actor)
        actor.callers[process].send(reference, method, arguments)
        return reference

    def kill(self, handle: Handle, no_restart: bool = True) -> None:
        """See `ray.kill`."""
        actor = self.actors[handle._actor_id.hex()]
        process = actor.process
        if process is not None and self.network.connects(HEAD, process.machine):
            process.end()
        if no_restart:
            self._destroy(actor)

    async def record_of(self, handle: Handle) -> ActorRecord:
        """See `actor_record`."""
        await self.reach_head()
        actor = self.actors[handle._actor_id.hex()]
        is_pending = actor.process is None and not actor.restarts
        return ActorRecord({}, actor.node.id, actor.address, is_pending=is_pending)

    async def reach_head(self) -> None:
        """Wait for a round trip to the control service."""
        while not self.network.connects(current.get().machine, HEAD):  # noqa: ASYNC110
            await asyncio.sleep(5 * _POLL_S)
        await asyncio.sleep(2 * self.network.latency_s())

    def block(self, seconds: float) -> None:
        """Delay the response of the synchronous method that is running."""
        self._blocked_s = seconds

    def take_blocked_s(self) -> float:
        """Return and reset the delay that `block` has set."""
        blocked_s, self._blocked_s = self._blocked_s, 0.0
        return blocked_s

    def _schedule(self, actor: Actor) -> None:
        wanted = getattr(actor.options["scheduling_strategy"], "node_id", None)
        nodes = [node for node in self.nodes[1:] if node.is_alive]
        actor.node = next((n for n in nodes if n.id == wanted), None) or self._random.choice(nodes)
        outside(START_S, self._start, actor, actor.restarts)

    def _start(self, actor: Actor, restarts: int) -> None:
        if actor.is_dead or actor.restarts != restarts:
            return
        if not self.network.connects(HEAD, actor.node.machine):
            outside(START_S, self._start, actor, restarts)
            return
        process = self.start_process(actor.node.machine, actor)
        process.was_restarted = restarts > 0
        process.on_end.append(partial(self._report_exit, actor, process))
        process.run(lambda: self.keep(self._construct(actor, process)))

    async def _construct(self, actor: Actor, process: Process) -> None:
        actor.address = self.network.listen(process)
        instance = actor.cls.__new__(actor.cls)
        if inspect.isawaitable(constructed := instance.__init__(*actor.arguments)):
            await constructed
        actor.process = process
        actor.instance = instance
        self._publish(actor)

    def _report_exit(self, actor: Actor, process: Process) -> None:
        if self.network.connects(HEAD, process.machine):
            self._on_exit(actor, process)
        else:
            outside(1.0, self._report_exit, actor, process)

    def _on_exit(self, actor: Actor, process: Process | None) -> None:
        if actor.is_dead or actor.process is not process:
            return
        if process is not None and not actor.options["max_restarts"]:
            self._destroy(actor)
            return
        actor.process = actor.address = None
        actor.restarts += 1
        self._publish(actor)
        self._schedule(actor)

    def _destroy(self, actor: Actor) -> None:
        if not actor.is_dead:
            actor.is_dead = True
            del self.names[actor.name]
            self._publish(actor)

    def _publish(self, actor: Actor) -> None:
        for caller in actor.callers.values():
            caller.notify()
