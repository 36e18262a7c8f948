"""Limits in the commands, on the page and in the metrics."""

import json
import sys

import pytest

from paxos_ray import Limit, step, testing, workflow
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.output.render import only_results
from paxos_ray.cli.ui.actors import group_sheet
from paxos_ray.cli.ui.objects import Request
from paxos_ray.coordinator.maintenance import metrics
from paxos_ray.island.viewer import Viewer

NAME = "[b]<i>:robot:model"


class Job:
    @workflow
    async def ask(self):
        await step.options(limit=NAME)(int)


@pytest.fixture
def shop(monkeypatch):
    """One run has finished, two wait for the rate, and two for `max_runs`."""
    with testing.island("shop") as island:
        monkeypatch.setattr(cluster, "running", lambda _: only_results(sys.stderr))
        monkeypatch.setattr(secret, "attach", lambda _: island)
        jobs = island.actors("jobs", Job, max_runs=2, limits={NAME: Limit(at_once=4, per_minute=1)})
        for key in range(5):
            jobs[key].ask.start()
        island.advance(0)
        yield island


def test_the_command_changes_only_the_bound_that_it_names(shop, program):
    ran = program("actors", "limit", "shop", "jobs", NAME, "--at-once", 7)
    assert f"limit {NAME} of jobs: running 0 of 7, in the last minute 1 of 1, waiting 2" in ran.out
    ran = program("actors", "limit", "shop", "jobs", "max_runs", "--at-once", 3, "--json")
    assert json.loads(ran.out)["limits"]["max_runs"] == {
        "at_once": 3,
        "per_minute": None,
        "running": 3,
        "last_minute": None,
        "waiting": 1,
        **dict.fromkeys(("rate", "period_s", "in_period", "each_tenant")),
        "is_stopped": False,
    }


def test_the_command_sets_any_rate_and_the_bounds_of_tenants(shop, program):
    command = "actors", "limit", "shop", "jobs", "max_runs"
    program(*command, "--each-tenant", "--at-once", 1)
    program(*command, "--each-tenant", "--per-minute", 9)
    ran = program(*command, "--rate", 5, "--period", 86_400)
    line = "2 of 2, begun 0 of 5 in 86,400 s, waiting 2; each tenant 1 at once and 9 in 60 s"
    assert line in " ".join(ran.out.split())
    ran = program(*command, "--at-once", 9, "--json")
    assert json.loads(ran.out)["limits"]["max_runs"]["each_tenant"]["per_minute"] == 9
    program(*command, "--each-tenant", "--lift")
    limit = shop.actors("jobs").status().limits["max_runs"]
    assert (limit.at_once, limit.rate, limit.each_tenant, limit.waiting) == (9, 5, None, 0)


def test_the_command_creates_a_limit_and_can_be_repeated(shop, program):
    for _ in range(2):
        ran = program("actors", "limit", "shop", "jobs", "mail", "--create", "--at-once", 3)
        assert ran.code == 0
    limits = shop.actors("jobs").status().limits
    assert (limits["mail"].at_once, limits[NAME].at_once) == (3, 4)


def test_the_command_stops_and_resumes_a_limit(shop, program):
    assert "admission is stopped" in program("actors", "limit", "shop", "jobs", NAME, "--stop").out
    sheet = group_sheet(Request(Viewer(shop), "jobs", "actors"), 0, 0)
    (table,) = (each for each in sheet.tables if each.title == "Limits")
    assert [row[-1] for row in table.rows] == ["", "admission is stopped"]
    assert "stopped" not in program("actors", "limit", "shop", "jobs", NAME, "--resume").out


def test_the_command_lifts_the_bounds_that_it_does_not_name(shop, program):
    program("actors", "limit", "shop", "jobs", "max_runs", "--lift")
    assert list(shop.actors("jobs").status().limits) == [NAME]
    program("actors", "limit", "shop", "jobs", NAME, "--lift", "--at-once", 7)
    limit = shop.actors("jobs").status().limits[NAME]
    assert (limit.at_once, limit.per_minute) == (7, None)


def test_a_queued_run_is_listed_with_what_it_waits_for(shop, program):
    shop.actors("jobs")[4].ask.start()
    lines = program("runs", "ls", "shop", "jobs", "--state", "queued").out.splitlines()
    assert [line.split("\t")[6] for line in lines] == [
        "waits for its actor",
        "waits for the limit max_runs",
        "waits for the limit max_runs",
    ]


@pytest.mark.parametrize(
    ("words", "code", "says"),
    [
        (["modle", "--at-once", 1], 4, "has no limit 'modle'"),
        ([NAME, "--at-once", 0], 2, "--at-once"),
        ([NAME], 2, "Pass --at-once, --per-minute"),
        (["max_runs", "--rate", 1], 2, "--period"),
        ([NAME, "--rate", 1, "--period", "nan"], 2, "--period"),
        ([NAME, "--stop", "--at-once", 1], 2, "alone"),
        (["mail", "--at-once", 1], 4, "--create"),
        (["mail", "--create", "--stop"], 2, "alone"),
        (["modle", "--stop"], 4, "has no limit 'modle'"),
    ],
)
def test_a_wrong_command_changes_nothing(shop, program, words, code, says):
    before = shop.actors("jobs").status().limits
    ran = program("actors", "limit", "shop", "jobs", *words)
    assert (ran.code, says in ran.err) == (code, True), ran.err
    assert shop.actors("jobs").status().limits == before


def test_the_page_and_the_metrics_show_use_and_queue(shop):
    sheet = group_sheet(Request(Viewer(shop), "jobs", "actors"), 0, 0)
    (table,) = (each for each in sheet.tables if each.title == "Limits")
    assert table.rows == [["max_runs", "2 of 2", "", "2"], [NAME, "0 of 4", "1 of 1", "2"]]
    summary = Viewer(shop).read("jobs", "actors.summary")
    readings = {
        name: value
        for name, tags, value in metrics._store_readings("jobs", summary)
        if tags == ("jobs", NAME) and name in metrics.METRICS
    }
    assert readings == {
        "limit_running": 0,
        "limit_at_once": 4,
        "limit_last_minute": 1,
        "limit_per_minute": 1,
        "limit_waiting": 2,
        "limit_is_stopped": 0,
    }
