"""Relays and citizens in one process, without Ray and with simulated time.

The routers and citizens are the real ones. Calls take as long as a test says, and waiting takes no
real time.
"""

import asyncio
import random
import selectors
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.citizen import clock
from paxos_ray.citizen.actor import CitizenActor
from paxos_ray.citizen.snapshots.chunks import SnapshotWriter
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Citizen, Government
from paxos_ray.machines.operations import encode_open
from paxos_ray.serving.applied_log import end_own_process
from paxos_ray.wire import messages
from paxos_ray.wire.codec import seal_into
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET

SWEEP_S = 1.0
CALL_S = 0.002


class _TimeSelector(selectors.SelectSelector):
    """A selector without I/O: instead of waiting, it advances the clock."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "nothing is due any more"
        self.now += timeout
        return []


class SimulatedLoop(asyncio.SelectorEventLoop):
    """An event loop with simulated time, which passes only when nothing else is left to do."""

    def __init__(self) -> None:
        self._time = _TimeSelector()
        super().__init__(self._time)

    def time(self) -> float:
        return self._time.now


class Reference:
    """A call's result, like Ray's `ObjectRef`. Calls await any references in their arguments."""

    def __init__(self, result: asyncio.Future[Any]) -> None:
        self._result = result

    def __await__(self) -> Generator[Any, None, Any]:
        return asyncio.shield(self._result).__await__()


class Actor:
    """A citizen that handles one call at a time."""

    def __init__(self, endpoints: CitizenActor) -> None:
        self.endpoints = endpoints
        self.citizen = endpoints.citizen
        self.lock = asyncio.Lock()


class Handle:
    """One relay's handle to an actor. A request and its response each take `way_s()` seconds."""

    def __init__(self, id: str, actor: Actor, way_s: Callable[[], float]) -> None:
        self._actor_id = SimpleNamespace(hex=lambda: id)
        self._actor = actor
        self._way_s = way_s

    def __getattr__(self, name: str) -> Any:
        def method(returns: int) -> Any:
            def options(num_returns: int) -> Any:
                return method(num_returns)

            def remote(*arguments: Any) -> Any:
                call = asyncio.ensure_future(self._call(name, arguments))
                if returns == 1:
                    return Reference(call)
                parts = [self._part(call, number) for number in range(returns)]
                return [Reference(asyncio.ensure_future(part)) for part in parts]

            return SimpleNamespace(remote=remote, options=options)

        return method(1)

    async def _part(self, call: asyncio.Future[Any], number: int) -> Any:
        return (await call)[number]

    async def _call(self, name: str, arguments: tuple[Any, ...]) -> Any:
        values = [await each if isinstance(each, Reference) else each for each in arguments]
        await asyncio.sleep(self._way_s())
        if name in ("probe", "excuse"):  # these run in a separate thread
            result = getattr(self._actor.endpoints, name)(*values)
        else:
            async with self._actor.lock:
                result = getattr(self._actor.endpoints, name)(*values)
        await asyncio.sleep(self._way_s())
        return result


class Snapshots:
    """A citizen's snapshots, which are ready immediately."""

    def __init__(self) -> None:
        self._made: dict[int, list[bytes]] = {}

    def share(self, instead: object) -> None:
        pass

    def freeze(self, copy: object, *_: object) -> int:
        writer = SnapshotWriter(NO_SECRET, pause_share=0.0, uses_store=False)
        seal_into(writer, copy)
        writer.finish()
        self._made[number := len(self._made) + 1] = writer.followed_by(())
        return number

    def fetch(self, number: int) -> list[bytes]:
        return self._made[number].copy()

    def expire(self) -> None:
        pass


