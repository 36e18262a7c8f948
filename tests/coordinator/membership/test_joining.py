"""How failures and delays of new citizens are handled, without Ray."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from ray.exceptions import RayError

from paxos_ray.coordinator.membership import joining as joining_module
from paxos_ray.coordinator.membership.joining import Joining
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.transport.rpc import pack_answer
from paxos_ray.wire.reports import Identity, InstallProgress, Introduction, Node
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET
from tests.coordinator.fake_citizens import AWAY, INTRODUCTION, FakeKill, Silent
from tests.core.harness import government
from tests.support.soon import until_async


@pytest.fixture(autouse=True)
def ray(monkeypatch: pytest.MonkeyPatch) -> None:
    """The actors are fakes, so they do not need Ray."""
    monkeypatch.setattr("ray.is_initialized", lambda: True)


def joining_of(router: Router) -> Joining:
    """Return a `Joining` for an island on one node."""
    nodes: Any = SimpleNamespace(here="here", eligible=["here"], for_citizen=lambda *_: None)
    nodes.all = []
    return Joining(router, lambda: TargetSize(1, 3), nodes)


def test_a_founder_that_cannot_be_launched_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        joining = joining_of(router)
        looked_for: list[str] = []
        router.discovery.look_for = looked_for.append  # type: ignore[method-assign]

        def launch(*_: object) -> None:
            raise AWAY

        monkeypatch.setattr(joining_module, "launch", launch)
        joining.found()
        await until_async(lambda: not joining.pending)
        assert "founder could not be launched: " in joining.errors[0]
        assert looked_for == ["founder"], "Ray may have taken it"
        router.close()

    asyncio.run(run())


def test_founding_an_island_twice_launches_one_founder(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        joining = joining_of(router)
        launched: list[str] = []

        def launch(_: object, identity: Any, *__: object) -> Member:
            launched.append(identity.id)
            handle = Silent()
            handle.introduce = SimpleNamespace(remote=introduce)  # type: ignore[attr-defined]
            return Member(identity.id, handle)

        async def introduce(*_: object) -> bytes:
            return pack_answer(NO_SECRET, "introduce", INTRODUCTION)

        monkeypatch.setattr(joining_module, "launch", launch)
        scheduled: list[str] = []
        router.schedule = lambda member, *_: scheduled.append(member.id)  # type: ignore
        joining.found()
        joining.found()
        await until_async(lambda: not joining.pending)
        assert launched == list(router.members) == ["founder"]
        assert scheduled == ["founder"], "a turn"
        router.close()

    asyncio.run(run())


def test_early_citizens_are_taken_over_instead_of_launched(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        joining = joining_of(router)
        asked: list[str] = []

        def starting(id: str) -> Member:
            async def introduce(*_: object) -> None:
                asked.append(id)
                await asyncio.Event().wait()

            handle = Silent()
            handle.introduce = SimpleNamespace(remote=introduce)  # type: ignore[attr-defined]
            return Member(id, handle)

        monkeypatch.delattr(joining_module, "launch")
        joining.found([starting("b"), starting("founder")])
        assert (joining.founding, joining.starting) == (True, 2)
        await until_async(lambda: sorted(asked) == ["b", "founder"])
        router.close()

    asyncio.run(run())


def test_a_citizen_that_cannot_be_started_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    ray = FakeKill(monkeypatch)

    async def run() -> None:
        router = Router("island", Settings())
        joining = joining_of(router)
        handle = Silent()
        handle.introduce = SimpleNamespace(remote=introduce)  # type: ignore[attr-defined]
        assert await joining._await_launch(Member("b", handle)) is None
        assert joining.errors[0].startswith("b could not be started: RayError; ")
        assert ray.tried == 1
        router.close()

    async def introduce(*_: object) -> None:
        raise RayError

    asyncio.run(run())


def test_a_new_citizen_that_dies_is_no_longer_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining_module, "_CHECK_INTERVAL_S", 1e6)

    async def run() -> None:
        router = Router("island", Settings())
        joining = joining_of(router)
        handle = Silent()
        handle.introduce = SimpleNamespace(remote=introduce)  # type: ignore[attr-defined]
        member = Member("b", handle)
        asked = asyncio.Event()

        async def ask(*_: object) -> None:
            asked.set()
            await asyncio.Event().wait()

        router.ask = ask  # type: ignore[method-assign]
        joining.welcome(member)
        async with asyncio.timeout(60):
            await asked.wait()
            assert joining.pending == {"b": "waits to be added to the government"}
            router.failure_handler.on_death(member)
            await until_async(lambda: not joining.pending)
        router.close()

    async def introduce(*_: object) -> bytes:
        identity = Identity("b", "rome", "b's cookie", founder=False)
        introduction = Introduction(
            identity, 1, "here", 0, False, Settings(), TargetSize(1, 3), highest_level=1
        )
        return pack_answer(NO_SECRET, "introduce", introduction)

    asyncio.run(run())


def test_a_new_citizen_is_waited_for_while_it_may_still_install_the_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It reports its progress. A citizen that cannot install the snapshot is replaced, and the
    reason is shown to users."""
    monkeypatch.setattr(joining_module, "_CHECK_INTERVAL_S", 0.0)
    ray = FakeKill(monkeypatch)
    progresses = [
        InstallProgress("", 0, ""),
        InstallProgress("installs the state: 40%", 1, "OSError", 9),
        InstallProgress("", 5, "OSError"),
    ]
    seen: list[str] = []
    copied: list[int] = []

    async def loading(*_: object) -> bytes:
        seen.append(joining.pending["b"])
        copied.append(joining.copied_bytes)
        progress = progresses.pop(0) if len(progresses) > 1 else progresses[0]
        return pack_answer(NO_SECRET, "loading", progress)

    async def run() -> None:
        nonlocal joining
        router = Router("island", Settings())
        joining = joining_of(router)
        router.government = government("a", constituents="b", acclimated="a")
        handle = Silent()
        handle.loading = SimpleNamespace(remote=loading)  # type: ignore[attr-defined]
        identity = Identity("b", "rome", "b's cookie", founder=False)
        introduction = Introduction(
            identity, 1, "here", 2, True, Settings(), TargetSize(1, 2), in_pieces=True
        )
        router.members["b"] = member = Member("b", handle, introduction=introduction)
        member.snapshot_bytes = 7_000_000
        joining.watch_install(member)
        await until_async(lambda: not joining.pending)
        waits = "waits for a snapshot of the state: 7 MB"
        assert seen == ["installs the state", waits, "installs the state: 40%"]
        assert (*copied, joining.copied_bytes) == (0, 7_000_000, 9, 0)
        assert joining.errors == ["b could not install the state: OSError"]
        assert ray.tried == 1
        assert "b" not in router.members
        router.close()

    joining: Any = None
    asyncio.run(run())


