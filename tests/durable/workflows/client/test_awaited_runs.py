"""The async versions of the methods of runs."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray import context, step
from paxos_ray.client.response import Response
from paxos_ray.durable.calling import waiters
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.handles import ActorMethod
from paxos_ray.machines.actors.runs.values import REFERENCES_MAP
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


def work():
    from tests.durable import outside

    outside.notes.append("work")
    if len(outside.notes) == 1:
        outside.hold("work")
    if len(outside.notes) == 2:
        raise ValueError("the second attempt fails")


async def start_and_signal(actor):
    run = await actor.echo.start_async()
    await run.signal_async("value", "from a step")
    return await run.result_async(SOON_S)


class Job:
    @paxos_ray.workflow
    async def echo(self, value=b""):
        return await context().receive("value") or len(value)

    @paxos_ray.workflow
    async def do(self, other):
        await step(work)
        await other.echo.start_async()
        await context().receive("value")

    @paxos_ray.workflow
    async def delegate(self, first, second):
        run = await first.echo.options(run_id="given").start_async()
        await run.signal_async("value", "from the method")
        with pytest.raises(paxos_ray.NestedCall):
            await run.status_async()
        return await step(run.result_async), await step(start_and_signal, second)


@pytest.fixture
def jobs(island):
    island.actors("jobs", Job, hosts=1)
    island._client.callers.clear()  # as in a process that has not deployed them
    island._client.recipients.clear()
    return paxos_ray.Actors(island._client, "jobs")


@pytest.fixture
def serve(monkeypatch):
    """Runs a coroutine in a loop that has no threads, and must not wait for a response."""
    result_within = Response.result_within

    class NoThreads(ThreadPoolExecutor):
        def submit(self, *arguments):
            pytest.fail("it has used a thread")

    def serve(coroutine):
        with asyncio.Runner() as runner:
            loop = runner.get_loop()
            loop.set_default_executor(NoThreads())

            def checked(*arguments):
                assert asyncio._get_running_loop() is not loop, "it has blocked the loop"
                return result_within(*arguments)

            monkeypatch.setattr(Response, "result_within", checked)
            return runner.run(asyncio.wait_for(coroutine, SOON_S))

    return serve


def test_each_method_that_waits_has_an_async_version_with_its_parameters():
    names = {name for name, _ in inspect.getmembers(paxos_ray.Run, inspect.isfunction)}
    plain = [name for name in names if name[0] != "_" and not name.endswith("_async")]
    methods = [(paxos_ray.Run, name) for name in plain if name != "follow"]
    for owner, name in [*methods, (ActorMethod, "start"), (paxos_ray.Actors, "runs")]:
        twin = getattr(owner, f"{name}_async")
        assert inspect.iscoroutinefunction(twin)
        assert inspect.signature(twin) == inspect.signature(getattr(owner, name))


def test_a_server_steers_a_run_without_threads(jobs, serve):
    async def steer():
        run = await jobs["a"].do.options(run_id="one").start_async(jobs["b"])
        outside.wait("work")
        assert await run.restart_step_async("work")
        outside.release("work")
        with pytest.raises(ValueError, match="second attempt"):
            await run
        assert [each.id for each in await jobs.runs_async("failed")] == ["one"]
        await run.retry_async(from_step="work")
        while not (children := await run.children_async()):
            pass
        assert await children[0].parent_async() == run
        assert [each.state for each in await run.steps_async()] == ["completed"]
        await children[0].signal_async("value", 7, idempotency_key="key")
        assert await children[0].result_async(SOON_S) == 7
        assert await run.cancel_async(children=True)
        with pytest.raises(paxos_ray.RunCancelled):
            await run.result_async()
        assert (await run.history_async()).status == await run.status_async()
        await run.delete_async()
        with pytest.raises(paxos_ray.UnknownRun):
            await run.status_async()

    serve(steer())


@pytest.mark.usefixtures("patient_senders")
def test_they_raise_the_errors_of_the_methods_that_block(island, jobs, serve):
    async def fail():
        with pytest.raises(paxos_ray.InvalidArguments):
            await jobs["a"].echo.start_async(1, 2)
        run = await jobs["a"].echo.options(run_id="one").start_async()
        with pytest.raises(paxos_ray.IdempotencyConflict):
            await jobs["a"].echo.options(run_id="one").start_async(b"other")
        with pytest.raises(paxos_ray.TimedOut, match="has not ended within"):
            await run.result_async(0)
        await run.signal_async("value", 1)
        await run
        assert await run.result_async(0) == 1
        with island.without_quorum(), pytest.raises(paxos_ray.TimedOut):
            await run.status_async(timeout_s=0.01)

    serve(fail())


def test_starts_wait_for_capacity(island, jobs, serve):
    async def start_all():
        return await asyncio.gather(*(jobs[key].echo.start_async() for key in range(20)))

    island._client.flow_control.set_limit(1)
    assert len(serve(start_all())) == len(jobs.runs()) == 20


def test_they_work_in_a_workflow_and_in_its_steps(island, jobs):
    with island.kill_at("start_and_signal"):
        run = jobs["a"].delegate.start(jobs["b"], jobs["c"])
        assert run.result(SOON_S) == ("from the method", "from a step")
    assert [child.key for child in run.children()] == ["b", "c"]


def test_a_large_value_is_sent_and_a_cancelled_start_leaves_none(island, jobs, monkeypatch):
    large = bytes(MESSAGE_BYTES + 1)
    lend = waiters.lend_arguments

    def lend_slowly(*arguments):
        loan = lend(*arguments)
        outside.hold("lent")
        return loan

    def count():
        return island._client.read((REFERENCES_MAP, "map.count", ())).result()

    async def start():
        with monkeypatch.context() as patch:
            patch.setattr(waiters, "lend_arguments", lend_slowly)
            starting = asyncio.create_task(jobs["a"].echo.start_async(large))
            await asyncio.to_thread(outside.wait, "lent")
        assert count() == 1
        starting.cancel()
        await asyncio.wait([starting])
        outside.release("lent")
        await asyncio.to_thread(until, lambda: count() == 0)
        run = await jobs["a"].echo.start_async(large)
        await run.signal_async("value", None)
        return await run

    assert asyncio.run(start()) == len(large)
