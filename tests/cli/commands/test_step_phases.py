"""What people and programs see of detached steps, on the test island."""

import asyncio
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.cli.ui import timeline
from paxos_ray.coordinator.maintenance import metrics
from paxos_ray.durable.calling.waiters import Blocking, finish
from paxos_ray.durable.host.steps.step_queue import StepQueue
from paxos_ray.durable.status import alarms_of
from paxos_ray.durable.workflows.reports import read_history
from paxos_ray.island.viewer import Viewer
from paxos_ray.local.processes import LocalStepProcess
from paxos_ray.machines.actors.calls import query_of
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.step_rows import IN_USE, MISSING
from tests.support.soon import SOON_S, until

PLACE = f"in process {os.getpid()} on local"
GPU = {"detached": True, "ray_options": {"num_gpus": 1, "memory": 10**9}}


def train():
    """It ignores a cancellation, and finishes when the test allows that."""
    while not context().island.map("gates").get(f"{context().attempt}"):
        time.sleep(0.005)
    return context().attempt


class Job:
    @workflow
    async def fit(self, *options):
        return await asyncio.gather(*(step.options(**each)(train) for each in options))


class Changed(Job):
    pass


Changed.__name__ = Changed.__qualname__ = "Job"


@pytest.fixture
def jobs(shop):
    return shop.actors("jobs", Job, hosts=1)


@pytest.fixture
def command(jobs, program):
    return lambda command, *words: program("runs", command, "shop", "jobs", *words)


@pytest.fixture
def cluster_has_room(monkeypatch):
    """No process starts until this is set."""
    room = threading.Event()
    start = LocalStepProcess.start

    async def start_later(*args):
        await asyncio.to_thread(room.wait)
        await start(*args)

    monkeypatch.setattr(LocalStepProcess, "start", start_later)
    yield room
    room.set()


def phases(run):
    return [attempt.phase for each in run.steps() for attempt in each.attempts]


def reaches(run, *wanted):
    until(lambda: phases(run) == list(wanted), lambda: phases(run))
    return run


def note_shortage(shop, run, shortage):
    for name, _ in Viewer(shop).read("jobs", "actors.attempts", []):
        run._client.write(("jobs", "actors.note_shortage", (name, shortage, "1 GPU"))).result()


def alarms(shop):
    summary = Viewer(shop).read("jobs", "actors.summary")
    return [alarm.text for alarm in alarms_of("shop", "jobs", summary, 0.5)]


def row_of(run):
    return next(row for row in timeline.rows_of(run.history()) if row.kind == "step")


def test_a_step_is_shown_from_its_start_to_its_end(shop, jobs, command, cluster_has_room):
    run = reaches(jobs["a"].fit.options(run_id="r").start(GPU), "starting")
    assert run.status().waits_for == "the step train; detached: starting"
    assert run.steps()[0].attempts[0].resources == "1 GPU, 1.0 GB of memory"

    note_shortage(shop, run, IN_USE)
    assert "train; detached: waiting for resources (1 GPU)\t" in command("ls").out
    assert "step train, waiting for resources (1 GPU), id " in command("show", "a", "r").out
    assert (alarms(shop), row_of(run).tone, row_of(run).bars[0].state) == ([], "accent", "wait")

    note_shortage(shop, run, MISSING)
    assert run.status().waits_for.endswith("waiting for a node with 1 GPU")
    (alarm,) = alarms(shop)
    assert "step train of run 'r' of jobs['a'] is waiting for a node with 1 GPU" in alarm
    assert row_of(run).tone == "warning"

    cluster_has_room.set()
    reaches(run, "running")
    note_shortage(shop, run, MISSING)  # too late
    assert alarms(shop) == []
    assert run.status().waits_for == f"the step train; detached: running {PLACE}"
    assert row_of(run).bars[0].text == f"running {PLACE}"
    (shown,) = json.loads(command("show", "a", "r", "--json").out)["steps"][0]["attempts"]
    assert (shown["phase"], shown["address"], shown["pid"]) == ("running", "local", os.getpid())

    shop.map("gates").put("1", True)
    assert (run.result(SOON_S), phases(run)) == ([1], [None])


def test_many_steps_are_counted_and_their_alarm_clears_with_their_run(shop, jobs, cluster_has_room):
    run = reaches(jobs["a"].fit.start(GPU, GPU), "starting", "starting")
    note_shortage(shop, run, MISSING)
    assert run.status().waits_for == "2 steps (train); detached: 2 waiting for a node with 1 GPU"
    assert "the oldest of 2 steps" in alarms(shop)[0]
    run.cancel()
    until(lambda: not alarms(shop))


