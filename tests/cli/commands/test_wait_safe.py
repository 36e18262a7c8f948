"""`status --wait-safe` waits until any one node can be removed."""

from contextlib import nullcontext
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from paxos_ray import IslandStatus
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import islands
from paxos_ray.island.status import status_from_report
from paxos_ray.wire.reports import Node, confirmed_progress
from tests.coordinator.reports import report


def placed(homes: str, draining: str = "", alive: str = "xyz", **fields: Any) -> IslandStatus:
    """The status of three voters. Each letter of `homes` is the node of one that responds."""
    survey = report(**fields)
    citizens = zip(survey.citizen_reports, homes, strict=False)
    survey = replace(
        survey,
        citizen_reports=tuple(c._replace(node=home, address=home) for c, home in citizens),
        nodes=tuple(Node(id, id, "", 1.0, draining=id in draining) for id in alive),
    )
    return status_from_report("shop", replace(survey, progress=confirmed_progress(survey)))


UNSAFE = {
    "losing the node at x would stop writes": placed("xxy"),
    "c is not responding": placed("xy"),
    "the node at z is leaving": placed("xyz", draining="z"),
    "the node at y is leaving": placed("xyz", alive="xz"),
    "waits for a snapshot": placed("xyz", catch_up=("waits for a snapshot", 0)),
    "gets 2 large values": replace(placed("xyz"), underway=("c gets 2 large values",)),
    "has not returned": placed("xyz", stuck_s=9.0),
}


@pytest.fixture
def island(monkeypatch: pytest.MonkeyPatch) -> Mock:
    island = Mock()
    monkeypatch.setattr(cluster, "running", lambda _: nullcontext())
    monkeypatch.setattr(secret, "attach", lambda _: island)
    monkeypatch.setattr(islands, "_with_needed_upgrade", lambda _, status: status)
    monkeypatch.setattr(islands, "show_status", island.show)
    return island


@pytest.mark.parametrize("reason", UNSAFE)
def test_a_timeout_gives_the_reason(program: Any, island: Mock, reason: str) -> None:
    island.status.return_value = UNSAFE[reason]
    ran = program("status", "shop", "--wait-safe", "--timeout", "0.1")
    assert ran.code == 5
    assert reason in " ".join(ran.err.split())


def test_it_waits_for_placement_and_not_for_health(program: Any, island: Mock) -> None:
    crowded, spread = placed("xxy"), placed("xyz", is_held=True)
    assert (crowded.health, spread.health) == ("healthy", "degraded")
    island.status.side_effect = [crowded, spread]
    assert program("status", "shop", "--wait-safe").code == 0
    island.show.assert_called_once_with(spread)


def test_it_needs_an_island(program: Any) -> None:
    ran = program("status", "--wait-safe")
    assert (ran.code, "name of an island" in ran.err) == (2, True)
