"""Which way the calls of clients to a citizen take: a line of their own, or Ray."""

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.lines.server import LineServer, Respond
from paxos_ray.transport import citizens
from paxos_ray.transport.citizens import CitizenPeers
from paxos_ray.transport.line_rpc import ECHO, line_methods
from paxos_ray.transport.rpc import pack_answer
from paxos_ray.wire.reports import LineAddress
from paxos_ray.wire.signing import NO_SECRET
from tests.coordinator.fake_citizens import INTRODUCTION
from tests.support.soon import until_async

SOON_S = 30.0


class Scene:
    """A citizen. Its method `look` returns the way that the call has taken."""

    def __init__(self, *lacks: str) -> None:
        self.introduced = self.echoes = 0
        self.held: list[Respond] | None = None  # if it is a list, calls by lines are not answered
        methods = line_methods(NO_SECRET, {"look": lambda _: "a line"}) | {ECHO: self._echo}
        methods = {name: self._held(each) for name, each in methods.items() if name not in lacks}
        self.server = LineServer(methods)
        self.address: LineAddress | None = None
        self.citizens = CitizenPeers()
        self.actor = SimpleNamespace(
            _actor_id=b"first",
            look=SimpleNamespace(remote=lambda _: self._answer("look", "Ray")),
            introduce=SimpleNamespace(remote=lambda _: self._introduce()),
        )
        self.citizen = self.citizens.get("a", self.actor, NO_SECRET)

    def _echo(self, argument: bytes, answer: Respond) -> None:
        self.echoes += 1
        answer(argument, None)

    def _held(self, method: Callable[[bytes, Respond], None]) -> Callable[[bytes, Respond], None]:
        def call(argument: bytes, answer: Respond) -> None:
            if self.held is None:
                method(argument, answer)
            else:
                self.held.append(answer)

        return call

    async def _answer(self, method: str, result: object) -> bytes:
        return pack_answer(NO_SECRET, method, result)

    def _introduce(self) -> Coroutine[Any, Any, bytes]:
        self.introduced += 1
        return self._answer("introduce", INTRODUCTION._replace(line=self.address))

    def ask(self) -> asyncio.Future[str]:
        future = asyncio.get_running_loop().create_future()
        self.citizen.ask("look", (b"",), lambda result, error: future.set_result(error or result))
        return future

    async def asks_until(self, way: str) -> None:
        while await self.ask() != way:
            pass


def play(scenario: Callable[[Scene], Coroutine[Any, Any, None]], scene: Scene) -> None:
    async def whole() -> None:
        scene.address = await scene.server.listen("127.0.0.1")
        async with asyncio.timeout(SOON_S):
            await scenario(scene)
        scene.server.close()

    asyncio.run(whole())


@pytest.fixture(autouse=True)
def _ray(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ray.is_initialized", lambda: True)


def test_the_first_call_goes_by_ray_and_later_ones_by_one_line() -> None:
    async def scenario(scene: Scene) -> None:
        assert await scene.ask() == "Ray"
        await scene.asks_until("a line")
        assert set(await asyncio.gather(*(scene.ask() for _ in range(20)))) == {"a line"}
        assert (len(scene.server.lines), scene.introduced) == (1, 1)

    play(scenario, Scene())


def test_a_citizen_that_has_no_lines_is_called_by_ray(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(citizens, "RECONNECT_DELAY_S", 0.0)

    async def scenario(scene: Scene) -> None:
        scene.address = None
        await scene.ask()
        assert scene.citizen._line_task is not None
        await scene.citizen._line_task
        assert await scene.ask() == "Ray"
        assert (scene.citizen.line, scene.introduced) == (None, 1)

    play(scenario, Scene())


def test_a_method_that_a_citizen_does_not_serve_by_lines_is_called_by_ray() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.ask()
        await until_async(lambda: scene.citizen.line is not None)
        assert await scene.ask() == "Ray"

    play(scenario, Scene("look"))


def test_calls_of_a_line_that_is_cut_are_made_again_by_ray() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.asks_until("a line")
        scene.held = []
        waiting = [scene.ask() for _ in range(3)]
        await until_async(lambda: len(scene.held) >= 3)
        for line in list(scene.server.lines):
            line.close()
        assert await asyncio.gather(*waiting) == ["Ray"] * 3
        scene.held = None
        await scene.asks_until("a line")

    play(scenario, Scene())


def test_calls_of_a_silent_line_are_made_again_by_ray(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(citizens, "ECHO_AFTER_S", 0.05)

    async def scenario(scene: Scene) -> None:
        await scene.asks_until("a line")
        scene.held = []
        assert await scene.ask() == "Ray"

    play(scenario, Scene())


def test_a_call_may_take_long_while_echoes_come(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(citizens, "ECHO_AFTER_S", 0.01)

    async def scenario(scene: Scene) -> None:
        await scene.asks_until("a line")
        kept: list[Respond] = []
        scene.server.methods[b"look"] = lambda _, answer: kept.append(answer)
        waiting, echoes = scene.ask(), scene.echoes
        await until_async(lambda: scene.echoes >= echoes + 5)
        kept[0](pack_answer(NO_SECRET, "look", "at last"), None)
        assert await waiting == "at last"

    play(scenario, Scene())


def test_a_process_that_was_held_up_itself_keeps_its_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(citizens, "ECHO_AFTER_S", 0.02)

    async def scenario(scene: Scene) -> None:
        await scene.asks_until("a line")
        line = scene.citizen.line
        assert line is not None
        for _ in range(5):
            asked = asyncio.ensure_future(citizens._echoes(line))
            await asyncio.sleep(0)
            time.sleep(0.05)  # noqa: ASYNC251 - this holds up the event loop
            assert await asked

    play(scenario, Scene())


def test_a_line_that_is_not_used_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(citizens, "IDLE_TIMEOUT_S", 0.05)

    async def scenario(scene: Scene) -> None:
        await scene.asks_until("a line")
        await until_async(lambda: not scene.server.lines)
        await scene.asks_until("a line")

    play(scenario, Scene())


def test_lines_are_closed_and_citizens_forgotten() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.asks_until("a line")
        assert scene.citizens.get("a", scene.actor, NO_SECRET) is scene.citizen
        scene.citizens.close()
        await until_async(lambda: not scene.server.lines)
        assert await scene.ask() == "Ray"
        del scene.citizen
        gc.collect()
        assert not scene.citizens._known

    play(scenario, Scene())


def test_a_citizen_with_another_actor_is_called_there() -> None:
    scene, other = Scene(), SimpleNamespace(_actor_id=b"second")
    assert scene.citizens.get("a", other, NO_SECRET).actor is other
    assert scene.citizen.actor is scene.actor
