"""The status, alarms and metrics of durable actors, from the reports of citizens."""

import json
from typing import Any

import pytest

from paxos_ray import IslandStatus, Position
from paxos_ray.cli.output.status_table import notes, status_json
from paxos_ray.coordinator.maintenance.metrics import _store_readings
from paxos_ray.island.status import status_from_report
from paxos_ray.wire.reports import CitizenReport, IslandReport, Progress
from paxos_ray.wire.settings import Settings, TargetSize
from tests.core.harness import government
from tests.durable.group_summary import BACKLOG, SUMMARY


def status_with(*stores: Any) -> IslandStatus:
    """The status if citizens report these stores, and each has applied more than the one before."""
    blank: Any = {
        **dict.fromkeys(CitizenReport._fields),
        "python_needs": (),
        "log_weight": 0,
        "queue_weight": 0,
    }
    reports = tuple(
        CitizenReport(**{**blank, "id": id, "applied": Position(1, n), "stores": each})
        for n, (id, each) in enumerate(zip("abc", stores, strict=False))
    )
    progress = Progress("r", Settings(), TargetSize(1, 3), True, government("ab", "c"), (), (), 1)
    return status_from_report("shop", IslandReport(1, "node", progress, (), 0, 0, 0, reports, ()))


def test_the_latest_state_counts_and_earlier_releases_report_none() -> None:
    status = status_with({"": {**BACKLOG, "dead": 1}}, {"": BACKLOG, "carts": SUMMARY}, None)
    assert status.waiting_messages == 2
    assert status.dead_messages == 0
    assert status.alarms == ()
    assert "carts (Cart): actors 5, hosts 1, messages waiting 2, dead 0, timers 3" in notes(status)
    assert json.loads(json.dumps(status_json(status)))["actors"][0]["hosts"][0]["pid"] == 17
    assert status_with(None).actors == ()


@pytest.mark.parametrize(
    ("name", "change", "says", "metric"),
    [
        ("", {"dead": 1}, "1 message to objects is dead", "messages_dead"),
        ("carts", {"dead": 2}, "`paxos-ray messages dead shop --actors carts`", "messages_dead"),
        ("", {"bytes": 250 << 20}, "TooManyMessages", "messages_fill_ratio"),
        ("carts", {"waiting": 50}, "raise max_waiting", "messages_fill_ratio"),
        ("carts", {"error": (3, "no torch")}, "no torch. The previous version keeps running", None),
        ("carts", {"error": (2, "no torch")}, "cannot start: no torch. Fix", None),
        ("carts", {"hosts": [("h-2", 2, "", 0, 0)]}, "128 of 128", "actor_hosts_missing"),
        ("carts", {"failed migrations": {"d": "f raised"}}, "f raised", "actor_migrations_failed"),
        ("carts", {"alarms": ["a call has changed x"]}, "'carts', a call has changed x", None),
    ],
)
def test_each_problem_has_one_alarm(name: str, change: Any, says: str, metric: str | None) -> None:
    healthy = SUMMARY if name else BACKLOG
    (alarm,) = status_with({name: {**healthy, **change}}).alarms
    assert says in alarm
    before, after = (
        {reading: value for reading, _, value in _store_readings(name, summary)}
        for summary in (healthy, {**healthy, **change})
    )
    assert metric is None or after[metric] > before[metric]
