"""Which path a call to a host takes while the link to it is broken, and when the caller warns."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from ray.exceptions import ActorUnavailableError

from paxos_ray.client.interfaces import ProcessLost
from paxos_ray.hosting.host_actor import HostIntroduction
from paxos_ray.lines.line import connect
from paxos_ray.lines.server import LineServer
from paxos_ray.transport import citizens, detours, hosts
from paxos_ray.transport.citizens import CitizenPeer, HostPeer
from paxos_ray.transport.detours import Helpers
from paxos_ray.transport.hosts import RayHosts, RelayedHosts
from paxos_ray.transport.line_rpc import ASK_HOST, line_methods
from paxos_ray.transport.peer import Peer, try_connect
from paxos_ray.transport.rpc import pack_answer
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import SOON_S, until_async

ADDRESS = "10.0.0.2", 7


class RayPath:
    """One process's handle to the host. Its methods return `name`, but only while `is_open`."""

    def __init__(self, name: str, introduction: HostIntroduction) -> None:
        self.is_open = asyncio.Event()
        self.is_open.set()
        self.fails_fast = False
        self.calls: list[str] = []
        self._results = {"ping": name, "hurry": name, "exchange": name, "introduce": introduction}
        for method in self._results:
            setattr(self, method, SimpleNamespace(remote=partial(self._call, method)))

    async def _call(self, method: str, _: bytes) -> Any:
        self.calls.append(method)
        if self.fails_fast:
            await asyncio.sleep(0.001)
            raise ActorUnavailableError("no connection", None)
        await self.is_open.wait()
        return pack_answer(NO_SECRET, method, self._results[method])


class Scene:
    """A caller, a host, two relays and a citizen. Only `ping` is served over the host's line."""

    def __init__(self) -> None:
        self.is_linked = True
        self.probes = self.witnessed = 0
        self.verdict: bool | Exception = True  # the citizen's
        self.paths: dict[str, RayPath] = {}
        self.relays: dict[str, Peer] = {}
        self.servers: list[LineServer] = []
        self.coordinator = SimpleNamespace(
            credentials=NO_SECRET, alive=SimpleNamespace(remote=AsyncMock(return_value=1))
        )

    async def open(self, monkeypatch: pytest.MonkeyPatch, has_lines: bool, forwards: bool) -> None:
        self.host = LineServer(line_methods(NO_SECRET, {"ping": lambda: "the line"}))
        self.servers.append(self.host)
        line = await self.host.listen("127.0.0.1") if has_lines else None
        introduction = HostIntroduction(line, ADDRESS, "republic", None)
        names = "Ray", "first", "second", "citizen"
        self.paths = {name: RayPath(name, introduction) for name in names}
        self.paths["citizen"].is_open.clear()
        for name in ("first", "second") if has_lines else ():
            self.relays[name] = Peer(SimpleNamespace(), NO_SECRET)
            self.relays[name].line = await connect(await self._listen(name, forwards), SOON_S)
        monkeypatch.setattr(hosts, "named", lambda *_: self.paths["Ray"])
        monkeypatch.setattr(citizens, "try_connect", self._connect)
        monkeypatch.setattr(detours, "process_answers", self._probe)
        line = await self._listen("citizen", forwards) if has_lines else None
        actor = RayPath("", introduction._replace(line=line))
        self.citizen = CitizenPeer(actor, NO_SECRET)
        self.citizen.request = self._witness
        helpers = Helpers(
            lambda: self.coordinator, lambda: list(self.relays.values()), lambda: [self.citizen]
        )
        self.hosts = RayHosts("shop", helpers, AsyncMock(), None)

    async def _listen(self, name: str, forwards: bool) -> Any:
        def new_peer(*_: object) -> HostPeer:
            peer = HostPeer(self.paths[name], NO_SECRET)
            peer.find_line = AsyncMock(return_value=None)  # so that results name the relay
            return peer

        table = {ASK_HOST: RelayedHosts("shop", new_peer).forward} if forwards else {}
        self.servers.append(server := LineServer(line_methods(NO_SECRET, table)))
        return await server.listen("127.0.0.1")

    async def _connect(self, address: Any) -> Any:
        is_blocked = address[2] == self.host.key and not self.is_linked
        return None if is_blocked else await try_connect(address)

    async def _probe(self, *_: object) -> bool:
        self.probes += 1
        return self.is_linked

    async def _witness(self, _: object) -> bool:
        self.witnessed += 1
        if isinstance(self.verdict, Exception):
            raise self.verdict
        return self.verdict

    async def block(self, *others: str) -> None:
        """Break the link from the caller to the host, and from these relays."""
        self.is_linked = False
        for name in ("Ray", *others):
            self.paths[name].is_open.clear()
        for line in list(self.host.lines):
            line.close()
        await until_async(lambda: all(each.line is None for each in self.hosts._peers.values()))

    def ask(self, method: str = "ping") -> asyncio.Future[Any]:
        future = asyncio.get_running_loop().create_future()
        self.hosts.ask("h-1", method, (), lambda result, error: future.set_result(error or result))
        return future

    async def asks_until(self, way: str, method: str = "ping") -> None:
        while await self.ask(method) != way:
            pass

    async def retries_until(self, condition: Callable[[], object]) -> None:
        """Keep calling without waiting for results, like a caller whose routes name the host."""
        while not condition():
            self.ask()
            await asyncio.sleep(0.01)


