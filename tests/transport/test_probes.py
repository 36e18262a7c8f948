"""A node is cut off if its system does not answer, whatever its processes do."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from paxos_ray.transport import probes
from paxos_ray.transport.probes import (
    MIN_TIMEOUT_S,
    RelayNodeProbe,
    measure_port,
    silent_ports,
)
from tests.transport.ports import port


def test_a_process_that_is_busy_or_has_ended_is_not_cut_off() -> None:
    with port() as busy, port(silent=True) as far:
        with port() as ended:
            pass
        assert asyncio.run(silent_ports([busy, far, ended])) == [far]


def test_no_node_is_blamed_if_none_answers() -> None:
    with port(silent=True) as one, port(silent=True) as other:
        assert asyncio.run(silent_ports([one, other])) == []


def test_a_port_behind_a_firewall_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    with port() as near, port(silent=True) as far:
        assert asyncio.run(measure_port(near.address)).limit_s >= MIN_TIMEOUT_S
        monkeypatch.setattr(probes, "FIRST_TIMEOUT_S", 0.01)
        assert asyncio.run(measure_port(far.address)) is None


class QuietLine:
    """A line whose calls have no answers, except perhaps for echoes."""

    silent_s = 1.0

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
