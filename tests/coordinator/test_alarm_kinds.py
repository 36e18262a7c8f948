"""Each alarm has a stable kind, which appears in the status, the metrics and the manual."""

import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args
from unittest.mock import Mock

import pytest

from paxos_ray import Divergence, Position, UpgradeNeeded
from paxos_ray.cli.commands import islands
from paxos_ray.cli.output.status_table import status_json
from paxos_ray.coordinator.health import alarms_in
from paxos_ray.coordinator.maintenance.metrics import Totals, readings
from paxos_ray.island.status import status_from_report
from paxos_ray.island.viewer import Viewer
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.wire import messages
from paxos_ray.wire.events import AlarmKind
from paxos_ray.wire.reports import IslandReport
from tests.coordinator.reports import report
from tests.durable.group_summary import BACKLOG, SUMMARY

DOCS = Path(__file__).resolve().parents[2] / "docs"


def with_group(**summary: Any) -> IslandReport:
    return report(stores={"carts": {**SUMMARY, **summary}})


def with_run(state: str) -> IslandReport:
    run = RunRecord("sann", "r", 1, "pay", b"", 0, 0, state, "ValueError: declined")
    return with_group(runs={state: 1}, stuck=[tuple(run)])


def with_divergence(name: str) -> IslandReport:
    return replace(with_group(), divergences=(Divergence(Position(1, 1), name, ("b",), True),))


def from_program(name: str) -> IslandReport:
    """A report in which a deputy or an embedded island has raised this alarm itself."""
    return replace(with_group(), program_alarms={name: "any text"})


# The names are stored in events, so they must stay as they were released.
CASES = [
    (with_run("failed"), "run_failed", "failed runs of the actors 'carts'"),
    (with_run("paused"), "run_paused", "paused runs of the actors 'carts'"),
    (with_group(dead=1), "dead_messages", "dead messages to the actors 'carts'"),
    (with_group(waiting=10**6), "message_backlog", "the number of messages to the actors 'carts'"),
    (with_group(hosts=[]), "slots_without_host", "the actors 'carts' without a host"),
    (with_group(alarms=["x"]), "class_problem", "mistake 1 in the class of the actors 'carts'"),
    (with_divergence("carts"), "replica_damaged", "a damaged copy of 'carts'"),
    (with_divergence("m"), "replicas_diverged", "replicas that disagree on a method of 'm'"),
    (report(quota_bytes=100, is_full=True), "island_full", "the full island"),
    (
        report(quota_bytes=9, state_bytes=8, object_bytes={}),
        "island_nearly_full",
        "the nearly full island",
    ),
    (replace(report(), head_silent_s=9.0), "head_unreachable", "the unreachable head"),
    (replace(report(), distance="far"), "coordinator_distant", "the distant coordinator"),
    (replace(report(), unusable_files={"b": "x"}), "file_unusable", "an unusable file of b"),
    (
        replace(report(), node="n", broken_links={"b": "10.0.0.2", "deputy": "10.0.0.2"}),
        "link_broken",
        "the link between the nodes at n and 10.0.0.2",
    ),
    (replace(report(), recent_elections=10), "government_unstable", "the repeated elections"),
    (replace(report(), old_package="x"), "release_too_old", "the old package on a node"),
    *(
        (from_program(name), kind, name)
        for kind, name in {
            "coordinator_lost": "the lost coordinator",
            "group_not_started": "the actors 'carts' without a host",
            "other": "an alarm from a later release",
        }.items()
    ),
]


@pytest.mark.parametrize(("given", "kind", "name"), CASES, ids=[kind for _, kind, _ in CASES])
def test_the_status_shows_each_alarms_kind(given: IslandReport, kind: str, name: str) -> None:
    (alarm,) = alarms_in("shop", given)
    assert (alarm.kind, alarm.name) == (kind, name)
    shown = status_json(status_from_report("shop", given))
    assert list(shown["alarm_kinds"]) == [kind]
    assert list(shown["alarms"]) == [alarm.text]


def test_the_metric_counts_the_alarms_of_every_kind() -> None:
    stores = {"": {**BACKLOG, "dead": 1}, "carts": {**SUMMARY, "dead": 5}}
    given = report(stores=stores, is_full=False)
    queue: Any = SimpleNamespace(answered={messages.WRITE: 0, messages.READ: 0})
    meter: Any = SimpleNamespace(write_s=[])
    found = readings(given, queue, meter, Totals())
    counts = {tags[0]: value for name, tags, value in found if name == "alarms"}
    assert counts == dict.fromkeys(get_args(AlarmKind), 0) | {"dead_messages": 2}


def test_the_commands_own_alarm_keeps_the_kinds_aligned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Viewer, "check_releases", Mock(side_effect=UpgradeNeeded("too old")))
    before = status_from_report("shop", with_group(dead=1))
    status = islands._with_needed_upgrade(Mock(), before)
    assert status.alarms == ("too old", *before.alarms)
    assert status.alarm_kinds == ("upgrade_needed", "dead_messages")


def test_the_manual_lists_every_kind_and_the_alert_rules_use_only_those() -> None:
    section = (DOCS / "operations.md").read_text().partition("## Alarms\n")[2].partition("\n## ")[0]
    assert re.findall(r"^\| `(\w+)` \|", section, re.MULTILINE) == list(get_args(AlarmKind))
    selectors = re.findall(r'kind[=!]~"(.*?)"', (DOCS / "alerts.yaml").read_text())
    assert selectors
    assert set("|".join(selectors).split("|")) <= set(get_args(AlarmKind))
