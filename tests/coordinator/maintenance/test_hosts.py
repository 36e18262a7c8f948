"""The supervisor of hosts, in a moment that tests on Ray cannot hit."""

import asyncio
import math
from itertools import chain, repeat
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from ray.exceptions import ActorUnavailableError

from paxos_ray.coordinator.maintenance import host_environments, host_losses, hosts
from paxos_ray.coordinator.maintenance.host_placement import HostMoves
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.relaying.witnesses import Verdict
from paxos_ray.retry import Backoff
from paxos_ray.wire.reports import Node
from tests.durable.group_summary import SUMMARY
from tests.support.soon import SOON_S


def router(**methods):
    return Mock(**{"confirm": AsyncMock(), "government": None, "majority_s": math.inf, **methods})


def test_a_supervisor_that_was_cut_off_does_not_blame_its_hosts(monkeypatch):
    network = SimpleNamespace(is_cut=True)

    async def read_after_healing(*_):
        network.is_cut = False

    probe = AsyncMock(side_effect=lambda *_: not network.is_cut)
    monkeypatch.setattr(host_losses, "process_answers", probe)
    probes = host_losses.HostProbes(router(confirm=read_after_healing))
    assert asyncio.run(probes.lives(("host", 1)))
    assert probe.call_count == 2


@pytest.mark.parametrize("verdict", Verdict)
@pytest.mark.parametrize("has_rejoined", [False, True])
def test_a_supervisor_that_has_just_rejoined_needs_the_voters_to_confirm_a_loss(
    monkeypatch, has_rejoined, verdict
):
    monkeypatch.setattr(host_losses, "process_answers", AsyncMock(return_value=False))
    relay = router(majority_s=2.0 if has_rejoined else math.inf)
    relay.links.ask_voters = AsyncMock(return_value=verdict)
    lives = asyncio.run(host_losses.HostProbes(relay).lives(("host", 1)))
    assert lives is (has_rejoined and verdict is not Verdict.LOST)


@pytest.mark.parametrize("has_joined", [False, True])
def test_a_broken_connection_to_a_running_host_does_not_remove_it(monkeypatch, has_joined):
    failure = ActorUnavailableError("connection reset", None)
    introduce = AsyncMock(side_effect=[failure, failure, Mock(error="it has answered")])
    monkeypatch.setattr(hosts, "HostPeer", lambda *_: Mock(introduce=Mock(remote=introduce)))
    monkeypatch.setattr(hosts, "HostEvents", Mock())
    monkeypatch.setattr(hosts, "INTRODUCTION_TIMEOUT_S", 0.01)
    monkeypatch.setattr(host_losses, "process_answers", AsyncMock(return_value=True))
    supervisor = hosts.HostSupervisor(router(), Mock(), addresses={"h-1": ("host", 1)})
    supervisor._joined = {"h-1"} if has_joined else set()
    supervisor._groups["carts"] = Mock(hosts=[Mock(outdated=False)])
    supervisor._is_stranded = AsyncMock(return_value=False)
    monkeypatch.setattr(hosts, "actor_record", AsyncMock())
    watch = supervisor._watch("carts", "h-1", Mock(), Backoff(1, 1), has_joined)
    assert asyncio.run(watch) == ("it has answered" if has_joined else None)


def test_a_suspect_is_removed_without_rays_control_service(monkeypatch):
    monkeypatch.setattr(hosts, "HostEvents", Mock())
    monkeypatch.setattr(hosts, "find_named", Mock(side_effect=OSError("the head is down")))
    monkeypatch.setattr(host_losses, "process_answers", AsyncMock(return_value=False))
    supervisor = hosts.HostSupervisor(router(), Mock(), {"h-1": ("host", 1)})
    supervisor._ask = ask = AsyncMock()
    asyncio.run(supervisor._keep("carts", "h-1", 1, has_joined=True))
    ask.assert_called_once_with(("carts", "actors.remove", ("h-1", None)))


