"""A change wakes all tasks that wait for it. A task that comes late misses no change."""

import asyncio

import pytest

from paxos_ray.coordinator.relaying.scheduling import ChangeCounter


def test_a_change_wakes_all_waiting_tasks() -> None:
    async def run() -> list[int]:
        counter = ChangeCounter()
        waiting = [asyncio.ensure_future(counter.wait(0, 60.0)) for _ in range(3)]
        await asyncio.sleep(0)
        assert not any(each.done() for each in waiting)
        counter.notify()
        return list(await asyncio.gather(*waiting))

    assert asyncio.run(run()) == [1, 1, 1]


def test_a_task_that_has_missed_a_change_does_not_wait() -> None:
    async def run() -> int:
        counter = ChangeCounter()
        counter.notify()
        counter.notify()
        return await counter.wait(1, 60.0)

    assert asyncio.run(run()) == 2


def test_a_timeout_ends_the_wait() -> None:
    async def run() -> int:
        return await ChangeCounter().wait(0, 0.01)

    assert asyncio.run(run()) == 0


@pytest.mark.parametrize("iterations", range(4))
def test_a_change_does_not_hide_a_cancellation(iterations: int) -> None:
    async def run() -> None:
        counter = ChangeCounter()
        waiting = asyncio.ensure_future(counter.wait(0, 60.0))
        await asyncio.sleep(0.01)
        counter.notify()
        for _ in range(iterations):
            await asyncio.sleep(0)
        was_waiting = waiting.cancel()
        await asyncio.wait([waiting])
        assert waiting.cancelled() is was_waiting

    asyncio.run(run())