def test_the_places_of_many_steps_are_left_out_of_the_status(jobs):
    run = reaches(jobs["a"].fit.start(*[GPU] * 4), *["running"] * 4)
    assert run.status().waits_for == "4 steps (train); detached: 4 running"


@pytest.mark.parametrize("is_adopted", [False, True])
def test_a_restarted_step_waits_for_its_former_process(shop, jobs, command, is_adopted):
    run = reaches(jobs["a"].fit.options(run_id="r").start(GPU), "running")
    if is_adopted:
        shop.kill_hosts()
    assert command("restart-step", "a", "r", "train").code == 0
    reaches(run, "stopping", "waiting for the former attempt")
    shown = command("show", "a", "r").out
    assert f", stopping {PLACE}: it was restarted" in shown
    assert "attempt 2, waiting for the former attempt's process to end" in shown
    shop.map("gates").put("1", True)
    reaches(run, None, "running")
    shop.map("gates").put("2", True)
    assert run.result(SOON_S) == [2]


def test_a_step_that_has_not_started_can_be_restarted(shop, jobs, cluster_has_room):
    run = reaches(jobs["a"].fit.start(GPU), "starting")
    assert run.restart_step("train")
    reaches(run, None, "starting")
    cluster_has_room.set()
    shop.map("gates").put("2", True)
    assert run.result(SOON_S) == [2]


def test_a_restart_waits_until_the_host_tracks_a_starting_step(jobs, cluster_has_room, monkeypatch):
    matches = []
    restart = StepQueue.restart

    def record_restart(*args):
        matches.append(restart(*args))
        return matches[-1]

    monkeypatch.setattr(StepQueue, "restart", record_restart)
    monkeypatch.setattr(StepQueue, "_must_wait", lambda *_: not matches)
    run = reaches(jobs["a"].fit.start(GPU), "starting")
    assert run.restart_step("train")
    assert (matches[0], sum(matches)) == (0, 1)
    reaches(run, None, "starting")


def test_a_step_that_its_host_keeps_postponing_is_not_restarted(jobs, monkeypatch):
    monkeypatch.setattr(StepQueue, "_must_wait", lambda *_: True)
    monkeypatch.setattr("paxos_ray.durable.workflows.client.run_requests._STARTING_S", 0.2)
    run = reaches(jobs["a"].fit.start(GPU), "starting")
    assert not run.restart_step("train")


def test_a_finished_run_shows_its_leftover_process(jobs):
    run = reaches(jobs["a"].fit.start(GPU), "running")
    run.cancel(force=True)
    assert reaches(run, "stopping").status().waits_for is None


def test_a_run_without_detached_steps_is_read_as_before(shop, jobs):
    reaches(jobs["other"].fit.start(GPU), "running")
    run = reaches(jobs["a"].fit.start({}), None)
    methods = set()

    def ask(method, *arguments):
        methods.add(method.__name__)
        return Blocking(run._client).ask(query_of("jobs", method, *arguments))

    history = finish(read_history(ask, encode_key("a"), run.id))
    assert history.status.waits_for == "the step train"
    assert methods == {"run_with_version", "deployment", "run_page"}
    shop.map("gates").put("1", True)


def test_a_step_counts_once_in_the_metrics_whichever_host_follows_it(shop, jobs):
    def is_counted_once():
        report = SimpleNamespace(
            groups={"jobs": Viewer(shop).read("jobs", "actors.summary")},
            host_activity={id: host.plain() for id, host in jobs.activity().items()},
            citizen_reports=(),
            silent_hosts={},
        )
        return ("steps_running", ("jobs",), 1) in metrics.turn_readings(report, metrics.Totals())

    run = reaches(jobs["a"].fit.start(GPU), "running")
    assert is_counted_once()
    jobs.scale(3)
    shop.actors("jobs", Changed)
    until(is_counted_once)
    shop.map("gates").put("1", True)
    run.result(SOON_S)
    assert not is_counted_once()


def test_a_deployment_that_waits_for_a_step_names_the_option(shop, jobs, caplog, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.actors._WARN_AFTER_S", 0)
    reaches(jobs["a"].fit.start(GPU, {}), "running", None)
    with ThreadPoolExecutor() as pool:
        deployed = pool.submit(shop.actors, "jobs", Changed)
        try:
            until(lambda: "drain_s" in caplog.text)
            with pytest.raises(paxos_ray.TimedOut, match="detached=True"):
                jobs.scale(1, timeout_s=0.01)
        finally:
            shop.map("gates").put("1", True)
        deployed.result(SOON_S)
    assert "(1 left)" in caplog.text
    assert "detached=True" in caplog.text
