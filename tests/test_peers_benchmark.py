"""How the comparison with other systems evaluates its measurements. None of them is needed."""

import io
from pathlib import Path
from xml.etree import ElementTree

import pytest
from rich.console import Console

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(Path(__file__).parents[1])  # the benchmarks are not installed
    from benchmarks.peers.chart import BAR, draw
    from benchmarks.peers.compare import Comparison, Measured, report_of
    from benchmarks.peers.etcd import Etcd


def measured(*waits_ms: float, failover_ms: float | None = None) -> Measured:
    """A system with one wait in each round, twice."""
    kills = [] if failover_ms is None else [failover_ms]
    return Measured("1.0", [[each, each] for each in waits_ms], [2_000.0], [30_000.0], kills)


def shown(report: Comparison) -> str:
    output = io.StringIO()
    report.show(Console(file=output, width=100))
    return output.getvalue()


def test_a_system_without_its_program_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    assert not Etcd.installed()
    report = report_of({"island": measured(1.0, failover_ms=25.0), "actor": measured(0.5)})
    assert report.figures == {}
    lines = shown(report).splitlines()
    assert next(line for line in lines if "paxos_ray " in line).split()[-2:] == ["30,000", "25"]
    assert next(line for line in lines if "plain Ray actor" in line).split()[-1] == "–"
    assert next(line for line in lines if "etcd " in line).split() == ["etcd", "missing"]
    assert any("etcd: missing" in line and "apt-get install etcd-server" in line for line in lines)


def test_writes_are_compared_within_each_round() -> None:
    report = report_of({"island": measured(1.0, 9.0, 2.0), "etcd": measured(2.0, 10.0, 8.0)})
    assert report.figures == {"peers.write_over_etcd": [0.5, 0.9, 0.25]}
    assert "0.50 ×" in shown(report)


def test_the_chart_has_a_bar_to_scale_for_each_measured_figure() -> None:
    dbos = Measured("1.0", [[5.0, 5.0]], [400.0])
    report = report_of({"island": measured(1.0, failover_ms=25.0), "dbos": dbos})
    chart = ElementTree.fromstring(draw(report.details))
    _background, *bars = (int(each.attrib["width"]) for each in chart.findall("{*}rect"))
    assert bars == [BAR / 5, BAR, BAR, BAR / 5, BAR, BAR]
    texts = [each.text for each in chart.findall("{*}text")]
    assert "30,000" in texts and "etcd" not in texts
    assert texts.count("not measured") == 2
