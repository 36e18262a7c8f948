"""Ray tasks wait for a folder or a gateway as they wait for an island on Ray."""

import multiprocessing
import operator

import pytest
import ray
from ray.exceptions import TaskCancelledError

import paxos_ray
from paxos_ray.client import blocking
from tests.support.ray_tasks import kill_unfinished
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


def whole_node(function):
    """Return a task that needs every CPU, and whose worker no later test reuses."""
    return ray.remote(num_cpus=ray.cluster_resources()["CPU"], max_calls=1)(function)


def cancel_once_lending(task):
    try:
        assert ray.get(whole_node(lambda: 1).remote(), timeout=SOON_S) == 1
        ray.cancel(task)
        with pytest.raises(TaskCancelledError):
            ray.get(task, timeout=SOON_S)
    except BaseException:
        kill_unfinished([task])
        raise


def test_a_waiting_task_lends_and_can_be_cancelled(served):
    lock = served.attach().lock("till")
    with lock.held():
        task = whole_node(lambda lock: lock.acquire()).remote(lock)
        until(lock.waiters)
        cancel_once_lending(task)
        until(lambda: not lock.waiters())


def test_so_does_a_task_that_waits_for_the_worker_to_start(shop):
    place, started = shop.place, shop.folder / "started"

    def read():
        island = paxos_ray.attach("shop", **place)
        started.touch()
        island.large_map("files").put("a", bytes(8 << 20))

    task = whole_node(read).remote()
    until(started.exists)
    cancel_once_lending(task)


def test_so_does_a_task_that_embeds_an_island(tmp_path):
    def take():
        island = paxos_ray.embed("own", storage=tmp_path)
        (tmp_path / "started").touch()
        island.queue("jobs").take()

    task = whole_node(take).remote()
    until((tmp_path / "started").exists)
    cancel_once_lending(task)


@pytest.mark.folder_only
def test_a_fork_of_a_task_waits_without_ray(served):
    place = served.place

    def use_island():
        paxos_ray.attach("shop", **place).counter("forks").increment()
        assert blocking.wait is operator.call

    def fork():
        child = multiprocessing.get_context("fork").Process(target=use_island)
        child.start()
        child.join()
        return child.exitcode

    assert ray.get(whole_node(fork).remote(), timeout=SOON_S) == 0
