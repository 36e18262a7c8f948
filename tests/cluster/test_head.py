"""The head is lost and started again, and with it Ray's control service.

It keeps its state in a Redis server that runs apart from the nodes. While it is down, no actor can
be started, and Ray reports no deaths.
"""

import os
import signal
import time

import pytest

from paxos_ray import CitizenStatus
from paxos_ray.transport.task_waits import WARN_AFTER_S
from tests.cluster import storage, task_work, work
from tests.cluster.client import Client
from tests.cluster.conftest import MUST
from tests.cluster.nodes import HEAD, Cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def near(nodes: Cluster) -> Client:
    """A client that is not on the head, and so outlives it."""
    if not storage.installed() and not os.environ.get(MUST):
        pytest.skip("redis-server is not installed")
    return nodes.client(1)


def kill(pid: int | None) -> None:
    assert pid is not None
    os.kill(pid, signal.SIGKILL)


def replaced(user: Client, name: str, victim: CitizenStatus) -> None:
    """Wait until another citizen has replaced `victim`."""
    after = user.call(work.await_status, name, work.without, victim.id)
    assert len(after.citizens) == 3


def test_an_island_outlives_the_head_and_replaces_citizens_once_it_is_back(
    nodes: Cluster, near: Client, name: str
) -> None:
    before = near.call(work.launch, name, 3)
    near.call(work.await_deputy, name)
    assert near.call(work.increment, name, "kept") == 1
    near.call(work.begin_load, name)
    near.call(work.progress, name)

    nodes.kill(HEAD)
    near.call(work.progress, name)
    leader = before.citizens[0]
    kill(leader.pid)
    near.call(work.progress, name)
    kill(before.coordinator.pid)
    near.call(work.progress, name)
    assert near.call(work.increment, name, "kept") == 2

    nodes.start(HEAD)
    newcomer = nodes.client(HEAD)
    replaced(newcomer, name, leader)
    assert newcomer.call(work.value, name, "kept") == 2
    present = newcomer.call(work.await_status, name)
    assert present.republic == before.republic
    assert present.coordinator.pid != before.coordinator.pid
    victim = present.citizens[1]
    kill(victim.pid)
    replaced(newcomer, name, victim)

    near.call(work.progress, name)
    assert near.call(work.end_load, name) > 0
    assert len(newcomer.call(work.digests, name)) == 1


def test_waiting_tasks_finish_while_the_head_is_down(
    nodes: Cluster, near: Client, name: str
) -> None:
    near.call(work.launch, name, 3)
    count = near.call(task_work.start_consumers, name)
    nodes.kill(HEAD)
    time.sleep(WARN_AFTER_S + 2)  # a task that cannot lend now asks the head about pending tasks
    assert near.call(task_work.feed_consumers) == list(range(count))
