"""The supervisor of hosts, in a moment that tests on Ray cannot hit."""

from __future__ import annotations

import asyncio
from itertools import chain, repeat
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray.coordinator.maintenance import host_environments, hosts
from paxos_ray.wire.reports import Node
from tests.durable.group_summary import SUMMARY
from tests.support.soon import SOON_S


def test_a_host_without_an_introduction_is_given_up_only_when_probes_fail(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    frozen = SimpleNamespace(introduce=SimpleNamespace(remote=asyncio.Future), close=lambda: None)
    monkeypatch.setattr(hosts, "HostPeer", lambda *_: frozen)
    monkeypatch.setattr(hosts, "HostEvents", Mock())
    monkeypatch.setattr(hosts, "find_named", Mock())
    monkeypatch.setattr(hosts, "NO_ROOM_S", 0.01)
    records = chain([Mock(address=None)], repeat(Mock()))  # at first, Ray does not give the port
    monkeypatch.setattr(hosts, "actor_record", AsyncMock(side_effect=records))
    monkeypatch.setattr(hosts, "process_answers", probe := AsyncMock(side_effect=[1, 0, 1, 0, 0]))

    async def main() -> None:
        supervisor, removed = hosts.HostSupervisor(Mock(), Mock()), asyncio.Future()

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
    supervisor = hosts.HostSupervisor(Mock(), Mock(nodes=nodes))
    supervisor._ask = ask = AsyncMock()
    group = {"hosts": [("h-1", 1, "a", 1, 64), ("h-2", 1, "b", 2, 64)]}
    for summary in (group, {**group, "dismissed": ["h-2"]}):
        asyncio.run(supervisor._dismiss_misplaced({"carts": summary}))
    ask.assert_called_once_with(("carts", "actors.dismiss", (["h-2"],)))


def test_a_move_to_a_better_node_is_repeated_only_if_it_has_helped() -> None:
    nodes = Mock(all=[], targets=lambda _: [Node("plain", "", "", 1.0)])
    nodes.should_leave = lambda home, *_: home == "spot"
    supervisor = hosts.HostSupervisor(Mock(), Mock(nodes=nodes))
    supervisor._needs["carts"] = Mock()
    supervisor._ask = ask = AsyncMock()
    for homes, dismissed in (("spot spot", 1), ("plain spot", 2), ("plain spot", 2)):
        rows = [(f"h-{number}", 1, home, 1, 64) for number, home in enumerate(homes.split())]
        asyncio.run(supervisor._dismiss_misplaced({"carts": {"hosts": rows, "settled": True}}))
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


def test_a_host_is_silent_until_it_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts, "time", Mock(monotonic=Mock(side_effect=[0, 40, 41, 42])))
    supervisor = hosts.HostSupervisor(Mock(), Mock())
    for silent in ({"h-1": 40}, {}):
        supervisor._note_answer("h-1", None)
        assert supervisor.silent_hosts() == silent
