"""Launching, replacing and removing citizens, without Ray."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from ray.exceptions import ActorDiedError

from paxos_ray import UpgradeNeeded
from paxos_ray.coordinator.health import health_of
from paxos_ray.coordinator.membership import joining as joining_module
from paxos_ray.coordinator.membership import launches
from paxos_ray.coordinator.membership import membership as membership_module
from paxos_ray.coordinator.membership.launches import VoterRestarts
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import Settings, TargetSize
from tests.coordinator.fake_citizens import AWAY, INTRODUCTION, FakeKill, Silent
from tests.coordinator.reports import report
from tests.core.harness import government


@pytest.fixture(autouse=True)
def nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """An island on one node."""
    here = SimpleNamespace(
        here="here",
        eligible=[Node("here", "", "", 1.0)],
        for_citizen=lambda *_: None,
        move=lambda *_: None,
        note_death=print,
    )
    monkeypatch.setattr(membership_module, "Nodes", lambda *_: here)
    monkeypatch.setattr("ray.is_initialized", lambda: True)  # the actors are fakes


def membership_of(router: Router, target: TargetSize) -> Membership:
    return Membership(router, target)


def test_a_citizen_is_not_called_while_it_is_being_launched() -> None:
    async def run() -> None:
        router = Router("island", Settings(ping_ms=10, timeout_ms=40))
        membership = membership_of(router, TargetSize(1, 3))
        starting, found = Silent(), Silent()
        router.members.update(a=Member("a", starting), b=Member("b", found))
        membership.joining.pending["a"] = "is being launched"
        await membership._reconcile()
        await membership.want(TargetSize(2, 5))
        assert found.calls > 0, "an unknown actor is asked to introduce itself"
        assert starting.calls == 0
        assert router.members["a"].able, "and it does not hang"
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("leaving", "gone"), [((), ["e", "d"]), (("a", "b"), ["a", "b"]), (("c", "z"), ["c", "e"])]
)
def test_the_requested_citizens_leave_first_and_then_the_most_junior(
    leaving: tuple[str, ...], gone: list[str]
) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        membership = membership_of(router, TargetSize(2, 3, leaving=leaving))
        router.government = government("ab", "c", "de", number=9, acclimated="abcde")
        for id in "abcde":
            router.members[id] = member = Member(id, Silent())
            introduction: Any = SimpleNamespace(node="here", target=membership.target)
            member.introduction = introduction
        left: list[str] = []
        membership._leave = lambda id, why: left.append(id)  # type: ignore[method-assign]
        await membership._reconcile()
        assert left == gone
        router.close()

    asyncio.run(run())


def test_the_only_voter_is_not_chosen_to_leave_though_its_node_is_worse() -> None:
    async def run() -> None:
        router = Router("island", Settings(parliament_floor=1))
        membership = membership_of(router, TargetSize(2, 1))
        router.government = government("a", "", "b", number=9, acclimated="ab")
        for id, node in {"a": "draining", "b": "here"}.items():
            router.members[id] = member = Member(id, Silent())
            introduction: Any = SimpleNamespace(node=node, target=membership.target)
            member.node = node
            member.introduction = introduction
        left: list[str] = []
        membership._leave = lambda id, why: left.append(id)  # type: ignore[method-assign]
        await membership._reconcile()
        assert left == ["b"]
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("fails", "tried"),
    [((), 1), ((AWAY, AWAY), 3), ((ActorDiedError(),), 1), ((ValueError("no actor"),), 1)],
)
def test_a_removed_citizen_is_not_forgotten_until_it_is_killed(
    fails: tuple[Exception, ...], tried: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    ray = FakeKill(monkeypatch, *fails)

    async def run() -> None:
        router = Router("island", Settings())
        membership = membership_of(router, TargetSize(2, 1))
        router.government = government("a", "", "", number=9, acclimated="a")
        router.members["b"] = member = Member("b", Silent())
        introduction: Any = SimpleNamespace(number=8, arrived=True, settings=Settings())
        member.introduction = introduction

        async def ask(*_: object) -> None:
            pass

        router.ask = ask  # type: ignore[method-assign]
        async with asyncio.timeout(60):
            while "b" in router.members:
                membership._handle_outsiders(router.government)
                await asyncio.sleep(0.001)
        assert ray.tried == tried
        router.close()

    asyncio.run(run())


def test_citizens_from_before_a_recovery_are_killed_even_if_the_first_attempt_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ray = FakeKill(monkeypatch, AWAY)

    async def run() -> None:
        router = Router("island", Settings(), "rome+1-x")
        membership = membership_of(router, TargetSize(2, 1))
        router.government = government("a", "", "", number=9, acclimated="a")
        router.members["a"] = leader = Member("a", Silent())
        introduction: Any = SimpleNamespace(node="here", target=membership.target)
        leader.introduction = introduction
        for id, republic in (("b", "rome"), ("c", "athens")):
            router.foreign[id] = Member(id, Silent()), republic
        async with asyncio.timeout(60):
            while ray.tried < 2:
                await membership._reconcile()
                await asyncio.sleep(0.001)
        assert not router.foreign
        router.close()

    asyncio.run(run())


def test_citizens_to_renew_are_forgotten_once_they_are_gone() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        membership = membership_of(router, TargetSize(1, 3))
        router.government = government("ab", "c", "", number=9, acclimated="abc")
        membership.renewal.request("abc")
        assert membership.left_to_renew() == [*"cba"]
        router.government = government("bd", "e", "", number=12, acclimated="bde")
        membership.renewal.request("abc")
        assert list(membership.renewal.ids) == membership.left_to_renew() == ["b"]
        router.close()

    asyncio.run(run())


def three_citizens(router: Router) -> Membership:
    membership = membership_of(router, TargetSize(1, 3))
    router.government = government("ab", "c", "", number=9, acclimated="abc")
    for id in "abc":
        router.members[id] = member = Member(id, Silent())
        member.introduction = INTRODUCTION
    return membership


def test_no_citizen_makes_way_for_one_that_has_not_arrived() -> None:
    """A restarted coordinator can find the replacement that a stopped renewal had launched."""

    async def run() -> None:
        router = Router("island", Settings())
        membership = three_citizens(router)
        membership.joining.pending["d"] = "is being launched"
        left: list[str] = []
        membership._leave = lambda id, why: left.append(id)  # type: ignore[method-assign]
        await membership._reconcile()
        assert left == []
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize("has_caller", [True, False])
def test_a_renewal_to_a_release_below_the_level_is_abandoned(
    has_caller: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        router.level = 21
        membership = three_citizens(router)
        membership.renewal.request("abc")
        too_old = INTRODUCTION._replace(level=20, ray_address=("10.0.0.9", 1))
        monkeypatch.setattr(membership.joining, "_await_launch", AsyncMock(return_value=too_old))
        monkeypatch.setattr(router, "stop", AsyncMock())
        await membership.joining._welcome(Member("d", Silent()))
        assert not membership.shaped, "the caller would take the renewal for complete"
        if has_caller:
            with pytest.raises(UpgradeNeeded, match=r"10\.0\.0\.9 is too old.* restore a backup"):
                membership.renewal.request("abc")
        else:
            monkeypatch.setattr(launches, "_CALLER_TIMEOUT_S", -1.0)
            await membership._reconcile()
        assert membership.is_calm
        alarmed = replace(report(), old_package=membership.joining.old_package)
        assert health_of("island", alarmed)[0] == "degraded"
        assert "restore a backup" in alarmed.old_package
        (line,) = membership.describe()
        assert "10.0.0.9" in line
        for text in (line, *(event.text for event in router.events.known.events)):
            assert "restore a backup" not in text, "the status would repeat the alarm"
        membership.renewal.request("abc")
        assert membership.left_to_renew() == [*"cba"], "the node may have been fixed"
        router.close()

    asyncio.run(run())


def test_a_late_request_does_not_restart_a_stopped_renewal() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        membership = three_citizens(router)
        began_at = membership.target.version
        membership.target = membership.target.next(3)  # this stops a renewal
        membership.renewal.request((*"abc", began_at))
        assert membership.left_to_renew() == []
        membership.renewal.request((*"abc", membership.target.version))
        assert membership.left_to_renew() == [*"cba"]
        router.close()

    asyncio.run(run())


def test_only_a_few_citizens_are_launched_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        membership = membership_of(router, TargetSize(2, 50))
        router.government = government("a", "", "", number=9, acclimated="a")
        router.members["a"] = member = Member("a", Silent())
        introduction: Any = SimpleNamespace(node="here", target=membership.target)
        member.introduction = introduction
        monkeypatch.setattr(
            joining_module, "launch", lambda _, identity, *__: Member(identity.id, Silent())
        )
        for _ in range(3):
            await membership._reconcile()
            assert len(membership.joining.pending) == joining_module.MAX_STARTING
        first = next(iter(membership.joining.pending))
        membership.joining.pending[first] = "installs the state"
        await membership._reconcile()
        assert len(membership.joining.pending) == joining_module.MAX_STARTING + 1
        router.close()

    asyncio.run(run())


def test_when_a_majority_is_back_the_other_citizens_get_more_time_to_return() -> None:
    """Otherwise the first citizen that returns would cause the replacement of the second, which
    returns a moment later."""

    async def run() -> None:
        router = Router("island", Settings(timeout_ms=20_000))
        membership = membership_of(router, TargetSize(2, 3))
        router.government = government("ab", "c", "", number=9, acclimated="abc")
        for id in "abc":
            router.members[id] = member = Member(id, Silent())
            introduction: Any = SimpleNamespace(node="here", target=membership.target)
            member.introduction = introduction
        launched: list[int] = []
        membership._launches._allowed = lambda missing: launched.append(missing) or 0  # type: ignore
        long_ago = asyncio.get_running_loop().time() - 100
        router.members["b"].hung_at = router.members["c"].hung_at = long_ago
        await membership._reconcile()
        assert launched == [], "without a majority no citizen can be added"
        router.members["b"].hung_at = None
        await membership._reconcile()
        assert launched == []
        membership._no_quorum_at -= 41
        await membership._reconcile()
        membership.joining.paused_until = 0
        await membership._reconcile()
        assert launched == [1]
        router.close()

    asyncio.run(run())


def test_a_new_coordinator_knows_the_nodes_before_it_launches_a_citizen() -> None:
    """Otherwise Ray would start it next to another one, and it would have to move."""

    async def run() -> None:
        router = Router("island", Settings())
        membership = membership_of(router, TargetSize(2, 3))
        nodes: Any = membership.nodes
        nodes.eligible = []

        async def refresh() -> None:
            nodes.eligible = ["there"]

        async def launch(node: str | None) -> bool:
            launched.append(node)
            return True

        launched: list[str | None] = []
        nodes.refresh, nodes.for_citizen = refresh, lambda *_: nodes.eligible[0]
        membership.joining.launch = launch  # type: ignore[method-assign]
        await membership._launch(1)
        assert launched == ["there"]
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("size", "silent_s", "waits"),
    [(None, 30, False), (10**6, 30, False), (10**10, 300, True), (10**12, 700, False)],
)
def test_a_silent_voter_gets_the_time_of_a_copy_up_to_a_limit(
    size: int | None, silent_s: float, waits: bool
) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        membership = membership_of(router, TargetSize(2, 3))
        router.members["a"] = Member("a", Silent())
        router.members["a"].hung_at = asyncio.get_running_loop().time() - silent_s
        membership.on_report(report(storage_bytes=size))
        router.government = government("bc", "a", "", number=9, acclimated="abc")
        assert membership._is_alive("a") == waits
        router.government = government("bc", "d", "a", number=9, acclimated="abcd")
        assert not membership._is_alive("a"), "no log is kept for a constituent"
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize(("silent_s", "gone"), [(30, []), (400, ["d"])])
def test_a_silent_newcomer_is_removed_after_the_time_of_a_copy(
    silent_s: float, gone: list[str]
) -> None:
    async def run() -> None:
        router = Router("island", Settings(storage="/data"))
        membership = membership_of(router, TargetSize(2, 4))
        router.government = government("ab", "c", "d", number=9, acclimated="abc")
        for id in "abcd":
            router.members[id] = member = Member(id, Silent())
            introduction: Any = SimpleNamespace(node="here", target=membership.target)
            member.introduction = introduction
        member.hung_at = asyncio.get_running_loop().time() - silent_s
        membership.on_report(report(storage_bytes=10**10))
        membership.joining.paused_until = float("inf")
        left: list[str] = []
        membership._leave = lambda id, why: left.append(id)  # type: ignore[method-assign]
        await membership._reconcile()
        assert left == gone
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("size", "sync", "searches"), [(10**10, True, 2), (10**6, True, 0), (10**10, False, 0)]
)
def test_each_node_is_searched_once_for_the_large_file_of_a_dead_voter(
    size: int, sync: bool, searches: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = []

    def list_files(*_: object, living: list[str], without: list[str]) -> Any:
        listed.append(living)
        return {}, []

    async def run() -> None:
        router = Router("island", Settings(storage="/data", storage_sync=sync))
        cluster: Any = SimpleNamespace(needs=None, here="here")
        restarts = VoterRestarts(router, lambda: TargetSize(2, 3), cluster)
        router.members.update({id: Member(id, Silent()) for id in "abc"})
        voters = government("bc", "a", "", number=9, acclimated="abc")
        for is_dead, nodes in (False, "xy"), (True, "xy"), (True, "xy"), (True, "xyz"), (True, "x"):
            router.members["a"].dead = is_dead
            cluster.all = [SimpleNamespace(id=id) for id in nodes]
            await restarts.restart_if_large(voters, size)
        router.close()

    monkeypatch.setattr("paxos_ray.coordinator.membership.launches.list_files", list_files)
    asyncio.run(run())
    assert listed == [["b", "c"]] * searches
