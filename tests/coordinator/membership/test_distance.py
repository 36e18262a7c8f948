"""The alarm for a coordinator that is far from the voters."""

import asyncio
from types import SimpleNamespace

import pytest

from paxos_ray.coordinator.health import alarms_in, degrading_alarms_in
from paxos_ray.coordinator.membership import distance
from paxos_ray.coordinator.membership.distance import CoordinatorDistance, PlacedDeputy
from paxos_ray.coordinator.membership.slow_citizens import SLOW_SCORE
from paxos_ray.wire.reports import IslandReport, Progress
from paxos_ray.wire.settings import Settings, TargetSize


class Network:
    """Round trips to the voters `a`, `b` and `c`, in milliseconds. The deputy is on node `b`."""

    def __init__(self, monkeypatch, own_ms, deputy_ms, nodes="abc"):
        self.own_ms = own_ms
        self.deputy_ms = deputy_ms
        monkeypatch.setattr(distance, "measure_port", self.measure_port)
        members = {
            id: SimpleNamespace(
                id=id, node=nodes[index], introduction=SimpleNamespace(ray_address=index)
            )
            for index, id in enumerate("abc")
        }
        government = SimpleNamespace(parliament=tuple(members), quorum=2)
        router = SimpleNamespace(members=members, government=government)
        self.distance = CoordinatorDistance(router, lambda: PlacedDeputy(self, "b"))

    async def measure_port(self, index):
        ms = self.own_ms[index]
        return None if ms is None else SimpleNamespace(round_trip_s=ms / 1000)

    async def request(self, _):
        return {id: ms / 1000 for id, ms in zip("abc", self.deputy_ms, strict=False)}

    def report_after(self, checks):
        for _ in range(checks):
            asyncio.run(self.distance.check())
        return self.distance.report()


def test_sustained_distance_is_reported_until_it_clears(monkeypatch):
    network = Network(monkeypatch, (0, 50, 50), (50, 0, 2))
    assert not network.report_after(SLOW_SCORE - 1)
    assert "takes 50 ms, compared with 2 ms" in network.report_after(1)
    network.own_ms = (0, 2, 2)
    assert not network.report_after(SLOW_SCORE)


@pytest.mark.parametrize(
    ("own_ms", "deputy_ms", "nodes"),
    [
        pytest.param((0, 40, 40), (40, 0, 40), "abc", id="equally slow links"),
        pytest.param((40, 40, 40), (40, 0, 0), "abb", id="majority on the deputy's node"),
        pytest.param((40, 40, 40), (0, 0, 0), "bbb", id="all on the deputy's node"),
        pytest.param((0, 2, 50), (2, 0, 50), "abc", id="one distant voter"),
        pytest.param((0, 6, 6), (6, 0, 1), "abc", id="short distance"),
        pytest.param((0, None, None), (2, 0, 2), "abc", id="firewall"),
        pytest.param((0, 50, 50), (), "abc", id="deputy reaches no voter"),
    ],
)
def test_no_false_alarm(monkeypatch, own_ms, deputy_ms, nodes):
    assert not Network(monkeypatch, own_ms, deputy_ms, nodes).report_after(SLOW_SCORE)


def test_alarm_leaves_the_island_healthy():
    progress = Progress("", Settings(), TargetSize(1, 1), True, None, (), (), 0)
    report = IslandReport(1, "head", progress, (), 0, 0, 0, (), (), distance="it takes 50 ms")
    ((_, _, line),) = alarms_in("shop", report)
    assert "on the node at head is far from the voters: it takes 50 ms" in line
    assert not degrading_alarms_in("shop", report)
