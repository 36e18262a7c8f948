"""Detached steps and checkpoints, on the test island."""

import asyncio
import pickle
import sys
import threading
from contextlib import suppress
from unittest import mock

import pytest

import paxos_ray
from paxos_ray import context, step, testing, workflow
from paxos_ray.durable.runtime.detached.detached import AttemptProcess
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.machines.actors.schema.keys import encode_key
from tests.durable.runtime.detached.trainings import (
    allow,
    checkpoint_of,
    island_map,
    nothing_is_left,
    size_of_steps,
    started,
    starts,
    states,
    steps_of,
    train,
)
from tests.support.soon import SOON_S, until

detached = step.options(detached=True)


def stubborn():
    started()
    context().emit("begun")
    while not island_map("gates").get("open"):
        pass
    island_map("order").put("booked", 1)
    return "booked"


def fail_after_checkpoint():
    done = context().last_checkpoint or 0
    context().emit(done)
    context().checkpoint(done + 1)
    if done < 2:
        raise ConnectionError(done)
    return done


async def echo(value):
    await asyncio.to_thread(context().checkpoint, value)
    return context().last_checkpoint


def undo():
    return island_map("order").get("booked")


class Job:
    @workflow
    async def perform(self, options, function, *args):
        return await step.options(**options)(function, *args)

    @workflow
    async def saga(self):
        try:
            await detached(stubborn)
        except asyncio.CancelledError:
            return await step(undo)

    @workflow
    async def unpicklable(self):
        return await detached(print, threading.Lock())


@pytest.fixture
def local():
    with testing.island() as local:
        yield local


@pytest.fixture
def jobs(local):
    return local.actors("jobs", Job)


def start(jobs, function, *args, **options):
    return jobs["a"].perform.start({"detached": True, **options}, function, *args)


def test_a_detached_step_outlives_hosts_and_deployments(local, jobs):
    class Job:
        @workflow
        async def perform(self, options, function, *args):
            return await step(function, *args), "by new code"

    run = start(jobs, train, 3)
    allow(local, run, 1)
    local.kill_hosts()
    allow(local, run, 2)
    local.actors("jobs", Job)
    assert states(run) == ["running"]
    local.map("gates").put("epochs", 3)
    assert run.result(SOON_S) == ("trained", "by new code")
    assert (starts(local), states(run)) == (1, ["completed"])
    assert [item.value for item in run.follow()] == [0, 1, 2]
    assert nothing_is_left(local)


def test_the_outcome_from_a_process_of_release_0_11_is_accepted(local, jobs, monkeypatch):
    """Such a process can outlast any number of upgrades. These are the calls that it sends."""
    has_claimed = threading.Event()
    may_finish = threading.Event()

    def run_as_released(process, owns_process=False):
        client = process._client
        name = tuple(process._job.name)
        client.write(("jobs", "actors.claim_attempt", (name, "old", "node", 1))).result(SOON_S)
        has_claimed.set()
        assert may_finish.wait(SOON_S)
        record, _, _, _ = client.read(("jobs", "actors.attempt", (name,))).result(SOON_S)
        assert "old" in record
        entry = "result", process._job.step, pickle.dumps("trained"), 0, "", 0, 0, 0
        entry += (), (), (), (), (), False, 0, (), False, (), False
        outcome = pickle.dumps((entry, [], True, False, 0), 5)
        report = name, "old", 1, [], b"", outcome
        client.write(("jobs", "actors.report_attempt", report)).result(SOON_S)

    monkeypatch.setattr(AttemptProcess, "run", run_as_released)
    run = start(jobs, train, 3)
    assert has_claimed.wait(SOON_S)
    for _ in range(2):
        local.kill_hosts()
        local.actors("jobs", Job)
    may_finish.set()
    assert run.result(SOON_S) == "trained"
    assert [len(each.attempts) for each in run.steps()] == [1]


def test_an_outcome_waits_for_the_next_host(local, jobs):
    local.map("gates").put("epochs", 1)
    with local.kill_at(train) as kills:
        run = start(jobs, train, 1)
    assert (run.result(SOON_S), kills, starts(local)) == ("trained", ["train"], 1)


