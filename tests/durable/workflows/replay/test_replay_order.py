"""asyncio keeps futures in sets. A replay must see them in the same order as the first run."""

import asyncio

import pytest

from paxos_ray.durable.workflows.loop import RunLoop
from tests.durable import outside
from tests.durable.runs import reaches
from tests.support.soon import SOON_S

METHOD = """
    async def same(number):
        return number
    def finished(future, number):
        future.set_result([number])
        return future
    async def pair(number):
        return [number]
    loop = asyncio.get_running_loop()
    futures = [{future} for number in range(24)]
    await asyncio.wait(futures)
    numbers = {numbers}
    # With one key, only their order tells the steps apart.
    results = [(each, await step.options(key="same")(note, each)) for (each,) in numbers]
    await context().receive("go")
    return results
"""

FUTURES = {
    "gather": "asyncio.gather(same(number))",
    "shield": "asyncio.shield(pair(number))",
    "create_future": "finished(loop.create_future(), number)",
    "mixed": "asyncio.gather(same(number)) if number % 2 else asyncio.create_task(pair(number))",
}
OTHERS = {
    "create_task": "asyncio.create_task(pair(number))",
    "Future": "finished(asyncio.Future(), number)",
    "Task": "asyncio.Task(pair(number))",
}


def check_replay(island, run):
    reaches(run, "waiting")
    island.kill_hosts()
    run.signal("go")
    assert sorted(run.result(SOON_S)) == [(number, number) for number in range(24)]
    assert len(outside.notes) == 24


@pytest.mark.parametrize("kind", [*FUTURES, *OTHERS])
def test_as_completed_has_finished_futures_in_the_order_of_its_argument(island, start, kind):
    numbers = "[await each for each in asyncio.as_completed(futures)]"
    check_replay(island, start(METHOD.format(future=(FUTURES | OTHERS)[kind], numbers=numbers)))
    assert outside.notes == list(range(24))


@pytest.mark.parametrize("kind", FUTURES)
@pytest.mark.parametrize(
    "numbers",
    [
        "[each.result() for each in (await asyncio.wait(futures))[0]]",
        "[await each for each in asyncio.as_completed(set(futures))]",
    ],
    ids=["wait", "set"],
)
def test_a_set_of_futures_has_the_same_order_in_a_replay(island, start, kind, numbers):
    check_replay(island, start(METHOD.format(future=FUTURES[kind], numbers=numbers)))


def test_earlier_journals_keep_finished_tasks_in_the_order_of_a_set():
    async def main():
        tasks = [asyncio.create_task(asyncio.sleep(0, number)) for number in range(4)]
        await asyncio.gather(*tasks)
        return [await each for each in asyncio.as_completed(tasks[::-1])]

    loop = RunLoop(0, print, version=2)
    task = loop.create_task(main())
    loop.run()
    assert task.result() == [0, 1, 2, 3]


def test_earlier_journals_keep_that_order_alongside_a_coroutine():
    async def main():
        tasks = [asyncio.create_task(asyncio.sleep(0, number)) for number in range(4)]
        await asyncio.gather(*tasks)
        return [await each for each in asyncio.as_completed([*tasks[::-1], asyncio.sleep(0, 4)])]

    loop = RunLoop(0, print, version=2)
    task = loop.create_task(main())
    loop.run()
    assert task.result() == [0, 1, 2, 3, 4]
