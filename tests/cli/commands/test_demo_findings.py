"""The demo's verdict is "exact" only if all counts are right and all citizens have the same
state."""

import json
from collections import Counter
from typing import Any

import pytest

from paxos_ray.cli.commands.demo import findings_json, show
from paxos_ray.cli.commands.word_count import DemoFindings, Milestone
from paxos_ray.core import Citizen, Government, Position

GOVERNMENT = Government(
    position=Position(4, 0),
    majority=("b", "a"),
    minority=("c",),
    arrived={id: Position(number, 0) for number, id in enumerate("abc", 1)},
    citizens={id: Citizen(id=id, cookie=1) for id in "abc"},
)


def make_findings(**changes: Any) -> DemoFindings:
    findings = DemoFindings(Counter(the=3, sea=1))
    findings.counted = {"the": 3, "sea": 1}
    findings.probe_expected = findings.probe_counted = 7
    findings.digests = {"a": "d1", "b": "d1", "c": "d1"}
    findings.milestones = [Milestone("launched", 1.5, GOVERNMENT)]
    findings.seconds = 2.0
    for name, value in changes.items():
        setattr(findings, name, value)
    return findings


def test_exact() -> None:
    assert make_findings().exact
    assert make_findings().wrong == []


@pytest.mark.parametrize(
    "changes",
    [
        {"counted": {"the": 3, "sea": 2}},
        {"counted": {"the": 3}},
        {"counted": {"the": 2, "sea": 2}},
        {"counted": {}},
        {"probe_counted": 6},
        {"probe_counted": 8},
        {"digests": {"a": "d1", "b": "d2", "c": "d1"}},
        {"digests": {}},
        {"digests": {"a": None, "b": None}},
    ],
)
def test_not_exact(changes: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    findings = make_findings(**changes)
    assert not findings.exact
    show(findings)
    assert "NOT EXACT" in capsys.readouterr().out


def test_json() -> None:
    findings = make_findings(counted={"the": 3, "sea": 2}, pause_ms=123.456)
    report = json.loads(json.dumps(findings_json(findings)))
    assert report["exact"] is False
    assert report["total"] == {"expected": 4, "counted": 5}
    assert report["wrong"] == {"sea": {"expected": 1, "counted": 2}}
    assert report["top"]["the"] == {"expected": 3, "counted": 3}
    assert report["pause_ms"] == 123.5
    assert report["increments_per_s"] == 2
    assert report["governments"] == [
        {
            "when": "launched",
            "at_s": 1.5,
            "promise": "4/0",
            "majority": ["b", "a"],
            "minority": ["c"],
            "constituents": [],
            "acclimated": [],
        }
    ]


def test_tables(capsys: pytest.CaptureFixture[str]) -> None:
    show(make_findings())
    out = capsys.readouterr().out
    assert "Every count is exact" in out
    assert "WRONG" not in out
    assert "4/0" in out