@pytest.fixture
def warnings(caplog: pytest.LogCaptureFixture) -> Callable[[], list[str]]:
    return lambda: [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    monkeypatch.setattr("ray.is_initialized", lambda: True)
    monkeypatch.setattr(detours, "own_ip_toward", lambda _: "10.0.0.1")
    record = SimpleNamespace(address=ADDRESS)
    monkeypatch.setattr(detours, "actor_record", AsyncMock(return_value=record))
    for name in ("SILENCE_S", "CHECK_INTERVAL_S", "ASK_CITIZENS_AFTER_S", "HEAD_START_S"):
        monkeypatch.setattr(detours, name, 0.02)
    monkeypatch.setattr(detours, "PROCESS_TIMEOUT_S", 0.1)
    monkeypatch.setattr(detours, "_CITIZEN_TIMEOUT_S", 0.2)
    monkeypatch.setattr(citizens, "RECONNECT_DELAY_S", 10 * SOON_S)

    def play(
        scenario: Callable[[Scene], Coroutine[Any, Any, None]],
        has_lines: bool = True,
        forwards: bool = True,
    ) -> None:
        async def whole() -> None:
            scene = Scene()
            await scene.open(monkeypatch, has_lines, forwards)
            async with asyncio.timeout(SOON_S):
                await scenario(scene)
            scene.hosts.close()
            scene.citizen.close()
            for server in scene.servers:
                server.close()

        asyncio.run(whole())

    return play


@pytest.mark.parametrize("was_used", [True, False])
def test_calls_take_a_relay_and_one_warning_names_both_nodes(play, warnings, was_used):
    async def scenario(scene):
        if was_used:
            await scene.asks_until("the line")
        await scene.block()
        assert await asyncio.gather(scene.ask(), scene.ask("hurry")) == ["first"] * 2
        await scene.retries_until(lambda: scene.probes > 5)
        (warning,) = warnings()
        assert "node at 10.0.0.1 cannot reach host h-1 on the node at 10.0.0.2" in warning
        assert "through a relay" in warning

    play(scenario)


def test_calls_that_ray_rejects_immediately_take_a_relay_too(play):
    async def scenario(scene):
        await scene.block()
        scene.paths["Ray"].fails_fast = True
        await scene.asks_until("first")
        scene.paths["Ray"].fails_fast = False
        scene.paths["Ray"].is_open.set()
        await scene.asks_until("Ray", "hurry")

    play(scenario)


@pytest.mark.parametrize("was_used", [True, False])
def test_calls_return_to_the_line_before_ray_has_recovered(play, was_used):
    async def scenario(scene):
        if was_used:
            await scene.asks_until("the line")
        await scene.block()
        assert await scene.ask() == "first"
        scene.is_linked = True
        await scene.asks_until("the line")
        assert await scene.ask("hurry") == "first"
        scene.paths["Ray"].is_open.set()
        await scene.asks_until("Ray", "hurry")

    play(scenario)


def test_a_call_that_took_both_paths_is_answered_once(play):
    async def scenario(scene):
        results = []
        await scene.block()
        scene.hosts.ask("h-1", "hurry", (), lambda result, _: results.append(result))
        await until_async(lambda: results)
        scene.paths["Ray"].is_open.set()
        await scene.asks_until("Ray", "hurry")
        assert results == ["first"]

    play(scenario)


def test_another_relay_takes_over_from_one_that_loses_the_host(play):
    async def scenario(scene):
        await scene.block("first")
        await scene.asks_until("second")
        scene.paths["first"].is_open.set()
        scene.paths["second"].is_open.clear()
        assert await scene.ask() == "first"
        scene.paths["second"].is_open.set()
        scene.relays["first"].line.close()
        assert isinstance(await scene.ask(), ProcessLost)
        await scene.asks_until("second")

    play(scenario)


def test_a_citizen_forwards_calls_until_a_relay_can(play, warnings):
    async def scenario(scene):
        scene.verdict = False  # a slow machine must not cause the other warning
        scene.paths["citizen"].is_open.set()
        await scene.block(*scene.relays)
        await scene.retries_until(warnings)
        assert await scene.ask() == "citizen"
        (warning,) = warnings()
        assert "through a relay" in warning
        scene.paths["second"].is_open.set()
        await scene.asks_until("second")

    play(scenario)


def test_a_citizen_forwards_calls_again_after_losing_its_line(play):
    async def scenario(scene):
        scene.paths["citizen"].is_open.set()
        await scene.block(*scene.relays)
        await scene.retries_until(lambda: scene.paths["citizen"].calls.count("ping"))
        scene.citizen.line.close()
        assert isinstance(await scene.ask(), ProcessLost)
        assert await scene.ask("hurry") == "citizen"

    play(scenario)


def test_calls_made_while_the_only_useful_relay_restarts_take_it_afterward(play):
    async def scenario(scene):
        await scene.block("second")
        await scene.asks_until("first")
        relay = scene.relays["first"]
        line, relay.line = relay.line, None
        waiting = scene.ask()
        relay.line = line
        assert await waiting == "first"

    play(scenario)


@pytest.mark.parametrize(
    "options", [{}, {"has_lines": False}, {"forwards": False}], ids=["cut", "no lines", "old"]
)
def test_without_a_detour_there_is_still_a_warning(play, warnings, options):
    async def scenario(scene):
        await scene.block(*(() if options else scene.relays))
        await scene.retries_until(warnings)
        (warning,) = warnings()
        assert "10.0.0.1" in warning and "10.0.0.2" in warning and "No relay" in warning

    play(scenario, **options)


def test_without_a_detour_waiting_calls_move_to_a_new_line(play):
    async def scenario(scene):
        await scene.asks_until("the line")
        await scene.block()
        waiting = scene.ask()
        await until_async(lambda: scene.probes > 1)
        scene.is_linked = True
        assert await waiting == "the line"

    play(scenario, forwards=False)


def test_a_lost_host_causes_no_warning(play, warnings):
    async def scenario(scene):
        scene.verdict = False
        await scene.block(*scene.relays)
        scene.ask()
        await until_async(lambda: scene.probes > 3)
        assert not scene.witnessed, "the caller has moved on"
        await scene.retries_until(lambda: scene.witnessed > 2)
        assert not warnings()

    play(scenario)


def test_a_busy_host_causes_neither_a_warning_nor_a_detour(play, warnings):
    async def scenario(scene):
        scene.paths["Ray"].is_open.clear()
        waiting = scene.ask("hurry")
        await until_async(lambda: scene.probes > 3)
        scene.paths["Ray"].is_open.set()
        assert await waiting == "Ray"
        assert not warnings() and not scene.paths["first"].calls

    play(scenario)


def test_a_host_that_was_frozen_causes_no_warning(play, warnings):
    async def scenario(scene):
        await scene.block(*scene.relays)
        waiting = scene.ask("hurry")
        await until_async(lambda: "introduce" in scene.paths["second"].calls)
        scene.paths["first"].is_open.set()  # the relay happens to hear from it first
        scene.is_linked = True
        await waiting
        probes = scene.probes
        await scene.retries_until(lambda: scene.probes > probes + 1 or scene.host.lines)
        assert not warnings()

    play(scenario)


def test_calls_on_a_working_line_are_not_watched(play):
    async def scenario(scene):
        await scene.asks_until("the line")
        (peer,) = scene.hosts._peers.values()
        await until_async(lambda: peer._watching is None)
        assert await scene.ask() == "the line"
        assert peer._watching is None

    play(scenario)