@pytest.mark.parametrize("is_detached", [True, False])
def test_a_lost_attempt_resumes_from_its_checkpoint(local, jobs, is_detached):
    run = start(jobs, train, 3, detached=is_detached)
    allow(local, run, 2)
    local.kill_detached_steps() if is_detached else local.kill_hosts()
    local.map("gates").put("epochs", 3)
    assert run.result(SOON_S) == "trained"
    assert states(run) == ["lost", "completed"]
    assert [item.value for item in run.follow()] == [0, 1, 2]
    assert [value for _, value, _ in local.map("starts").prefix("")[0]] == [1, 1]
    assert nothing_is_left(local)


@pytest.mark.parametrize("is_detached", [True, False])
def test_a_checkpoint_outlives_failed_attempts_and_a_retry(local, jobs, is_detached):
    run = start(jobs, fail_after_checkpoint, detached=is_detached, attempts=2, pause_s=1e-6)
    with pytest.raises(ConnectionError, match="1"):
        run.result(SOON_S)
    run.retry()
    assert run.result(SOON_S) == 2
    assert [item.value for item in run.follow()] == [0, 1, 2]
    assert nothing_is_left(local)


def test_deleting_a_failed_run_frees_its_checkpoint(local, jobs):
    run = start(jobs, fail_after_checkpoint)
    with pytest.raises(ConnectionError):
        run.result(SOON_S)
    assert checkpoint_of(local) == 1
    run.delete()
    assert nothing_is_left(local)


@pytest.mark.parametrize("is_detached", [True, False])
def test_a_coroutine_has_checkpoints(jobs, is_detached):
    assert start(jobs, echo, {"a": 1}, detached=is_detached).result(SOON_S) == {"a": 1}


@pytest.mark.parametrize("is_detached", [True, False])
def test_many_checkpoints_take_the_space_of_one(local, jobs, is_detached):
    def save(count):
        for number in range(count):
            context().checkpoint(f"{number:5}")
        raise ValueError

    sizes = []
    for count in (1, 200):
        run = start(jobs, save, count, detached=is_detached)
        with pytest.raises(ValueError):  # noqa: PT011
            run.result(SOON_S)
        entries = local._server.query("jobs", "actors.run_page", encode_key("a"), run.id, False, 0)[
            2
        ]
        sizes.append((entries, size_of_steps(local)))
        run.delete()
    assert sizes[0] == sizes[1]


def test_output_without_a_checkpoint_is_reset(local, jobs):
    run = start(jobs, stubborn)
    until(lambda: run.status().outputs == 1)
    local.kill_detached_steps()
    until(lambda: run.status().outputs == 3)
    local.map("gates").put("open", True)
    assert [(item.value, item.is_reset) for item in run.follow()] == [
        *[("begun", False), (None, True), ("begun", False)]
    ]


@pytest.mark.parametrize("is_detached", [True, False])
def test_a_silent_attempt_is_given_up(local, jobs, is_detached):
    run = start(jobs, train, 9, detached=is_detached, silence_s=600)
    for epochs in (1, 2):
        allow(local, run, epochs)
        until(lambda: not is_detached or reports_seen(local) >= reports_made(local))
        local.advance(500_000, hanging=train)
    assert states(run) == ["running"]
    local.advance(101_000, hanging=train)
    with pytest.raises(paxos_ray.TimedOut, match="600 s without a checkpoint"):
        run.result(SOON_S)


def reports_made(local):
    ((_, record),) = steps_of(local).attempts()
    return record.reports


def reports_seen(local):
    services = local._hosts._services.values()
    return max(each.reports for host in services for each in host.host.turns.runs.steps.running)


@pytest.mark.parametrize("kills_host", [False, True])
def test_cleaning_up_waits_for_a_detached_step(local, jobs, kills_host):
    run = jobs["a"].saga.start()
    until(lambda: run.status().outputs)
    if kills_host:
        local.kill_hosts()
    run.cancel()
    until(lambda: len(run.steps()) == 2)
    local.map("gates").put("open", True)
    assert run.result(SOON_S) == 1
    assert run.steps()[0].attempts[0].is_late
    assert nothing_is_left(local)


def test_a_cancelled_step_is_asked_to_stop(local, jobs):
    run = start(jobs, train, 9)
    allow(local, run, 1)
    run.cancel()
    assert nothing_is_left(local)
    assert (run.status().state, states(run)) == ("cancelled", ["cancelled"])


@pytest.mark.parametrize("how", ["cancel", "force", "delete actor", "retire"])
def test_no_process_is_left_behind(local, jobs, how):
    run = start(jobs, stubborn, grace_s=5)
    until(lambda: run.status().outputs)
    if how == "retire":
        local.retire("jobs")
        until(lambda: not local._hosts.processes.clients)
        return
    jobs.delete("a", force=True) if how == "delete actor" else run.cancel(force=how == "force")
    until(lambda: run.status().has_ended)
    local.kill_hosts()
    assert local._hosts.processes.clients
    local.advance(5_000)
    assert nothing_is_left(local)


