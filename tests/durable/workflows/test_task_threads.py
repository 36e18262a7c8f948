"""Event loops that continue in another thread, or run inside another loop's task."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest

from paxos_ray.durable.runtime.actor_loops import ActorLoops
from paxos_ray.durable.workflows.loop import RunLoop


def in_new_thread(function, *args):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *args).result()


@pytest.mark.parametrize("first", [in_new_thread, lambda run: run()], ids=["exited", "running"])
def test_a_run_sees_the_same_tasks_in_any_thread(first):
    def names_seen(first, second):
        loop, seen = RunLoop(0, print), []
        step = loop.create_future()

        async def method():
            async with asyncio.TaskGroup() as group:
                for number in range(20):
                    group.create_task(asyncio.sleep(1), name=str(number))
                await step
                seen.extend(task.get_name() for task in asyncio.all_tasks())
                seen.append(asyncio.current_task().get_name())

        loop.create_task(method(), name="method")
        first(loop.run)
        step.set_result(None)
        second(loop.run)
        loop.unwind()
        return seen

    replayed = names_seen(lambda run: run(), lambda run: run())
    assert len(replayed) == 22
    assert names_seen(first, in_new_thread) == replayed


def test_a_run_can_be_replayed_inside_a_task():
    async def method():
        return asyncio.current_task()

    async def replay():
        outer, loop = asyncio.current_task(), RunLoop(0, print)
        task = loop.create_task(method())
        loop.run()
        assert task.result() is task
        assert asyncio.current_task() is outer

    asyncio.run(replay())


def test_an_actor_that_keeps_its_loop_sees_the_tasks_of_earlier_turns():
    code = SimpleNamespace(hosting=SimpleNamespace(shared_loop=False))
    turn, instance = SimpleNamespace(is_cancelled=False), SimpleNamespace(loop=None, object=None)
    transients = SimpleNamespace(others=(), has_others=lambda _: False)
    loops = ActorLoops(code, transients, "shop", None)

    async def connect():
        return asyncio.create_task(asyncio.sleep(3_600))

    async def disconnect():
        others = asyncio.all_tasks() - {asyncio.current_task()}
        reader.cancel()
        await asyncio.wait([reader])
        return others

    reader = loops.complete(turn, instance, connect())
    with closing(instance.loop):
        assert in_new_thread(loops.complete, turn, instance, disconnect()) == {reader}
