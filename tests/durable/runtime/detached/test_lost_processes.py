"""Detached steps whose processes keep dying, or whose nodes are drained, on the test island."""

import asyncio
import time
from contextlib import suppress
from datetime import timedelta
from itertools import pairwise

import pytest

import paxos_ray
from paxos_ray import context, step, testing, workflow
from paxos_ray.durable.status import alarms_of
from paxos_ray.island.viewer import Viewer
from paxos_ray.machines.actors.schema.step_rows import DRAINED
from tests.durable.runtime.detached.trainings import (
    allow,
    island_map,
    nothing_is_left,
    started,
    starts,
    states,
    steps_of,
    train,
)
from tests.support.soon import SOON_S, until

HOUR_MS = 3_600_000


def hang():
    started()
    while not context().is_cancelled:
        time.sleep(0.005)


def save_nothing():
    hang()


def save_the_same():
    context().checkpoint(1)
    hang()


def save_the_same_after_a_call():
    """The checkpoint also counts the calls before it."""
    saved = context().last_checkpoint
    context().island.counter("calls").increment()
    context().checkpoint(saved)
    hang()


def save_an_equal_set():
    """These two numbers are pickled in the order in which they were added."""
    numbers = [0, 8] if island_map("starts").count() % 2 else [8, 0]
    context().checkpoint(set(numbers))
    hang()


def start_over():
    for epoch in range(3):
        context().checkpoint(epoch)
    hang()


def save_when_drained():
    """It saves the same checkpoint often, as a sign of life."""
    saved = context().last_checkpoint
    if saved:
        return saved, context().drain_deadline
    context().checkpoint(None)
    started()
    while (deadline := context().drain_deadline) is None:
        context().checkpoint(None)
    for _ in range(3):
        context().checkpoint(None)
    context().checkpoint(deadline - context().now)
    return "it has stayed"


class Job:
    @workflow
    async def perform(self, function, *args, **options):
        return await step.options(detached=True, **options)(function, *args)

    @workflow
    async def go_on(self):
        """Its step ends by a signal or by its deaths, and the run stays open."""
        task = asyncio.create_task(step.options(detached=True)(save_nothing))
        await context().receive("stop")
        task.cancel()
        with suppress(asyncio.CancelledError, paxos_ray.HostCrashed):
            await task
        await context().receive("end")


@pytest.fixture
def local():
    with testing.island() as local:
        yield local


@pytest.fixture
def job(local):
    return local.actors("jobs", Job)["a"]


def alarms(local):
    summary = Viewer(local).read("jobs", "actors.summary")
    return [
        alarm.text
        for alarm in alarms_of("local", "jobs", summary, 0.5)
        if alarm.kind == "step_dying"
    ]


def kill(local, run):
    """Kill the last attempt once it runs."""
    count = len(until(run.steps)[0].attempts)
    until(lambda: starts(local) == count)
    local.kill_detached_steps()
    until(lambda: states(run)[count - 1] != "running")


def kill_and_wait(local, run, times, function):
    for _ in range(times):
        kill(local, run)
        local.advance(HOUR_MS, hanging=function)


def pauses_s(run):
    attempts = run.steps()[0].attempts
    return [
        round((later.began - earlier.ended).total_seconds())
        for earlier, later in pairwise(attempts)
    ]


@pytest.mark.parametrize(
    "function",
    [save_nothing, save_the_same, save_the_same_after_a_call, save_an_equal_set, start_over],
)
def test_deaths_without_progress_get_pauses_and_then_fail_the_step(local, job, function):
    run = job.perform.start(function)
    kill_and_wait(local, run, 5, function)
    with pytest.raises(paxos_ray.HostCrashed, match="5 of its processes"):
        run.result(SOON_S)
    assert pauses_s(run) == [0, 1, 2, 4]
    run.delete()
    assert nothing_is_left(local)