def test_a_briefed_host_is_removed_without_rays_control_service_after_a_failed_attempt(monkeypatch):
    dead = SimpleNamespace(introduce=SimpleNamespace(remote=asyncio.Future), close=lambda: None)
    monkeypatch.setattr(hosts, "HostPeer", lambda *_: dead)
    monkeypatch.setattr(hosts, "HostEvents", Mock())
    monkeypatch.setattr(hosts, "relayed_hosts", Mock())
    monkeypatch.setattr(hosts, "INTRODUCTION_TIMEOUT_S", 0.01)
    monkeypatch.setattr(hosts, "POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(hosts, "actor_record", AsyncMock(side_effect=OSError("the head is down")))
    monkeypatch.setattr(host_losses, "process_answers", AsyncMock(return_value=False))
    electing = router(confirm=AsyncMock(side_effect=[TimeoutError, None]))
    electing.links.ask_voters = AsyncMock(return_value=Verdict.LOST)
    briefed = {"h-1": ("host", 1)}
    supervisor = hosts.HostSupervisor(electing, Mock(), suspects=briefed, addresses=briefed)
    supervisor._joined, supervisor._ask = {"h-1"}, AsyncMock()
    for _ in range(2):
        asyncio.run(supervisor._keep("carts", "h-1", 1, has_joined=True))
    supervisor._ask.assert_called_once_with(("carts", "actors.remove", ("h-1", None)))


@pytest.mark.parametrize(
    ("nodes", "verdict", "stays"),
    [("a", Verdict.REACHABLE, True), ("a", Verdict.LOST, False), ("ab", Verdict.REACHABLE, False)],
)
def test_a_host_behind_a_broken_link_stays_only_if_it_fits_no_other_node(nodes, verdict, stays):
    membership = Mock(nodes=Mock(all=[Node(id, "", "", 1.0) for id in nodes]))
    supervisor = hosts.HostSupervisor(router(), membership)
    supervisor._router.links.ask_voters = AsyncMock(return_value=verdict)
    supervisor._needs["carts"], supervisor._homes["h-1"] = Needs(), ("carts", "a")
    supervisor.activity["h-1"], supervisor._answered_at["h-1"] = (), -math.inf
    assert asyncio.run(supervisor._must_stay("carts", "h-1", ("host", 1))) is stays
    assert ("h-1" not in supervisor.silent_hosts()) is stays, "no alarm may advise killing it"


def test_a_host_that_is_pending_on_a_lost_node_is_replaced(monkeypatch):
    pending = SimpleNamespace(introduce=SimpleNamespace(remote=asyncio.Future), close=lambda: None)
    monkeypatch.setattr(hosts, "HostPeer", lambda *_: pending)
    monkeypatch.setattr(hosts, "find_named", Mock())
    monkeypatch.setattr(hosts, "INTRODUCTION_TIMEOUT_S", 0.01)
    monkeypatch.setattr(hosts, "actor_record", AsyncMock(return_value=Mock(node="a")))
    monkeypatch.setattr(hosts, "raylet_address", AsyncMock(return_value=("a", 1)))
    monkeypatch.setattr(host_losses, "process_answers", probe := AsyncMock(side_effect=[1, 0, 0]))
    membership = Mock(nodes=Mock(all=[Node(id, "", "", 1.0) for id in "ab"]))
    supervisor = hosts.HostSupervisor(router(), membership)
    supervisor._needs["carts"], supervisor._ask = Needs(), AsyncMock()
    asyncio.run(asyncio.wait_for(supervisor._keep("carts", "h-1", 1, has_joined=False), SOON_S))
    supervisor._ask.assert_called_once_with(("carts", "actors.remove", ("h-1", None)))
    assert probe.call_count == 3


def test_a_host_without_an_introduction_is_given_up_only_when_probes_fail(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    frozen = SimpleNamespace(introduce=SimpleNamespace(remote=asyncio.Future), close=lambda: None)
    monkeypatch.setattr(hosts, "HostPeer", lambda *_: frozen)
    monkeypatch.setattr(hosts, "HostEvents", Mock())
    monkeypatch.setattr(hosts, "find_named", Mock())
    monkeypatch.setattr(hosts, "INTRODUCTION_TIMEOUT_S", 0.01)
    records = chain([Mock(address=None)], repeat(Mock()))  # at first, Ray does not give the port
    monkeypatch.setattr(hosts, "actor_record", AsyncMock(side_effect=records))
    monkeypatch.setattr(
        host_losses, "process_answers", probe := AsyncMock(side_effect=[1, 0, 1, 0, 0])
    )

    async def main() -> None:
        supervisor, removed = hosts.HostSupervisor(router(), Mock()), asyncio.Future()
        supervisor._router.links.ask_voters = AsyncMock(return_value=Verdict.LOST)

        async def ask(operation) -> None:
            if operation[1] == "actors.remove":
                removed.set_result(operation[2])

        supervisor._ask = ask
        for node in ("", "the node on which it has joined"):
            supervisor._follow({"carts": {"hosts": [("host", 1, node, 0, 0)]}})
        assert await asyncio.wait_for(removed, SOON_S) == ("host", None)
        assert probe.call_count == 5

    asyncio.run(main())


def test_a_silent_starter_is_restarted_and_a_slow_one_gets_more_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    frozen, kill = Mock(request=lambda _: asyncio.Future()), Mock()
    monkeypatch.setattr(host_environments, "STARTER_TIMEOUT_S", 0.01)
    monkeypatch.setattr("ray.kill", kill)
    environments = host_environments.HostEnvironments(Mock())
    for limit_s in (0.01, 0.02):
        creating = environments.create_host("carts", frozen, {}, ())
        with pytest.raises(TimeoutError, match=f"within {limit_s} s"):
            asyncio.run(asyncio.wait_for(creating, SOON_S))
        kill.assert_called_with(frozen.actor, no_restart=False)


def test_hosts_on_a_draining_node_are_dismissed_once() -> None:
    nodes = Mock(all=[Node("a", "", "", 1.0), Node("b", "", "", 1.0, draining=True)])
    ask = AsyncMock()
    moves = HostMoves(Mock(nodes=nodes), ask)
    group = {"hosts": [("h-1", 1, "a", 1, 64), ("h-2", 1, "b", 2, 64)]}
    for summary in (group, {**group, "dismissed": ["h-2"]}):
        asyncio.run(moves.dismiss_misplaced({"carts": summary}, {}))
    ask.assert_called_once_with(("carts", "actors.dismiss", (["h-2"],)))


def test_a_move_to_a_better_node_is_repeated_only_if_it_has_helped() -> None:
    nodes = Mock(all=[], targets=lambda _: [Node("plain", "", "", 1.0)])
    nodes.should_leave = lambda home, *_: home == "spot"
    ask = AsyncMock()
    moves = HostMoves(Mock(nodes=nodes), ask)
    for homes, dismissed in (("spot spot", 1), ("plain spot", 2), ("plain spot", 2)):
        rows = [(f"h-{number}", 1, home, 1, 64) for number, home in enumerate(homes.split())]
        groups = {"carts": {"hosts": rows, "settled": True}}
        asyncio.run(moves.dismiss_misplaced(groups, {"carts": Mock()}))
        assert ask.call_count == dismissed


def test_only_a_new_or_released_group_is_starting(monkeypatch: pytest.MonkeyPatch) -> None:
    supervisor = hosts.HostSupervisor(Mock(), Mock())

    def is_starting(summary) -> bool:
        supervisor._note_groups({"carts": summary})
        return bool(supervisor.starting_groups())

    bare = {**SUMMARY, "hosts": [], "settled": False}
    life = bare, bare, SUMMARY, bare, {**bare, "held": True}, bare
    assert list(map(is_starting, life)) == [True, True, False, False, False, True]
    monkeypatch.setattr(hosts, "FIRST_START_S", 0)
    assert not is_starting(bare)


def test_a_host_is_silent_until_it_responds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts, "time", Mock(monotonic=Mock(side_effect=[0, 40, 41, 42])))
    supervisor = hosts.HostSupervisor(router(), Mock())
    for silent in ({"h-1": 40}, {}):
        supervisor._note_answer("h-1", None)
        assert supervisor.silent_hosts() == silent


@pytest.mark.parametrize("iterations", range(4))
def test_a_supervisor_that_was_just_woken_stops_when_it_is_cancelled(iterations):
    async def run():
        supervisor = hosts.HostSupervisor(router(), Mock())
        supervisor._read_groups = AsyncMock(return_value={"carts": {**SUMMARY, "hosts": []}})
        supervisor._ask, supervisor._moves = AsyncMock(), AsyncMock()
        running = asyncio.ensure_future(supervisor.run(is_new_launch=False))
        await asyncio.sleep(0.01)
        supervisor.wake()
        for _ in range(iterations):
            await asyncio.sleep(0)
        running.cancel()
        await asyncio.wait([running], timeout=5)
        assert running.cancelled()

    asyncio.run(run())
