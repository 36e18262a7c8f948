"""When a relay opens a line to a citizen, and what it does when the line is closed."""

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.coordinator.relaying import lines, router
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.lines.server import LineServer
from paxos_ray.retry import spawn
from paxos_ray.wire.reports import Introduction
from tests.coordinator.fake_citizens import INTRODUCTION, Silent
from tests.support.soon import until_async

SOON_S = 30.0


class Scene:
    """A citizen that accepts lines, and the notices of the relay about it."""

    def __init__(self) -> None:
        self.citizen = LineServer({"turn": lambda argument, answer: answer(argument, None)})
        self.member = Member("b", Silent())
        self.suspected: list[str] = []
        self.tasks: list[asyncio.Task[Any]] = []
        self._router: Any = SimpleNamespace(
            failure_handler=SimpleNamespace(suspect=self._suspect),
        )

    def introduce(self, member: Member, introduction: Introduction) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(router, "spawn", lambda work: self.tasks.append(spawn(work)))
            Router.on_introduced(self._router, member, introduction)

    def _suspect(self, member: Member, probe: asyncio.Future[Any], how: str) -> None:
        self.suspected.append(member.id)
        probe.cancel()

    async def begin(self) -> None:
        address = await self.citizen.listen("127.0.0.1")
        self.introduce(self.member, INTRODUCTION._replace(line=address))
        await until_async(lambda: self.member.citizen.line is not None)


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lines, "RECONNECT_DELAY_S", 0.01)


def run(scenario: Callable[[Scene], Coroutine[Any, Any, None]]) -> None:
    async def whole() -> None:
        scene = Scene()
        await scene.begin()
        await scenario(scene)
        scene.member.stopped = True
        scene.citizen.close()
        async with asyncio.timeout(SOON_S):
            await asyncio.gather(*scene.tasks)

    asyncio.run(whole())


def test_there_is_one_line_however_often_a_citizen_introduces_itself() -> None:
    async def scenario(scene: Scene) -> None:
        line = scene.member.citizen.line
        assert scene.member.introduction is not None
        scene.introduce(scene.member, scene.member.introduction)
        assert scene.member.citizen.line is line
        assert len(scene.tasks) == 1

    run(scenario)


def test_a_line_that_was_cut_is_opened_again_and_nobody_is_suspected() -> None:
    async def scenario(scene: Scene) -> None:
        line = scene.member.citizen.line
        for each in list(scene.citizen.lines):
            each.close()
        await until_async(lambda: scene.member.citizen.line not in (line, None))
        assert scene.suspected == []

    run(scenario)


def test_a_citizen_whose_port_rejects_another_line_is_suspected() -> None:
    async def scenario(scene: Scene) -> None:
        scene.citizen.close()
        await until_async(lambda: bool(scene.suspected))
        assert scene.member.citizen.line is None, "its calls go by Ray"
        assert scene.suspected == ["b"]

    run(scenario)


def test_a_citizen_of_a_release_without_lines_is_called_by_ray() -> None:
    async def scenario(scene: Scene) -> None:
        other = Member("c", Silent())
        scene.introduce(other, INTRODUCTION)
        assert other.introduction == INTRODUCTION
        assert len(scene.tasks) == 1

    run(scenario)
