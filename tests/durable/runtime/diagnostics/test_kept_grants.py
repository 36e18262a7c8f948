"""A step that returns while it holds something of its session causes a warning."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from paxos_ray import TimedOut, context, step, workflow
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def take_one_of_two(island):
    island.queue("q").take()
    island.queue("q").acknowledge(island.queue("q").take())


def release_in_thread(island):
    lock = island.lock("a")
    token = lock.acquire()
    with ThreadPoolExecutor() as pool:
        pool.submit(lock.release, token).result()


def use_blocks(island):
    with island.lock("a"), island.semaphore("s"), island.election("e").leading():
        pass
    with island.queue("q").taking():
        pass


def give_all_back(island):
    lock, queue, owners = island.lock("a"), island.queue("q"), island.map("m")
    lock.release(lock.acquire())
    lock.revoke(lock.acquire(shared=True))
    lock.release(lock.ask()[1])
    island.lock("taken").cancel(island.lock("taken").ask()[1])
    island.election("e").resign(island.election("e").campaign())
    island.barrier("b").exit(island.barrier("b").enter(1))
    queue.release(queue.take())
    queue.retry(queue.take())
    queue.bury(queue.take())
    queue.acknowledge.options(idempotency_key="k")(queue.take())
    for key in ("one", "two", "three"):
        owners.put(key, 1, ephemeral=True)
    owners.put("one", 2)
    owners.delete("two")
    island.map("other").put("three", 1, ephemeral=True)
    island.map("other").delete_prefix("")
    owners.delete("three")


def get_nothing(island):
    island.barrier("b").wait(1)
    island.barrier("b").arrive(1)
    island.lock("taken").ask(wait=False)
    island.map("m").put("key", 1)
    island.map("m").put_if_absent("key", 1, ephemeral=True)
    with suppress(TimedOut):
        island.lock("taken").acquire(timeout_s=0.01)


async def give_up(island):
    with suppress(TimeoutError):
        async with asyncio.timeout(0.05):
            await island.lock("taken").acquire_async()


KEPT = {
    "acquire": (lambda i: step(i.lock("a").acquire), "a lock"),
    "async": (lambda i: step(i.lock("a").acquire_async), "a lock"),
    "shared": (lambda i: step(i.lock("a").acquire, shared=True), "a lock"),
    "lease": (lambda i: step(i.lock("a").acquire, lease_ms=60_000), "a lock"),
    "function": (lambda i: step(lambda: i.lock("a").acquire()), "a lock"),
    "enter": (lambda i: step(i.lock("a").__enter__), "a lock"),
    "ask": (lambda i: step(i.lock("a").ask), "a lock"),
    "ticket": (lambda i: step(i.lock("taken").share), "a lock"),
    "permit": (lambda i: step(i.semaphore("s").acquire), "permits of a semaphore"),
    "leader": (lambda i: step(i.election("e").campaign), "the leadership of an election"),
    "stand": (lambda i: step(i.election("e").stand), "the leadership of an election"),
    "item": (lambda i: step(i.queue("q").take), "an item of a queue"),
    "asked item": (lambda i: step(i.queue("q").ask), "an item of a queue"),
    "one of two": (lambda i: step(take_one_of_two, i), "an item of a queue"),
    "barrier": (lambda i: step(i.barrier("b").enter, 1), "a place at a barrier"),
    "arrival": (lambda i: step(i.barrier("b").arrive, 2, stays=True), "a place at a barrier"),
    "key": (lambda i: step(i.map("m").put_if_absent, "k", 1, ephemeral=True), "an ephemeral key"),
}


def hand_over(island):
    with island.queue("q").taking() as item:
        island.actors("halls")[item.id].reserve.options(run_id=f"item {item.id}").start()


class Job:
    @workflow
    async def keep(self, case):
        await KEPT[case][0](context().island)

    @workflow
    async def work(self, function):
        await step(function, context().island)

    @workflow
    async def detach(self):
        await step.options(detached=True)(context().island.lock("a").acquire)

    @workflow
    async def order(self, hall):
        await step(hall.reserve)


class Hall:
    @workflow
    async def reserve(self):
        await step(context().island.counter("entered").increment)
        await context().receive("paid")


@pytest.fixture
def jobs(island):
    island.queue("q").put_many([1, 2])
    island.lock("taken").acquire()
    return island.actors("jobs", Job, hosts=1)


@pytest.mark.parametrize("case", KEPT)
def test_a_step_that_keeps_something_of_its_host_causes_a_warning(jobs, caplog, case):
    jobs["a"].keep(case)
    (warning,) = caplog.messages
    assert f"returned while holding {KEPT[case][1]}" in warning
    assert "belongs to the host, not to the run" in warning


def test_the_warning_names_the_step_and_a_remedy_once(island, jobs, caplog):
    for key in range(3):
        jobs[key].keep("shared")
    (warning,) = caplog.messages
    assert "the step acquire " in warning
    assert "a run occupies its actor" in warning


def test_a_detached_step_loses_it_with_its_process(jobs, caplog):
    jobs["a"].detach()
    (warning,) = [text for text in caplog.messages if "has lost" not in text]
    assert "belongs to the step's process" in warning


@pytest.mark.parametrize(
    "function", [use_blocks, give_all_back, release_in_thread, get_nothing, give_up]
)
def test_a_step_that_holds_nothing_at_its_end_causes_none(jobs, caplog, function):
    jobs["a"].work(function)
    assert not [text for text in caplog.messages if not text.endswith("it was revoked")]


@pytest.mark.parametrize("replaces", ["lock", "semaphore"])
def test_the_remedy_keeps_the_second_run_out_when_hosts_are_replaced(
    island, jobs, caplog, replaces
):
    is_lock = replaces == "lock"
    halls = island.actors("halls", Hall, max_runs=None if is_lock else 1)
    orders = [jobs[key].order.start(halls["main" if is_lock else key]) for key in "ab"]
    (first,) = until(lambda: halls.runs("waiting"))
    for order in orders:
        reaches(order, "running")
    island.kill_hosts()
    island.advance(120_000)
    assert island.counter("entered").value() == 1
    halls.run(first.key, first.id).signal("paid")
    (second,) = until(lambda: [run for run in halls.runs("waiting") if run.id != first.id])
    halls.run(second.key, second.id).signal("paid")
    for order in orders:
        order.result(SOON_S)
    assert island.counter("entered").value() == 2
    assert "holds" not in caplog.text


def test_the_remedy_for_an_item_leaves_it_with_a_run(island, jobs, caplog):
    halls = island.actors("halls", Hall)
    jobs["a"].work(hand_over)
    island.kill_hosts()
    island.advance(120_000)
    assert [run.id for run in halls.runs()] == ["item 1"]
    assert island.queue("q").size() == 1
    assert "holds" not in caplog.text
