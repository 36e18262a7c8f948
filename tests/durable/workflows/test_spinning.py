"""What a method that does not come to rest may cost before its run fails."""

import asyncio
from contextlib import suppress

import pytest

from paxos_ray.durable.workflows import loop as loops
from paxos_ray.durable.workflows.loop import RunLoop


@pytest.mark.parametrize(("version", "rounds"), [(2, range(30_000, 40_000)), (3, range(1_200))])
def test_ignored_cancellations_count_for_more(monkeypatch, version, rounds):
    monkeypatch.setattr(loops, "MAX_CALLBACKS", 100_000)
    loop = RunLoop(0, print, version)

    async def ignore():
        while not loop.is_spinning:
            with suppress(asyncio.CancelledError):
                await loop.create_future()

    def cancel():
        task.cancel()
        loop.call_soon(loop.call_soon, cancel)

    task = loop.create_task(ignore())
    loop.call_soon(cancel)
    loop.run()
    assert loop.is_spinning
    assert task.cancelling() in rounds
    loop.unwind()


def test_cancelled_timers_are_dropped_and_the_others_keep_their_order():
    loop = RunLoop(0, print)
    fired = []
    for number in range(10_000):
        timer = loop.call_later(10_000 - number, fired.append, number)
        if number % 100:
            timer.cancel()
    assert len(loop._timers) < 1_200
    loop.fire(10**8)
    loop.run()
    assert fired == list(range(9_900, -1, -100))
