"""How relays handle failures of their essential tasks, without Ray."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray.coordinator import coordinator as coordinator_module
from paxos_ray.coordinator import deputies as deputies_module
from paxos_ray.coordinator import deputy as deputy_module
from paxos_ray.coordinator import relay as relay_module
from paxos_ray.coordinator.coordinator import Coordinator
from paxos_ray.coordinator.deputy import Deputy
from paxos_ray.coordinator.membership import membership as membership_module
from paxos_ray.coordinator.relay import Relay
from paxos_ray.wire.settings import DEPUTY, Autoscale, Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET

LIMIT_S = 60.0


@pytest.fixture(autouse=True)
def nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """There are no nodes, no restarts, and no pauses between sweeps."""
    context = SimpleNamespace(
        was_current_actor_reconstructed=False, current_actor=None, get_node_id=lambda: ""
    )
    monkeypatch.setattr("ray.get_runtime_context", lambda: context)
    monkeypatch.setattr(membership_module.Nodes, "run", forever)
    monkeypatch.setattr(membership_module.Nodes, "refresh", AsyncMock())
    for module in (coordinator_module, deputy_module, deputies_module):
        monkeypatch.setattr(module, "SWEEP_INTERVAL_S", 0.0)


async def forever(*_: object) -> None:
    await asyncio.Event().wait()


async def coordinator() -> Coordinator:
    """Return a coordinator that has just started."""
    started = Coordinator.__new__(Coordinator)
    await started.__init__("island", "rome", Settings(), TargetSize(1, 3), NO_SECRET)  # type: ignore[misc]
    return started


async def close(router: Any) -> None:
    router.close()
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    await asyncio.sleep(0)


def fails_first(times: int) -> Any:
    """Return a function that fails `times` times, and an event that is set when it succeeds."""
    done = asyncio.Event()

    def call(*_: object) -> str:
        nonlocal times
        times -= 1
        if times >= 0:
            raise ValueError("not now")
        done.set()
        return "done"

    return call, done


def test_appointing_a_deputy_is_retried_until_it_succeeds(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        appoint, _ = fails_first(3)
        monkeypatch.setattr(deputy_module, "appoint", appoint)
        monkeypatch.setattr(deputies_module, "actor_record", AsyncMock())
        started = await coordinator()
        async with asyncio.timeout(LIMIT_S):
            assert (await started._deputies.appoint(DEPUTY)).actor == "done"
        await close(started._router)

    asyncio.run(run())


@pytest.mark.parametrize(("node", "is_delayed"), [("there", False), ("here", True), (None, True)])
def test_a_new_island_delays_its_deputy_only_without_a_second_node(
    node: str | None, is_delayed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    sleep = AsyncMock()
    patched = SimpleNamespace(sleep=sleep, gather=asyncio.gather)
    monkeypatch.setattr(coordinator_module, "asyncio", patched)
    deputies = Mock(appoint=AsyncMock(), keep=AsyncMock(), node_for=lambda _: node)
    founder = Mock(_is_new=True, _deputies=deputies)
    founder._membership.nodes.here = "here"
    asyncio.run(Coordinator._appoint(founder))
    delays_s = [call.args[0] for call in sleep.await_args_list]
    assert (coordinator_module.DEPUTY_DELAY_S in delays_s) == is_delayed
    assert deputies.appoint.await_count == (not is_delayed), "it starts before the island is shaped"
    deputies.keep.assert_any_await(DEPUTY)


async def sweeps_of_a_coordinator(sweep: Any) -> Any:
    started = await coordinator()
    started._router.sweep = sweep  # type: ignore[method-assign]
    return started._router


async def sweeps_of_a_deputy(sweep: Any) -> Any:
    relay = Deputy("island", "rome", Settings())._awake()
    outcome: Any = asyncio.get_running_loop().create_future()
    relay.router.queue.add("read", b"", outcome)  # a deputy with calls does not go back to sleep
    relay.router.sweep = sweep  # type: ignore[method-assign]
    return relay.router


@pytest.mark.parametrize("begin", [sweeps_of_a_coordinator, sweeps_of_a_deputy])
@pytest.mark.may_log("a sweep failed: ValueError: not now")
def test_sweeps_continue_after_one_has_failed(begin: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async def recover(*_: object) -> None:
        pass

    monkeypatch.setattr(Relay, "recover", recover)

    async def run() -> None:
        sweep, swept = fails_first(2)
        router = await begin(sweep)
        async with asyncio.timeout(LIMIT_S):
            await swept.wait()
        await close(router)

    asyncio.run(run())


@pytest.mark.parametrize("begin", [sweeps_of_a_coordinator, sweeps_of_a_deputy])
@pytest.mark.may_log("KeyError: 'surprise'")
def test_a_relay_that_cannot_recover_exits(begin: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Then Ray starts it again. Otherwise clients would wait for it forever."""

    async def recover(*_: object) -> None:
        raise KeyError("surprise")

    monkeypatch.setattr(Relay, "recover", recover)

    async def run() -> None:
        ended = asyncio.Event()
        monkeypatch.setattr(relay_module, "end_process", ended.set)
        router = await begin(print)
        async with asyncio.timeout(LIMIT_S):
            await ended.wait()
        await close(router)

    asyncio.run(run())


def test_a_caller_gets_its_own_target_size_even_if_there_is_a_later_one() -> None:
    """Meanwhile one citizen is slow to confirm the first target size. If the first caller got the
    later size, it would repeat its call, and so override the later one."""

    async def run() -> None:
        started = await coordinator()
        started._ready.set()
        noted = asyncio.Event()

        async def introduce(_: object) -> None:
            await noted.wait()

        frozen = SimpleNamespace(able=True, introduction="frozen")
        started._router.members = {"a": frozen}  # type: ignore[dict-item]
        started._membership.introduce = introduce  # type: ignore[assignment, method-assign]
        first = asyncio.ensure_future(started.want(7, (), 1))
        await asyncio.sleep(0)
        rules = Autoscale(2, 9, 100.0)
        second = asyncio.ensure_future(started.want(6, (), 2))
        await asyncio.sleep(0)
        third = asyncio.ensure_future(started.autoscale(rules, 3))
        await asyncio.sleep(0)
        noted.set()
        assert await first == TargetSize(2, 7)
        assert await second == TargetSize(3, 6)
        assert (await third).autoscale == rules
        assert started._membership.target.version == 4
        assert await started.want(7, (), 1) == started._membership.target, "it came again, too late"
        started._router.members = {}
        await close(started._router)

    asyncio.run(run())
