"""Workflows on Ray: its tasks and actors as steps, and runs in backups."""

import asyncio
import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import pytest
import ray

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.chaos import kill
from tests.island.majority_loss import await_lost, kill_but
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

SECRET = "sixteen bytes or more"


def job_class() -> type:
    class Negative(Exception):
        pass

    def checked(number):
        if number < 0:
            raise Negative(number)
        return number

    @ray.remote(num_cpus=0)
    def double(number):
        return 2 * checked(number), ray.get_runtime_context().get_task_name()

    @ray.remote(num_cpus=0)
    def hang(trace):
        try:
            trace.write_text("began")
            while True:
                time.sleep(0.01)
        except KeyboardInterrupt:
            trace.write_text("cancelled")
            raise

    @ray.remote(num_cpus=0)
    def block_once(trace):
        if not trace.exists():
            trace.write_text(str(os.getpid()))
            near, _far = socket.socketpair()
            near.recv(1)  # Ray cannot interrupt this
        return "done"

    def add_line(trace, line):
        with trace.open("a") as file:
            print(line, file=file)

    @ray.remote(num_cpus=0)
    def train(trace):
        if trace.exists():
            return add_line(trace, "again")
        try:
            add_line(trace, "began")
            while True:
                time.sleep(0.01)
        finally:
            time.sleep(1)  # it saves its weights
            add_line(trace, "saved")

    @ray.remote(num_cpus=0)
    class Model:
        async def double(self, number):
            return 2 * checked(number), ray.get_runtime_context().get_task_name()

        async def hang(self, trace):
            try:
                trace.write_text("began")
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                trace.write_text("cancelled")
                raise

    @ray.remote(num_cpus=0)
    def meet_outage(_handle=None):
        response = paxos_ray.Response()

        def interrupt_and_answer():
            while not response.is_awaited:
                time.sleep(0.001)
            response.interrupt(paxos_ray.NoQuorum("there is no majority"))
            while not (response.is_awaited or has_raised):
                time.sleep(0.001)
            response.set_result("waited")

        has_raised = False
        with ThreadPoolExecutor(1) as pool:
            pool.submit(interrupt_and_answer)
            try:
                return response.result()
            except paxos_ray.NoQuorum:
                has_raised = True
                return "raised"

    class Job:
        @workflow
        async def outlast(self):
            first = await step(meet_outage.remote, context().island.counter("paid"))
            return first, await step(meet_outage.remote)

        def use_an_actor(self):
            self.model = Model.remote()

        @workflow
        async def compute(self):
            target = self.model.double if hasattr(self, "model") else double
            plain, _ = await step(target.remote, 1)
            named = await step(target.options(name="named").remote, number=2)
            try:
                await step.options(attempts=2)(target.remote, -3)
            except Negative as error:
                await context().receive("go")
                return plain, named, error.args

        @workflow
        async def wait(self, trace):
            await step((self.model.hang if hasattr(self, "model") else hang).remote, trace)

        @workflow
        async def block(self, trace):
            return await step.options(grace_s=0.5)(block_once.remote, trace)

        @workflow
        async def fit(self, trace):
            try:
                await step(train.remote, trace)
            finally:
                await step(add_line, trace, "cleaned up")

        @workflow
        async def await_reference(self):
            return await double.remote(1)

        @workflow
        async def count(self, counter):
            before = await step(counter.increment)
            context().emit(before)
            return before, await step(counter.increment, await context().receive("go"))

    return Job


@pytest.fixture(scope="module")
def jobs(cluster):
    island = paxos_ray.launch("workflows-on-ray", 1, parliament_floor=1)
    yield island.actors("jobs", job_class(), hosts=1)
    island.shutdown()


@pytest.fixture(params=["task", "actor"])
def job(jobs, request):
    job = jobs[request.node.name]
    if request.param == "actor":
        job.use_an_actor()
    return job


def await_signal_wait(run) -> None:
    until(lambda: (status := run.status()).has_ended or "'go'" in (status.waits_for or ""))
    assert run.status().error is None


def test_a_reply_survives_the_loss_of_its_host(jobs) -> None:
    class Tally:
        @workflow
        async def count(self):
            for number in range(3):
                (await context().request("next")).reply(number)

    tallies = paxos_ray.attach("workflows-on-ray").actors("tallies", Tally, hosts=1)
    run = tallies["a"].count.start()
    assert run.ask("next", idempotency_key="first") == 0
    (host,) = tallies.status().hosts
    os.kill(host.pid, signal.SIGKILL)
    assert asyncio.run(run.ask_async("next", timeout_s=SOON_S)) == 1
    assert run.ask("next", idempotency_key="first") == 0