class FakeCluster:
    """An island of three citizens, led by `a`, and the relays that a test adds."""

    def __init__(self, **settings: Any) -> None:
        self.settings = Settings(**settings)
        self.actors: dict[str, Actor] = {}
        self._routers: list[Router] = []
        self._tasks: list[asyncio.Task[None]] = []

    async def open(self) -> None:
        """Create the island."""
        self._add("a")
        router = await self.enter()
        for id in ("b", "c"):
            await self.arrive(router, id)
        await until(router, lambda government: len(government.parliament) == 3)
        legislators = [actor.citizen.state.legislator for actor in self.actors.values()]
        await until(router, lambda known: all(each.government == known for each in legislators))
        self.leave(router)

    async def enter(self, way_s: Callable[[], float] = lambda: CALL_S) -> Router:
        """Add a relay that knows all citizens."""
        router = Router("island", self.settings)
        for id in self.actors:
            self.introduce(router, id, way_s)
        self._routers.append(router)
        self._tasks.append(asyncio.ensure_future(self._sweep(router)))
        router.schedule(router.members["a"], 0.0)
        await until(router, lambda government: True)
        return router

    async def arrive(self, router: Router, id: str) -> None:
        """Add a citizen, launched by that relay. No other relay knows it."""
        self._add(id)
        self.introduce(router, id)
        await router.ask(messages.EMBARK, Citizen(id=id, cookie=f"{id}'s"))
        await until(router, lambda government: id in government.acclimated)

    def introduce(
        self, router: Router, id: str, way_s: Callable[[], float] = lambda: CALL_S
    ) -> None:
        router.members[id] = Member(id, Handle(id, self.actors[id], way_s))

    def leave(self, router: Router) -> None:
        """Stop that relay."""
        self._tasks.pop(self._routers.index(router)).cancel()
        self._routers.remove(router)
        router.close()

    def close(self) -> None:
        for router in list(self._routers):
            self.leave(router)

    def _add(self, id: str) -> None:
        founder = id == "a"
        identity = Identity(id, "republic", "republic" if founder else f"{id}'s", founder)
        actor = self.actors[id] = Actor(CitizenActor(identity, self.settings, TargetSize(1, 3)))
        actor.citizen.snapshots.sender = Snapshots()  # type: ignore[assignment]
        actor.citizen.snapshots.installer.start = lambda work: work()

    async def _sweep(self, router: Router) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            router.sweep()


async def until(router: Router, predicate: Callable[[Government], bool]) -> None:
    """Wait until the relay knows a government that satisfies `predicate`."""
    seen = router.changed.count
    while router.government is None or not predicate(router.government):
        seen = await router.changed.wait(seen, SWEEP_S)


async def write(router: Router) -> float:
    """Write an entry through the relay and return the latency in seconds."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    await router.ask(messages.WRITE, encode_open(60_000))
    return loop.time() - began


async def longest_write(router: Router, for_s: float) -> float:
    """Write entries sequentially for `for_s` seconds. Return the highest latency in seconds."""
    loop = asyncio.get_running_loop()
    until, longest = loop.time() + for_s, 0.0
    while loop.time() < until:
        longest = max(longest, await write(router))
    return longest


@contextmanager
def simulated_loop(monkeypatch: pytest.MonkeyPatch) -> Iterator[SimulatedLoop]:
    """Yield the event loop to run everything in, with Ray stubbed out and randomness seeded."""
    loop = SimulatedLoop()
    surroundings = Surroundings("node", "127.0.0.1", None, False, False, end_own_process)
    monkeypatch.setattr("paxos_ray.citizen.endpoints.ray_surroundings", lambda _: surroundings)
    store = SimpleNamespace(get=lambda held, timeout: held)
    monkeypatch.setattr("paxos_ray.citizen.snapshots.chunks.on_ray", store)
    monkeypatch.setattr("ray.is_initialized", lambda: True)  # all callees are in this process
    monkeypatch.setattr(clock, "_ms", lambda: int(loop.time() * 1000))
    monkeypatch.setattr(clock.TimeoutClock, "start", lambda _: None)  # no work here takes long
    monkeypatch.setattr("os.urandom", random.Random(1).randbytes)
    try:
        yield loop
        for task in asyncio.all_tasks(loop):
            task.cancel()
        loop.run_until_complete(asyncio.sleep(0.0))
    finally:
        loop.close()