def test_a_slow_launch_blames_no_resource_while_a_node_has_room(monkeypatch) -> None:
    monkeypatch.setattr(joining_module, "SLOW_LAUNCH_S", 0.01)

    async def run() -> None:
        router = Router("island", Settings())
        joining, cpus = joining_of(router), {"CPU": 4.0}
        joining._nodes.all = [Node("here", "10.0.0.1", "", 4.0, resources=cpus, free=cpus)]
        handle = Silent()
        handle.introduce = SimpleNamespace(remote=lambda *_: asyncio.Event().wait())
        router.stop = AsyncMock()
        assert await joining._await_launch(Member("b", handle)) is None
        assert joining.errors == ["b has not started after 0.03 s"]
        router.close()

    asyncio.run(run())


def test_a_slow_launch_is_reported_and_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining_module, "SLOW_LAUNCH_S", 0.01)
    monkeypatch.setattr(joining_module, "MAX_LAUNCH_WAITS", 10**6)

    async def run() -> None:
        router = Router("island", Settings())
        joining = joining_of(router)

        async def introduce(*_: object) -> bytes:
            await until_async(lambda: joining.errors)
            shown.extend(joining.errors)
            return pack_answer(NO_SECRET, "introduce", INTRODUCTION)

        shown: list[str] = []
        handle = Silent()
        handle.introduce = SimpleNamespace(remote=introduce)  # type: ignore[attr-defined]
        introduction: object = await joining._await_launch(Member("b", handle))
        assert introduction == INTRODUCTION
        assert shown[0].startswith("b has not started after 0.01 s; ")
        assert joining.errors == []
        router.close()

    asyncio.run(run())