def test_results_and_errors_of_ray_are_replayed(jobs, job) -> None:
    run = job.compute.start()
    await_signal_wait(run)
    kill(jobs.status().hosts[0].pid)
    run.signal("go")
    assert run.result(SOON_S) == (2, (4, "named"), (-3,))
    steps = run.steps()
    assert [(each.name, len(each.attempts)) for each in steps] == [("double", n) for n in (1, 1, 2)]
    assert "raise Negative(number)" in steps[-1].attempts[-1].error


def test_a_step_that_another_waits_for_starts_beyond_the_limit(jobs) -> None:
    def await_child():
        from paxos_ray.durable.host.steps import step_threads

        with mock.patch.object(step_threads, "MAX_STEP_THREADS", 1):
            return context().actors["child"].take_step.start(int).result()

    class Family:
        @workflow
        async def take_step(self, function=await_child):
            return await step(function)

    family = paxos_ray.attach("workflows-on-ray").actors("family", Family, hosts=1)
    assert family["parent"].take_step(timeout_s=SOON_S) == 0


def test_cancelling_a_run_cancels_its_task(job, tmp_path: Path) -> None:
    run = job.wait.start(trace := tmp_path / "trace")
    until(lambda: trace.exists() and trace.read_text())
    run.cancel()
    with pytest.raises(paxos_ray.RunCancelled):
        run.result(SOON_S)
    until(lambda: trace.read_text() == "cancelled")


@pytest.mark.parametrize(
    ("stop", "later"),
    [
        (paxos_ray.Run.cancel, ["cleaned up"]),
        (lambda run: run.restart_step("train"), ["again", "cleaned up"]),
    ],
    ids=["cancelled", "restarted"],
)
def test_no_step_overtakes_a_task_that_was_stopped(jobs, tmp_path: Path, stop, later) -> None:
    run = jobs["trainer"].fit.start(trace := tmp_path / "trace")
    until(lambda: trace.exists() and trace.read_text())
    stop(run)
    until(lambda: run.status().has_ended)
    assert trace.read_text().splitlines() == ["began", "saved", *later]


def test_a_task_with_a_handle_of_its_step_waits_through_an_outage(jobs) -> None:
    assert jobs["outage"].outlast.start().result(SOON_S) == ("waited", "raised")


def test_awaiting_a_reference_says_to_make_it_a_step(jobs) -> None:
    with pytest.raises(paxos_ray.NestedCall, match=r"Ray reference.*step"):
        jobs["reference"].await_reference.start().result(SOON_S)


def test_a_run_continues_in_a_restored_island_with_a_secret(name: str, tmp_path: Path) -> None:
    options = {"parliament_floor": 1, "secret": SECRET}
    island = paxos_ray.launch(name, 1, **options)
    run = island.actors("jobs", job_class(), hosts=1)["a"].count.start(island.counter("steps"))
    await_signal_wait(run)
    island.backup(tmp_path / "backup")

    restored = paxos_ray.restore(name + "b", tmp_path / "backup", 1, **options)
    copy = restored.actors("jobs").run("a", run.id)
    copy.signal("go", 10)
    assert copy.result(SOON_S) == (1, 11)
    assert [output.value for output in copy.follow()] == [1]
    assert (island.counter("steps").value(), run.status().state) == (1, "waiting")


def test_runs_and_their_callers_continue_after_a_recovery(name: str, tmp_path: Path) -> None:
    def pay(counter, permit):
        count = counter.increment()
        while not permit.exists():
            time.sleep(0.01)
        return count

    class Order:
        @workflow
        async def place(self, counter, permit):
            return await step(pay, counter, permit), await context().receive("go")

    island = paxos_ray.launch(name)
    orders, paid = island.actors("orders", Order, hosts=1), island.counter("paid")
    await_signal_wait(waiting := orders["a"].place.start(paid, tmp_path))
    running = orders["b"].place.start(paid, permit := tmp_path / "permit")
    running.signal("go", "before")
    until(lambda: paid.value() == 2)
    (host,) = orders.status().hosts
    with ThreadPoolExecutor() as callers:
        results = [callers.submit(run.result, SOON_S) for run in (waiting, running)]
        island.settled(timeout_s=SOON_S)
        kill_but(island, 1)
        await_lost(paid)
        island.recover(accept_loss=True)
        until(lambda: host.id not in [each.id for each in orders.status().hosts])
        permit.touch()
        waiting.signal("go", "after")
        assert [each.result() for each in results] == [(1, "after"), (2, "before")]
    assert paid.value() == 2


def test_a_task_that_ignores_its_cancellation_is_killed(jobs, tmp_path: Path) -> None:
    job, trace = jobs["blocked"], tmp_path / "pid"
    run = job.block.start(trace)
    until(lambda: trace.exists() and trace.read_text())
    assert (run.restart_step("block_once"), run.result(SOON_S)) == (True, "done")
    until(lambda: not Path("/proc", trace.read_text(), "cwd").exists())