def test_the_next_attempt_waits_until_the_former_is_gone(local, jobs):
    run = start(jobs, stubborn, timeout_s=10, attempts=2, grace_s=60)
    until(lambda: run.status().outputs)
    local.advance(11_000, hanging=stubborn)
    until(lambda: len(states(run)) == 2)
    local.kill_hosts()
    until(lambda: any(event.kind == "resume" for event in run.history().events))
    assert starts(local) == 1
    local.kill_detached_steps()
    until(lambda: starts(local) == 2)
    local.map("gates").put("open", True)
    assert run.result(SOON_S) == "booked"


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"ray_options": 1}, "must be a dict"),
        ({"ray_options": {"name": "x"}}, "cannot have name"),
        ({"ray_options": {"max_retries": 3}}, "use attempts"),
        ({"ray_options": {"num_gpus": "one"}}, "GPU"),
        ({"ray_options": {"resources": {"TPU": -1}}}, "below 0"),
        ({"detached": "yes"}, "detached"),
        ({"silence_s": -1}, "silence_s"),
    ],
)
def test_bad_options_are_rejected(options, text):
    with pytest.raises(paxos_ray.InvalidArgument, match=text):
        step.options(**options)


def test_ray_options_need_a_detached_step(jobs):
    with pytest.raises(paxos_ray.InvalidArgument, match="detached=True"):
        start(jobs, print, detached=False, ray_options={"num_gpus": 1}).result(SOON_S)


def test_a_call_that_cannot_be_pickled_fails_its_step(local, jobs):
    with pytest.raises(paxos_ray.InvalidArguments, match="cannot be pickled"):
        jobs["a"].unpicklable()
    assert nothing_is_left(local)


@pytest.mark.parametrize("error", ["TooLarge", "InvalidArguments"])
def test_a_bad_checkpoint_changes_nothing(jobs, error):
    def save():
        context().checkpoint(1)
        with pytest.raises(getattr(paxos_ray, error)):
            context().checkpoint(threading.Lock() if error != "TooLarge" else bytes(2 << 20))
        return context().last_checkpoint

    assert start(jobs, save).result(SOON_S) == 1


@pytest.mark.parametrize("is_detached", [True, False])
def test_a_cancelled_attempt_is_not_told_that_it_has_no_checkpoint(local, jobs, is_detached):
    """It would start over, and could overwrite the files of the earlier attempts."""

    def resume():
        if context().attempt == 1:
            context().checkpoint(7)
            raise ConnectionError
        started()
        while not island_map("gates").get("open"):
            pass
        try:
            seen = context().last_checkpoint
        except paxos_ray.TurnCancelled:
            seen = "cancelled"
        island_map("seen").put("value", seen)

    run = start(jobs, resume, detached=is_detached, attempts=2, pause_s=1e-6)
    until(lambda: starts(local))
    run.cancel()
    until(lambda: run.status().has_ended)
    local.map("gates").put("open", True)
    until(lambda: local.map("seen").count())
    assert local.map("seen").get("value") == "cancelled"


def test_a_step_that_exits_is_told_to_return(jobs):
    with pytest.raises(paxos_ray.OperationFailed, match=r"SystemExit: 0\. A step must return"):
        start(jobs, sys.exit, 0).result(SOON_S)


def test_an_exit_in_a_callback_fails_a_coroutine_but_one_in_a_task_can_be_caught(jobs):
    """A signal handler is such a callback."""

    async def leave():
        sys.exit(1)

    async def wait():
        with suppress(SystemExit):
            await asyncio.create_task(leave())
        asyncio.get_running_loop().call_soon(sys.exit, 2)
        await asyncio.Event().wait()

    with pytest.raises(paxos_ray.OperationFailed, match="SystemExit: 2"):
        start(jobs, wait).result(SOON_S)


def test_a_checkpoint_that_cannot_be_loaded_is_named(jobs):
    def resume():
        context().checkpoint(1)
        with mock.patch.object(ActorClass, "load_value", side_effect=LookupError("no class")):
            return context().last_checkpoint

    with pytest.raises(paxos_ray.DoNotRetry, match=r"checkpoint of .* resume .* no class"):
        start(jobs, resume, attempts=5).result(SOON_S)
