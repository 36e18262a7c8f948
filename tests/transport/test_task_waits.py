"""Ray tasks that wait for an island lend their CPUs, within a limit, and can be cancelled."""

import asyncio
import logging
import operator
import os
import threading
import time
from concurrent.futures import Future
from contextlib import contextmanager, suppress

import pytest
import ray
from ray.exceptions import TaskCancelledError

import paxos_ray
from paxos_ray.client import blocking
from paxos_ray.transport import task_waits
from paxos_ray.transport.link import RayLink
from paxos_ray.transport.ray_internals import node_cpus
from tests.support.ray_tasks import kill_unfinished
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

HALF = 2
"""Half of the test node's CPUs, so that two tasks fill it."""


@pytest.fixture(scope="module")
def island(cluster):
    island = paxos_ray.launch("task-waits")
    yield island
    island.shutdown()


def take(island, name):
    with island.queue(name).taking() as job:
        return job.value


def poll(island, name):
    while True:
        try:
            with island.queue(name).taking(timeout_s=0.1) as job:
                return job.value
        except paxos_ray.TimedOut:
            continue


def watch(island, name):
    values = island.map(f"{name} map")
    with values.watch() as changes:
        while not values.get("key"):
            next(changes)
    return 1


def follow_copy(island, name):
    with island.map(f"{name} map").local_copy() as copy:
        copy.wait_for(1, timeout_s=10 * SOON_S)
    return 1


def sleep(island, name):
    while not island.counter(name).value():
        blocking.sleep(0.05)
    return 1


WAITS = [take, poll, watch, follow_copy, sleep]


@ray.remote(num_cpus=HALF)
def wait_in(wait, name):
    island = paxos_ray.attach("task-waits")
    island.counter(f"{name} started").increment()
    return wait(island, f"{name} queue" if wait in (take, poll) else name)


@ray.remote(num_cpus=HALF)
def produce(name):
    island = paxos_ray.attach("task-waits")
    island.queue(f"{name} queue").put(1)
    island.queue(f"{name} queue").put(1)
    island.map(f"{name} map").put("key", 1)
    island.counter(name).increment()


def start_waiting(island, wait, name, count):
    tasks = [wait_in.remote(wait, name) for _ in range(count)]
    until(lambda: island.counter(f"{name} started").value() == count)
    return tasks


@pytest.mark.parametrize("wait", WAITS)
def test_waiting_tasks_let_their_producer_start(island, wait):
    consumers = start_waiting(island, wait, wait.__name__, 2)
    try:
        ray.get(produce.remote(wait.__name__), timeout=SOON_S)
        assert ray.get(consumers, timeout=SOON_S) == [1, 1]
    finally:
        kill_unfinished(consumers)


class Approval:
    @paxos_ray.workflow
    async def request(self):
        return await paxos_ray.context().receive("approval")


@ray.remote(num_cpus=HALF)
def await_run(run, method, started):
    started.increment()
    getattr(run, method)()


def test_tasks_that_wait_for_a_run_lend_their_cpus_and_can_be_cancelled(island):
    run = island.actors("approvals", Approval)["order"].request.start()
    started = island.counter("run started")
    tasks = [await_run.remote(run, method, started) for method in ("result", "wait")]
    try:
        until(lambda: started.value() == 2)
        assert ray.get(subtask.remote(), timeout=SOON_S) == 1
        for task in tasks:
            ray.cancel(task)
            with pytest.raises(TaskCancelledError):
                ray.get(task, timeout=SOON_S)
    finally:
        kill_unfinished(tasks)


def test_tasks_of_different_sizes_lend_the_whole_node(island):
    small = wait_in.options(num_cpus=1).remote(take, "sizes")
    until(island.queue("sizes queue").waiters)
    time.sleep(task_waits.LEND_AFTER_S + 0.3)  # it takes the first share
    large = wait_in.options(num_cpus=2 * HALF - 1).remote(take, "sizes")
    try:
        until(lambda: len(island.queue("sizes queue").waiters()) == 2)
        ray.get(produce.remote("sizes"), timeout=SOON_S)
        assert ray.get([small, large], timeout=SOON_S) == [1, 1]
    finally:
        kill_unfinished([small, large])


@ray.remote(num_cpus=2 * HALF)
def subtask():
    return 1


@ray.remote(num_cpus=HALF)
def call_subtask_under_lock(lock, started):
    started.increment()
    with lock.held():
        until(lambda: started.value() >= 2)
        return ray.get(subtask.remote())


def test_the_subtask_of_a_lock_holder_starts_while_other_tasks_wait(island):
    arguments = island.lock("subtasks"), island.counter("subtasks started")
    tasks = [call_subtask_under_lock.remote(*arguments) for _ in range(2)]
    try:
        assert ray.get(tasks, timeout=SOON_S) == [1, 1]
    finally:
        kill_unfinished(tasks)


@ray.remote
def acquire(semaphore):
    with semaphore.held():
        return os.getpid()


@pytest.mark.parametrize("cpus", [0, HALF], ids=["not lending", "lending"])
def test_a_cancelled_task_leaves_the_wait_queue(island, cpus):
    semaphore = island.semaphore(f"cancelled {cpus}", 1)
    with semaphore.held():
        task = acquire.options(num_cpus=cpus).remote(semaphore)
        until(semaphore.waiters)
        time.sleep(task_waits.LEND_AFTER_S + 0.3)
        ray.cancel(task)
        with pytest.raises(TaskCancelledError):
            ray.get(task, timeout=SOON_S)
        until(lambda: not semaphore.waiters())


