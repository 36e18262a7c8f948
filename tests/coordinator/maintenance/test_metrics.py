"""The metrics of an island, and the files that use them."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import pytest
import yaml

from paxos_ray import Divergence, Limit, Position, SharedDisk, launch
from paxos_ray.coordinator.maintenance import metrics
from paxos_ray.coordinator.maintenance.metrics import METRICS, PREFIX, Exporter, Totals, readings
from paxos_ray.wire import messages
from tests.cli.carts import Cart
from tests.support.soon import SOON_S, await_status, is_whole

DOCS = Path(__file__).resolve().parents[3] / "docs"


class Recorder:
    """Takes the place of a metric of Ray."""

    exported: ClassVar[dict[str, dict[tuple[str, ...], float]]] = {}

    def __init__(self, name: str, meaning: str, tags: tuple[str, ...]) -> None:
        self._values = self.exported.setdefault(name.removeprefix(PREFIX), {})
        self._tags = tags

    def set(self, value: float, tags: dict[str, str]) -> None:
        assert tuple(tags) == self._tags
        self._values[tuple(tags.values())[1:]] = value


@pytest.fixture
def exported(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    monkeypatch.setattr(metrics, "Gauge", Recorder)
    monkeypatch.setattr(Recorder, "exported", {})
    return Recorder.exported


@pytest.mark.slow
def test_the_metrics_follow_the_activity_of_an_island(
    cluster: str, name: str, tmp_path: Path, exported: dict[str, Any]
) -> None:
    with pytest.warns(SharedDisk) as warned:
        island = launch(name, storage=str(tmp_path))
    assert {each.filename for each in warned if each.category is SharedDisk} == {__file__}
    exporter, totals = Exporter(name), Totals()
    queue: Any = SimpleNamespace(answered={messages.WRITE: 7, messages.READ: 2})
    meter: Any = SimpleNamespace(write_s=[0.1, 0.3, 0.2])

    def export() -> None:
        report = island.ask("survey", time.monotonic() + SOON_S, False, 30.0)
        exporter.export(readings(report, queue, meter, totals))

    island.counter("sold").increment(1)
    limits = {"bank": Limit(at_once=2, per_minute=9), "mail": Limit(rate=5, period_s=1)}
    island.actors("carts", Cart, hosts=1, limits=limits)["ann"].add("rope")
    await_status(island, lambda s: (seen := s.actors[0].hosts[0].activity) and seen.methods)
    island.counter("sold").value.options(consistency="eventual")()
    export()
    assert set(exported) == set(METRICS) - {"archive_lag_seconds"}
    assert exported["write_seconds"] == {("0.5",): 0.2, ("0.99",): 0.3}
    assert set(exported["disk_bytes"].values()) == {shutil.disk_usage(tmp_path).total}
    assert 0 < max(exported["free_disk_bytes"].values()) < shutil.disk_usage(tmp_path).total
    assert exported["health"] == {(): 0}
    assert exported["voters"] == {(): 3} and exported["voters_missing"] == {(): 0}
    assert exported["reads_total"] == {("leader",): 2, ("citizen",): 1}
    assert exported["writes_total"] == {(): 7} and exported["sessions"][()] >= 1
    assert exported["actors"] == exported["actor_hosts"] == {("carts",): 1}
    assert exported["actor_turns_total"] == {("carts", "add"): 1}
    assert exported["limit_per_minute"] == {("carts", "bank"): 9}
    assert exported["messages_dead"] == {("carts",): 0, ("(objects)",): 0}
    assert (
        len(exported["storage_writes_total"]) == 3
        and min(exported["storage_writes_total"].values()) > 0
    )
    leader = island.status().citizens[0]
    assert leader.pid is not None
    os.kill(leader.pid, signal.SIGKILL)
    await_status(island, lambda s: is_whole(s) and s.citizens[0].id != leader.id)
    queue.answered[messages.WRITE] = 9
    export()
    assert exported["leader_changes_total"][()] >= 1 and exported["writes_total"] == {(): 9}
    assert exported["write_seconds"] == {("0.5",): 0, ("0.99",): 0}, "there were none"
    island.shutdown()


def test_each_divergence_counts_once() -> None:
    totals = Totals()
    found = [Divergence(Position(1, entry), "orders", ("b",), True) for entry in range(3)]
    for listed in (found[:2], found[:2], found[1:]):
        report: Any = SimpleNamespace(
            leader_history=(), citizen_reports=(), divergences=tuple(listed)
        )
        totals.add(report)
    assert totals.divergences == 3


def test_the_dashboard_and_the_alerts_use_metrics_that_exist() -> None:
    known = {f"ray_{PREFIX}{name}" for name in METRICS}
    dashboard = json.loads((DOCS / "grafana.json").read_text())
    shown = " ".join(each["expr"] for panel in dashboard["panels"] for each in panel["targets"])
    assert set(re.findall(r"ray_\w+", shown)) == known
    (group,) = yaml.safe_load((DOCS / "alerts.yaml").read_text())["groups"]
    watched = " ".join(rule["expr"] for rule in group["rules"])
    assert set(re.findall(r"ray_\w+", watched)) <= known
    table = re.findall(r"\| `(\w+)` \| (.*?) \| (.*?) \|", (DOCS / "metrics.md").read_text())
    right = [(name, ", ".join(f"`{t}`" for t in m.tags), m.meaning) for name, m in METRICS.items()]
    assert table == right


def test_ranges_span_three_scrapes_at_the_default_interval() -> None:
    """Prometheus scrapes once a minute. A rate needs two samples, and one scrape may fail."""
    dashboard = json.loads((DOCS / "grafana.json").read_text())
    (window,) = (each for each in dashboard["templating"]["list"] if each["name"] == "window")
    (group,) = yaml.safe_load((DOCS / "alerts.yaml").read_text())["groups"]
    queries = [
        *group["rules"],
        *(each for panel in dashboard["panels"] for each in panel["targets"]),
    ]
    text = " ".join(each["expr"] for each in queries).replace("$window", window["current"]["value"])
    ranges = re.findall(r"\[(.*?)[\]:]", text)
    assert ranges
    for each in ranges:
        assert int(each[:-1]) * {"s": 1, "m": 60, "h": 3600}[each[-1]] >= 180, each


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool, which Prometheus has")
def test_each_alert_fires_at_the_default_interval() -> None:
    cases = Path(__file__).with_name("alerts_test.yaml")
    (group,) = yaml.safe_load((DOCS / "alerts.yaml").read_text())["groups"]
    assert all(rule["alert"] in cases.read_text() for rule in group["rules"])
    command = ["promtool", "test", "rules", str(cases)]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=SOON_S)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_labels_are_exported_in_ascii(exported: dict[str, Any]) -> None:
    """Ray raises an error for any other label, and the remaining metrics would be lost."""
    Exporter("shop").export([("actors", ("Körbe",), 2), ("actors", ("carts",), 3)])
    assert exported["actors"] == {(r"K\xf6rbe",): 2, ("carts",): 3}


def test_ray_accepts_the_labels_of_any_name(cluster: str) -> None:
    Exporter("café").export([("actors", ("购物车",), 1)])
