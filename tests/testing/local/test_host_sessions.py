"""Each host of a test island has its own session, which outlives it as a process's session does."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray import NotHeld, TimedOut, context, step, workflow
from paxos_ray.testing import LocalIsland
from paxos_ray.wire.settings import SESSION_MS
from tests.durable import outside
from tests.durable.conftest import island as island

pytestmark = pytest.mark.filterwarnings("error::paxos_ray.testing.UnheardError")


def take(lock: Any) -> bool:
    try:
        lock.acquire(timeout_s=0)
    except TimedOut:
        return False
    return True


async def hold_once(lock: Any) -> None:
    from tests.durable import outside

    if not outside.event("held").is_set():
        async with lock.held():
            outside.event("held").set()
            await asyncio.Event().wait()


class Clerk:
    def acquire(self, lock: Any) -> Any:
        return lock.acquire()

    def release(self, lock: Any, token: Any) -> None:
        lock.release(token)

    def count_later(self) -> None:
        from tests.durable import outside

        outside.hold("count")
        context().island.counter("visits").increment(1)

    @workflow
    async def take(self, lock: Any) -> bool:
        return await step(take, lock)

    @workflow
    async def hold(self, lock: Any) -> None:
        await step(hold_once, lock)


def is_free_only_after_the_session(island: LocalIsland, lock: Any) -> bool:
    island.advance(SESSION_MS - 1)
    was_free = take(lock)
    island.advance(2)
    return not was_free and take(lock)


@pytest.mark.parametrize(
    "make", [lambda island: island.lock("till"), lambda island: island.semaphore("tills", 1)]
)
def test_a_killed_host_holds_a_lock_until_its_session_expires(
    island: LocalIsland, make: Callable[[LocalIsland], Any]
) -> None:
    clerk, lock = island.actors("clerks", Clerk)[1], make(island)
    clerk.acquire(lock)
    island.advance(10 * SESSION_MS)  # a living host keeps it
    island.kill_hosts()
    assert is_free_only_after_the_session(island, lock)


def test_the_next_host_cannot_release_the_lock(island: LocalIsland) -> None:
    clerk, lock = island.actors("clerks", Clerk)[1], island.lock("till")
    token = clerk.acquire(lock)
    island.kill_hosts()
    with pytest.raises(NotHeld):
        clerk.release(lock, token)


def test_a_host_that_dies_at_a_step_loses_its_session(island: LocalIsland) -> None:
    clerk, lock = island.actors("clerks", Clerk)[1], island.lock("till")
    with island.kill_at(take):
        assert clerk.take(lock) is False  # the first attempt has it
    assert is_free_only_after_the_session(island, lock)


def test_a_killed_host_does_not_clean_up(island: LocalIsland) -> None:
    lock = island.lock("till")
    island.actors("clerks", Clerk)[1].hold.start(lock)
    outside.wait("held")
    island.kill_hosts()
    assert is_free_only_after_the_session(island, lock)


def test_a_method_of_a_killed_host_cannot_reach_the_island(island: LocalIsland) -> None:
    island.actors("clerks", Clerk)[1].count_later.send()
    outside.wait("count")
    island.kill_hosts()
    outside.release("count")
    island.advance(0)
    assert island.counter("visits").value() == 1
