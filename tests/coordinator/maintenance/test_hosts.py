"""The supervisor of hosts, in a moment that tests on Ray cannot hit."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from paxos_ray.coordinator.maintenance import host_environments, hosts
from tests.support.soon import SOON_S


def test_a_host_that_freezes_between_joining_and_its_introduction_is_given_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    frozen = SimpleNamespace(introduce=SimpleNamespace(remote=asyncio.Future), close=lambda: None)
    monkeypatch.setattr(hosts, "HostPeer", lambda *_: frozen)
    monkeypatch.setattr(hosts, "HostEvents", Mock())
    monkeypatch.setattr(hosts, "find_named", Mock())
    monkeypatch.setattr(hosts, "NO_ROOM_S", 0.01)

    async def main() -> None:
        supervisor, removed = hosts.HostSupervisor(Mock(), Mock()), asyncio.Future()

        async def ask(operation) -> None:
            if operation[1] == "actors.remove":
                removed.set_result(operation[2])

        supervisor._ask = ask
        for node in ("", "the node on which it has joined"):
            supervisor._follow({"carts": {"hosts": [("host", 1, node, 0, 0)]}})
        assert await asyncio.wait_for(removed, SOON_S) == ("host", None)

    asyncio.run(main())


def test_a_silent_starter_is_restarted_and_a_slow_one_gets_more_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    frozen, kill = Mock(origin=SimpleNamespace(remote=asyncio.Future)), Mock()
    monkeypatch.setattr(host_environments, "STARTER_TIMEOUT_S", 0.01)
    monkeypatch.setattr("ray.kill", kill)
    environments = host_environments.HostEnvironments(Mock())
    for limit_s in (0.01, 0.02):
        creating = environments.create_host("carts", frozen, {}, ())
        with pytest.raises(TimeoutError, match=f"within {limit_s} s"):
            asyncio.run(asyncio.wait_for(creating, SOON_S))
        kill.assert_called_with(frozen.actor, no_restart=False)
