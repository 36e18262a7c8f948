"""A start warns if its id belongs to a run that only downtime has kept from expiring."""

import asyncio
import time

import pytest

import paxos_ray
from paxos_ray import context, step
from tests.embedding.owners import Programs
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

WARNING = "started nothing"


def daily(method="build"):
    reports = paxos_ray.attach("shop").actors("reports")
    return getattr(reports["sales"], method).options(run_id="daily")


def start_daily():
    daily().start()


class Report:
    @paxos_ray.workflow
    async def build(self):
        return "built"

    @paxos_ray.workflow
    async def fail(self):
        raise ValueError("no data")

    @paxos_ray.workflow
    async def wait(self):
        await context().receive("go")

    def from_method(self, target):
        target.build.options(run_id="daily").start()

    @paxos_ray.workflow
    async def from_workflow(self, target):
        target.build.options(run_id="daily").start()

    @paxos_ray.workflow
    async def from_step(self):
        await step(start_daily)

    @paxos_ray.workflow
    async def twice(self):
        await step(start_daily)
        await context().receive("go")
        await step(start_daily)


@pytest.fixture
def restart(embed, monkeypatch):
    def restart(days_off=0, **options):
        embed().shutdown()
        time_ns = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + int(days_off * 86_400e9))
        return embed().actors("reports", Report, **options)

    return restart


def test_a_start_warns_before_it_returns_and_the_advice_works(restart, caplog):
    restart()
    daily().start().result(SOON_S)
    restart(days_off=3.1)
    run = daily().start()
    (warning,) = caplog.messages
    assert all(part in warning for part in (WARNING, "'daily'", "3 days", "keep_runs_s"))
    number = run.status().number
    run.delete()
    assert daily().start().status().number > number


CLIENT = """
time_ns = time.time_ns
time.time_ns = lambda: time_ns() + 3 * 86_400 * 10**9
reports = paxos_ray.attach("shop", storage="state").actors("reports")
reports["sales"].build.options(run_id="daily").start()
"""


def test_a_short_script_in_another_process_warns(restart, tmp_path):
    restart()
    daily().start().result(SOON_S)
    restart(days_off=3)
    with Programs(tmp_path) as programs:
        programs.write("client.py", CLIENT)
        assert programs.start("client.py").wait() == 0, programs.output
        assert WARNING in programs.output


STARTS = {
    "async": lambda _: asyncio.run(daily().start_async()),
    "remote": lambda _: daily().start.remote(),
    "method": lambda reports: reports[1].from_method(reports["sales"]),
    "workflow": lambda reports: reports[1].from_workflow(reports["sales"]),
    "step": lambda reports: reports[1].from_step(),
}


@pytest.mark.parametrize("kind", STARTS)
def test_every_kind_of_start_warns(restart, caplog, kind):
    restart()
    daily().start().result(SOON_S)
    STARTS[kind](restart(days_off=3))
    until(lambda: WARNING in caplog.text)
    assert len(caplog.records) == 1


@pytest.mark.parametrize(
    ("method", "days_off", "options", "warns"),
    [
        ("build", 0.5, {}, False),
        ("build", 3, {"keep_runs_s": 7 * 86_400}, False),
        ("wait", 3, {}, False),
        ("fail", 3, {}, False),
        ("fail", 3, {"keep_failed_runs_s": 86_400}, True),
    ],
)
def test_only_an_overdue_run_warns(restart, caplog, method, days_off, options, warns):
    restart(**options)
    run = daily(method).start()
    until(lambda: run.status().state not in ("queued", "running"))
    restart(days_off, **options)
    daily(method).start()
    assert (WARNING in caplog.text) == warns


def test_an_open_parent_may_start_its_child_again(restart, caplog):
    parent = restart()[1].twice.start()
    until(lambda: parent.status().steps)
    daily().start().result(SOON_S)
    parent = restart(days_off=3).run(1, parent.id)
    parent.signal("go")
    parent.result(SOON_S)
    assert not caplog.records
