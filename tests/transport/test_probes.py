"""A node is cut off if its system does not respond, whatever its processes do."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray.transport import probes
from paxos_ray.transport.probes import (
    MIN_TIMEOUT_S,
    RelayNodeProbe,
    measure_port,
    silent_ports,
)
from tests.transport.ports import port


def test_the_own_end_of_a_link_depends_on_the_route_and_not_on_ray(monkeypatch) -> None:
    monkeypatch.setattr("ray.util.get_node_ip_address", lambda: "the head's address")
    assert probes.own_ip_toward(("127.0.0.1", 9)) == "127.0.0.1"


def test_a_process_that_is_busy_or_has_exited_is_not_cut_off() -> None:
    with port() as busy, port(silent=True) as far:
        with port() as ended:
            pass
        assert asyncio.run(silent_ports([busy, far, ended])) == [far]


def test_no_node_is_blamed_if_none_responds() -> None:
    with port(silent=True) as one, port(silent=True) as other:
        assert asyncio.run(silent_ports([one, other])) == []


def test_a_port_behind_a_firewall_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    with port() as near, port(silent=True) as far:
        assert asyncio.run(measure_port(near.address)).limit_s >= MIN_TIMEOUT_S
        monkeypatch.setattr(probes, "FIRST_TIMEOUT_S", 0.01)
        assert asyncio.run(measure_port(far.address)) is None


class QuietLine:
    """A line whose calls have no responses, except perhaps for echoes."""

    silent_s = 3_600.0

    def __init__(self, ip: str, echoes: bool = False) -> None:
        self.address, self._echoes = (ip, 0, b""), echoes

    def call(self, method: str, argument: bytes, done: Any) -> None:
        if self._echoes:
            done(argument, None)


@pytest.mark.parametrize(("silent", "echoes"), [(True, False), (True, True), (False, False)])
def test_a_client_gives_up_a_coordinator_whose_node_is_silent(silent: bool, echoes: bool) -> None:
    lost: list[bool] = []

    async def play() -> None:
        nodes, coordinator, deputy = RelayNodeProbe(), QuietLine("one", echoes), QuietLine("other")
        nodes.on_cut_off = lambda: lost.append(True)
        with port(silent) as nodes._ports[coordinator], port() as nodes._ports[deputy]:
            nodes.check(coordinator, deputy)
            await nodes._probing

    asyncio.run(play())
    assert bool(lost) == (silent and not echoes)


def test_a_client_keeps_a_coordinator_that_responds_during_the_probe() -> None:
    lost: list[bool] = []

    async def play() -> None:
        nodes, coordinator, deputy = RelayNodeProbe(), QuietLine("one"), QuietLine("other")
        nodes.on_cut_off = lambda: lost.append(True)
        with port(silent=True) as nodes._ports[coordinator], port() as nodes._ports[deputy]:
            nodes.check(coordinator, deputy)
            coordinator.silent_s = 0.0
            await nodes._probing

    asyncio.run(play())
    assert not lost


def test_the_timeout_follows_the_latency_but_ignores_one_outlier(monkeypatch) -> None:
    connect = AsyncMock(return_value=0.0)
    monkeypatch.setattr(probes, "_connect_s", connect)
    monkeypatch.setattr(probes, "MEASURE_INTERVAL_S", 0.0)

    async def play() -> None:
        nodes = RelayNodeProbe()
        line = Mock(address=("relay", 0), silent_s=0.0, closed=asyncio.Future())
        await nodes.measure(line)
        nodes.refresh(line)
        assert nodes._measuring is None, "fast responses need no measurement"
        limits_s = []
        for sample_s in (0.5, 0.0, 0.0, 0.1, 0.1, None, 0.0, 0.0):
            connect.return_value = sample_s
            line.silent_s = 0.0 if nodes.round_trip_s(line) else 0.1
            nodes.refresh(line)
            await nodes._measuring
            limits_s.append(nodes._ports[line].limit_s)
        assert limits_s == [MIN_TIMEOUT_S] * 4 + [0.4] * 3 + [MIN_TIMEOUT_S]

    asyncio.run(play())