@contextmanager
def reporting(warn):
    """Warn of starved tasks sooner, and pass each warning to `warn`."""

    class Forward(logging.Handler):
        def emit(self, record):
            warn(record.getMessage())

    handler = Forward(logging.WARNING)
    logging.getLogger("paxos_ray").addHandler(handler)
    usual_s = task_waits.WARN_AFTER_S
    task_waits.WARN_AFTER_S = 0.5
    try:
        yield
    finally:
        task_waits.WARN_AFTER_S = usual_s
        logging.getLogger("paxos_ray").removeHandler(handler)


@ray.remote
def acquire_and_report_warnings(semaphore, warnings):
    with reporting(warnings.append), semaphore.held():
        return os.getpid()


@pytest.fixture
def no_earlier_warning():
    """A job warns only once on each node."""
    job = ray.get_runtime_context().get_job_id()
    task_waits._node_file(f"starved-{job}").unlink(missing_ok=True)


@pytest.mark.usefixtures("no_earlier_warning")
def test_lending_at_most_doubles_the_workers_and_the_first_starved_task_causes_a_warning(island):
    semaphore = island.semaphore("contended", 1)
    warnings = island.list("warnings")
    contend = acquire_and_report_warnings.options(num_cpus=HALF)
    with semaphore.held():
        tasks = [contend.remote(semaphore, warnings) for _ in range(30)]
        until(lambda: len(semaphore.waiters()) >= 4 and warnings.size())
        time.sleep(3 * task_waits.LEND_AFTER_S)  # long enough for the last two to lend
        assert len(semaphore.waiters()) == 4
    ray.get(tasks, timeout=SOON_S)
    (warning,) = warnings.items()
    assert "num_cpus=0" in warning


async def take_async(island, run):
    await island.queue("nothing").take_async()


async def poll_async(island, run):
    while True:
        with suppress(paxos_ray.TimedOut):
            await island.queue("nothing").take_async(timeout_s=0.1)


async def watch_async(island, run):
    async with island.map("unchanged").watch() as changes:
        await anext(changes)


async def await_result(island, run):
    await run


@ray.remote(num_cpus=2 * HALF)
def run_coroutine(wait, notes):
    island = paxos_ray.attach("task-waits")
    run = island.actors("approvals")["never"].request.start()
    with reporting(notes.append):
        notes.append.remote("started")  # a slow blocking call would lend the CPUs
        asyncio.run(wait(island, run))


@pytest.mark.usefixtures("no_earlier_warning")
@pytest.mark.parametrize("wait", [take_async, poll_async, watch_async, await_result])
def test_a_task_that_awaits_warns_of_starved_tasks_and_can_be_cancelled(island, wait):
    island.actors("approvals", Approval)
    notes = island.list(f"{wait.__name__} notes")
    tasks = [run_coroutine.remote(wait, notes)]
    try:
        until(notes.size)
        tasks.append(subtask.remote())
        until(lambda: notes.size() > 1)
        assert "A coroutine cannot lend" in notes.items()[1]
        ray.cancel(tasks[0])
        with pytest.raises(TaskCancelledError):
            ray.get(tasks[0], timeout=SOON_S)
        assert ray.get(tasks[1], timeout=SOON_S) == 1
    finally:
        kill_unfinished(tasks)


@ray.remote
class Consumer:
    def __init__(self, queue):
        self.queue = queue

    def waits_plainly(self):
        with pytest.raises(paxos_ray.TimedOut):
            self.queue.take(timeout_s=0.1)
        return blocking.wait is operator.call


def test_actors_and_drivers_wait_plainly(island):
    consumer = Consumer.remote(island.queue("empty"))
    assert ray.get(consumer.waits_plainly.remote(), timeout=SOON_S)
    assert blocking.wait is operator.call


def test_a_worker_knows_its_nodes_cpus_without_asking_the_head():
    found = ray.get(ray.remote(lambda: node_cpus()).remote(), timeout=SOON_S)
    assert found == ray.cluster_resources()["CPU"] == 2 * HALF


@ray.remote
def time_out_on_future():
    paxos_ray.attach("task-waits")
    future = Future()
    with pytest.raises(TimeoutError):
        blocking.result(future, 0.3)
    future.set_exception(TimeoutError("its own"))
    with pytest.raises(TimeoutError, match="its own"):
        blocking.result(future, None)
    return blocking.wait is not operator.call


def test_a_task_waits_for_a_future_like_any_other_process(island):
    assert ray.get(time_out_on_future.remote(), timeout=SOON_S)


@ray.remote
class Stranded:
    """A process in which Ray never finds a citizen, as when the head node is down."""

    def __init__(self, lookups):
        def never_find(*_):
            lookups.increment()
            threading.Event().wait()

        RayLink.citizen = never_find

    def take(self, queue):
        with queue.taking() as job:
            return job.value


def test_a_wait_ends_although_no_citizen_can_be_looked_up(island):
    queue = island.queue("stranded")
    consumer = Stranded.remote(island.counter("lookups"))
    taken = consumer.take.remote(queue)
    until(island.counter("lookups").value)
    time.sleep(0.5)  # the consumer checks its request once before it relies on events
    queue.put("item")
    assert ray.get(taken, timeout=SOON_S) == "item"
