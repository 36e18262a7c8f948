"""Ray's tasks and actors behave in steps as they do elsewhere, or an error says why not."""

import asyncio
import logging
import os
import socket
import time
from pathlib import Path

import pytest
import ray
from ray.exceptions import RayActorError, RayTaskError

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.chaos import kill
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]


def job_class() -> type:
    def add_line(trace, line):
        with trace.open("a") as file:
            print(line, file=file)

    @ray.remote(num_cpus=0)
    def train(trace):
        try:
            add_line(trace, "began")
            while True:
                time.sleep(0.01)
        finally:
            time.sleep(0.3)  # it saves its weights
            add_line(trace, "saved")

    @ray.remote(num_cpus=0)
    def block(trace):
        add_line(trace, os.getpid())
        near, _far = socket.socketpair()
        near.recv(1)  # Ray cannot interrupt this

    @ray.remote(num_cpus=0)
    def ask_for_context():
        context()

    @ray.remote(num_cpus=0)
    class Model:
        def __init__(self, gate=None):
            while ray.get_runtime_context().was_current_actor_reconstructed and not gate.exists():
                time.sleep(0.01)  # it loads its weights

        def pid(self):
            return os.getpid()

    async def directly(trace):
        await train.remote(trace)

    async def in_gather(trace):
        await asyncio.gather(train.remote(trace))

    async def in_a_group(trace):
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.wait_for(train.remote(trace), 600))

    async def blocking(trace):
        await block.remote(trace)

    forms = {each.__name__: each for each in (directly, in_gather, in_a_group, blocking)}

    def warnings_of_creating(options):
        """A step's result is pickled after it has returned, so the handler stays."""
        handler = logging.Handler()
        handler.emit = lambda record: add_line(options["trace"], record.getMessage())
        logging.getLogger("paxos_ray").addHandler(handler)
        return {"model": Model.options(lifetime=options["lifetime"]).remote()}

    class Job:
        @workflow
        async def fit(self, form, trace, grace_s=30):
            try:
                await step.options(grace_s=grace_s)(forms[form], trace)
            finally:
                await step(add_line, trace, "cleaned up")

        @workflow
        async def starve(self):
            await step.options(timeout_s=0.5)(train.options(resources={"absent": 1}).remote, None)

        @workflow
        async def use_context(self):
            try:
                await step(ask_for_context.remote)
            except RayTaskError as error:
                return isinstance(error, paxos_ray.NoContext), str(error)

        @workflow
        async def fail_detached(self):
            retrying = step.options(attempts=2, retry_on=lambda error: "context" in str(error))
            try:
                await retrying.options(detached=True)(lambda: ray.get(ask_for_context.remote()))
            except RayTaskError as error:
                return isinstance(error, paxos_ray.NoContext)

        @workflow
        async def create(self, **options):
            made = await step(warnings_of_creating, options)
            await step(ray.kill, made["model"])

        @workflow
        async def outlast(self, gate):
            def start():
                options = {"name": "model", "max_restarts": -1, "lifetime": "detached"}
                return Model.options(**options).remote(gate)

            model = await step(start)
            patient = step.options(attempts=60, pause_s=1, max_pause_s=5, retry_on=RayActorError)
            context().emit(await patient(model.pid.remote))
            await context().receive("go")
            try:
                return await patient(model.pid.remote)
            finally:
                await step(ray.kill, model)

    return Job


@pytest.fixture(scope="module")
def jobs(cluster):
    island = paxos_ray.launch("ray-steps", 1, parliament_floor=1)
    yield island.actors("jobs", job_class(), hosts=1)
    island.shutdown()


@pytest.fixture
def job(jobs, request):
    return jobs[request.node.name]


@pytest.fixture
def trace(tmp_path):
    (path := tmp_path / "trace").touch()
    return path


@pytest.mark.parametrize("form", ["directly", "in_gather", "in_a_group"])
def test_a_task_that_a_coroutine_awaits_is_cancelled_before_the_cleanup(job, form, trace):
    run = job.fit.start(form, trace)
    until(trace.read_text)
    run.cancel()
    until(lambda: run.status().has_ended)
    assert trace.read_text().splitlines() == ["began", "saved", "cleaned up"]


def test_such_a_task_is_killed_after_the_grace(job, trace):
    run = job.fit.start("blocking", trace, 0.2)
    until(trace.read_text)
    pid = int(trace.read_text())
    run.cancel()
    until(lambda: not Path(f"/proc/{pid}/cwd").exists())


def test_a_timeout_says_that_the_wait_for_resources_counts(job):
    with pytest.raises(paxos_ray.TimedOut, match=r"waited for resources.*detached=True"):
        job.starve.start().result(SOON_S)


def test_context_in_a_task_names_detached_steps(job):
    is_no_context, text = job.use_context.start().result(SOON_S)
    assert is_no_context
    assert "detached=True" in text


def test_a_detached_step_has_the_same_errors_and_attempts(job):
    run = job.fail_detached.start()
    assert run.result(SOON_S)
    assert len(run.steps()[0].attempts) == 2


def test_a_step_that_returns_an_actor_gets_a_warning_unless_that_is_detached(job, trace):
    job.create.start(lifetime="detached", trace=trace).result(SOON_S)
    assert not trace.read_text()
    job.create.start(lifetime=None, trace=trace).result(SOON_S)
    assert 'lifetime="detached"' in trace.read_text()


def test_attempts_outlast_the_restart_of_an_actor(job, tmp_path):
    run = job.outlast.start(gate := tmp_path / "gate")
    first_pid = next(run.follow()).value
    kill(first_pid)
    run.signal("go")
    until(lambda: len(steps := run.steps()) > 2 and steps[2].attempts[0].error)
    gate.touch()
    assert run.result(SOON_S) != first_pid