def test_repeated_deaths_use_up_attempts(local, job):
    run = job.perform.start(save_nothing, attempts=3, pause_s=60, max_pause_s=500)
    kill_and_wait(local, run, 3, save_nothing)
    local.kill_hosts()
    kill_and_wait(local, run, 4, save_nothing)
    with pytest.raises(paxos_ray.HostCrashed, match="7 of its processes"):
        run.result(SOON_S)
    assert states(run) == [*["lost"] * 4, *["failed"] * 3]
    assert pauses_s(run) == [0, 60, 120, 240, 480, 500]


def test_a_retry_resets_the_count(local, job):
    run = job.perform.start(save_the_same)
    kill_and_wait(local, run, 5, save_the_same)
    run.retry()
    until(lambda: len(states(run)) == 6)
    kill(local, run)
    assert states(run)[5:] == ["lost", "running"]


def test_a_changed_checkpoint_clears_the_alarm_and_resets_the_count(local, job):
    run = job.perform.options(run_id="r").start(train, 2)
    kill_and_wait(local, run, 2, train)
    assert not alarms(local)
    kill(local, run)
    (alarm,) = alarms(local)
    assert alarm.startswith("step train of run 'r' of jobs['a'] has lost 3 processes")
    local.advance(HOUR_MS, hanging=train)
    allow(local, run, 1)
    assert not alarms(local)
    kill_and_wait(local, run, 4, train)
    local.map("gates").put("epochs", 2)
    assert run.result(SOON_S) == "trained"
    assert pauses_s(run) == [0, 1, 2, 0, 1, 2, 4]
    assert nothing_is_left(local)


@pytest.mark.parametrize("how", ["cancelled in a pause", "failed"])
def test_the_alarm_clears_with_the_step_although_its_run_continues(local, job, how):
    run = job.go_on.start()
    kill_and_wait(local, run, 2, save_nothing)
    kill(local, run)
    assert alarms(local)
    if how == "failed":
        local.advance(HOUR_MS, hanging=save_nothing)
        kill_and_wait(local, run, 2, save_nothing)
    else:
        run.signal("stop")
    until(lambda: not alarms(local))
    assert not run.status().has_ended


def test_a_drained_step_saves_and_moves(local, job):
    run = job.perform.start(save_when_drained)
    until(lambda: starts(local))
    local.drain_detached_steps(timedelta(seconds=20))
    assert run.result(SOON_S) == (timedelta(seconds=20), None)
    assert states(run) == ["lost", "completed"]
    assert run.steps()[0].attempts[0].error == "its node local was drained"
    assert nothing_is_left(local)


@pytest.mark.parametrize("end", ["at the deadline", "with its node"])
def test_drains_are_no_deaths(local, job, end):
    run = job.perform.start(save_nothing)
    for count in range(1, 8):
        until(lambda count=count: starts(local) == count)
        local.drain_detached_steps(1_000)
        until(lambda: is_drain_noted(local))
        local.advance(999, hanging=save_nothing)
        assert states(run)[count - 1] == "running"
        if end == "with its node":
            local.kill_detached_steps()
        else:
            local.advance(1, hanging=save_nothing)
    until(lambda: states(run) == [*["lost"] * 7, "running"])
    assert {each.error for each in run.steps()[0].attempts[:-1]} == {"its node local was drained"}
    assert not alarms(local)


def test_an_outcome_is_reported_although_the_deadline_has_passed(local, job):
    """The function returns while its process waits for a response from the island."""
    run = job.perform.start(save_nothing)
    until(lambda: starts(local))
    local.drain_detached_steps(1_000)
    until(lambda: is_drain_noted(local))
    (process,) = local._hosts.processes.attempts.values()
    reports, answer = process._reports, process._reports.answer

    def answer_late(plain, now_ms):
        process._report(
            process._attempt, process._steps._outcomes.success(process._attempt, "done")
        )
        answer(plain, now_ms + 1_000)

    reports.answer = answer_late
    until(lambda: states(run)[0] != "running")
    assert states(run) == ["completed"]


def is_drain_noted(local):
    ((_, record),) = steps_of(local).attempts()
    return record.shortage == DRAINED
