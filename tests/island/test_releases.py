"""The status and the page show the feature level, and which release each process runs."""

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from paxos_ray import IslandStatus
from paxos_ray.cli.output.status_table import notes, status_json
from paxos_ray.cli.ui.live import _overview
from paxos_ray.cli.ui.monitor import KnownState
from paxos_ray.island import renewal
from paxos_ray.island.status import status_from_report
from paxos_ray.wire.reports import IslandReport, Node
from tests.coordinator.reports import report

MIXED = [
    "paxos_ray 0.16.0 runs on 10.0.0.2 (c)",
    "paxos_ray 0.17.0 runs on 10.0.0.1 (a, b, the coordinator)",
]


def new_report(**fields: Any) -> IslandReport:
    fields = {"release": "0.17.0", "level": 20, "offered_level": 21, **fields}
    return replace(report(address="10.0.0.1", **fields), release="0.17.0")


def mixed_report() -> IslandReport:
    """A report in which the citizen c runs 0.16 on its own node."""
    new = new_report()
    a, b, c = new.citizen_reports
    c = c._replace(node="old", address="10.0.0.2", release="0.16.0", offered_level=20)
    nodes = (*new.nodes, Node("old", "10.0.0.2", "", 1.0))
    return replace(new, citizen_reports=(a, b, c), nodes=nodes)


def page_lines(status: IslandStatus) -> list[str]:
    lines: list[str] = _overview("shop", KnownState(status, 0.0), None)["releases"]
    return lines


def test_a_node_on_an_old_release_is_named_and_degrades_the_island() -> None:
    status = status_from_report("shop", mixed_report())
    assert status.health == "degraded" and "0.16.0 on 10.0.0.2" in status.health_reason
    assert page_lines(status) == ["feature level 20", *MIXED]
    assert {*page_lines(status)} <= {*notes(status)}
    printed = status_json(status)
    assert (printed["level"], printed["coordinator"]["release"]) == (20, "0.17.0")
    assert [each["release"] for each in printed["citizens"]] == ["0.17.0", "0.17.0", "0.16.0"]


def test_different_releases_are_no_alarm_during_a_renewal() -> None:
    mixed = mixed_report()
    renewing = replace(mixed, progress=replace(mixed.progress, shaped=False))
    assert status_from_report("shop", renewing).alarms == ()


def test_a_kept_level_is_shown_and_the_island_is_healthy() -> None:
    status = status_from_report("shop", new_report(offered_level=20, keeps_level=True))
    line = "paxos_ray 0.17.0, feature level 20, kept until `paxos-ray raise-level shop`"
    assert page_lines(status) == [line] and line in notes(status)
    assert status.health == "healthy" and status_json(status)["keeps_level"]


def test_a_citizen_that_missed_the_raise_does_not_hide_it() -> None:
    raised = new_report(level=21)
    behind = raised.citizen_reports[2]._replace(level=20, offered_level=20, keeps_level=True)
    raised = replace(raised, citizen_reports=(*raised.citizen_reports[:2], behind))
    assert (raised.level, raised.keeps_level) == (21, False)


@pytest.mark.parametrize(
    ("release", "shown"), [("0.17.0", None), ("0.18.0", "0.18.0"), (None, None)]
)
def test_a_deputy_on_another_release_is_named(release: str | None, shown: str | None) -> None:
    new = new_report()
    status = status_from_report("shop", replace(new, deputy_node=new.node, deputy_release=release))
    lines = [line for line in page_lines(status) if "deputy" in line]
    assert lines == [f"paxos_ray {shown} runs on 10.0.0.1 (the deputy)"] * bool(shown)


def test_a_renewal_that_leaves_an_old_release_warns_instead_of_completing(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    events: list[Any] = []
    monkeypatch.setattr(renewal, "tell_coordinator", lambda _, event: events.append(event))
    renewal.report_outcome(Mock(), status_from_report("shop", mixed_report()))
    assert [event.severity for event in events] == ["warning"]
    assert MIXED[0] in events[0].text and MIXED[0] in caplog.text
