"""Locks, semaphores and items that are held during a `with` block, and errors if they are lost."""

import asyncio
import threading
from typing import Any

import pytest

from paxos_ray import InvalidArgument, NotHeld, OutcomeUnknown, testing
from paxos_ray.handles.locks import Semaphore
from paxos_ray.handles.queue import Queue
from tests.handles.scripted_island import Island, lock

SOON_S = 30.0
ENDED = OutcomeUnknown("the session has ended")


def given_back(island: Island) -> list[Any]:
    return [arguments[0] for method, arguments in island.called if method in ("release", "ack")]


def test_invalid_timeouts_are_rejected_before_the_block_is_entered() -> None:
    with pytest.raises(InvalidArgument):
        lock(Island()).held(timeout_s=-1)


def test_locks_and_semaphores_are_context_managers() -> None:
    island = Island(("acquire", (True, 7)), ("release", None), ("acquire", (True, 8)))
    island.script[1] = ("release", ())
    island.script += [("release", ())]
    with lock(island) as token:
        assert token == 7

    async def enter() -> None:
        async with Semaphore(island, "x") as token:  # type: ignore[arg-type]
            assert token == 8

    asyncio.run(enter())
    assert [method for method, _ in island.called] == ["acquire", "release"] * 2


def test_threads_that_share_a_context_manager_release_their_own_tokens() -> None:
    island = Island(*[("acquire", (True, number)) for number in (1, 2)], *[("release", ())] * 2)
    held = Semaphore(island, "x").held()  # type: ignore[arg-type]
    first_left = threading.Event()
    inside = threading.Event()

    def second() -> None:
        with held as token:
            assert token == 2
            inside.set()
            first_left.wait(SOON_S)

    thread = threading.Thread(target=second)
    with held as token:
        assert token == 1
        thread.start()
        assert inside.wait(SOON_S)
    assert given_back(island) == [1]
    first_left.set()
    thread.join(SOON_S)
    assert given_back(island) == [1, 2]


def test_tasks_that_share_a_context_manager_release_their_own_tokens() -> None:
    island = Island(*[("acquire", (True, number)) for number in (1, 2)], *[("release", ())] * 2)
    held = Semaphore(island, "x").held()  # type: ignore[arg-type]

    async def both() -> None:
        first_left, inside = asyncio.Event(), asyncio.Event()

        async def second() -> None:
            async with held as token:
                assert token == 2
                inside.set()
                await first_left.wait()

        async with held as token:
            assert token == 1
            task = asyncio.create_task(second())
            await inside.wait()
        assert given_back(island) == [1]
        first_left.set()
        await task

    asyncio.run(both())
    assert given_back(island) == [1, 2]


def test_a_task_may_leave_a_block_that_another_has_entered() -> None:
    """An `AsyncExitStack` may do that."""
    island = Island(("acquire", (True, 1)), ("release", ()))
    held = lock(island).held()

    async def both() -> None:
        await asyncio.create_task(held.__aenter__())
        await asyncio.create_task(held.__aexit__(None, None, None))

    asyncio.run(both())
    assert given_back(island) == [1]


@pytest.mark.parametrize("error", [NotHeld("7 is held no more"), ENDED])
def test_a_lock_that_was_lost_during_the_block_raises_not_held(error: Exception) -> None:
    message = r"^Lock\('x' of island 'scripted'\): 7 was lost before the end of the `with` block"
    with (
        pytest.raises(NotHeld, match=message),
        lock(Island(("acquire", (True, 7)), ("release", error))),
    ):
        pass
    with pytest.raises(ZeroDivisionError), lock(Island(("acquire", (True, 7)), ("release", error))):
        raise ZeroDivisionError


def test_whether_an_item_was_acknowledged_stays_unknown() -> None:
    """The item may be finished, or may be delivered again."""
    island = Island(("claim", (True, 7, (1, "a", 0, 1))), ("acknowledge", ENDED))
    with pytest.raises(OutcomeUnknown), Queue(island, "x").taking() as taken:  # type: ignore[arg-type]
        assert taken.value == "a"


def test_a_context_manager_that_is_reused_leaks_nothing() -> None:
    with testing.island() as shop:
        jobs = shop.queue("jobs")
        jobs.put_many(["one", "two"])
        taking = jobs.taking()
        with taking:
            pass
        with taking as job:
            jobs.bury(job)
        assert (taking._held, taking._blocks, len(jobs.dead())) == ({}, {}, 1)
