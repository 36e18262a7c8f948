"""Another program fills the disk of one node. `tests/island/test_full_disk.py` fills them all."""

import os
import signal
from collections.abc import Iterator

import pytest

from paxos_ray import IslandStatus
from tests.cluster import small_disks, work
from tests.cluster.client import Client
from tests.cluster.network import address
from tests.cluster.nodes import Cluster
from tests.support.soon import until

pytestmark = pytest.mark.slow

DEFAULT_CHECK_NODES = 4  # see the fixture `lasting`


@pytest.fixture
def disks(nodes: Cluster) -> Iterator[None]:
    with small_disks.mounted(nodes):
        yield


def names_disk(status: IslandStatus, machine: int) -> bool:
    alarms = zip(status.alarm_kinds, status.alarms, strict=True)
    texts = [text for kind, text in alarms if kind == "disk_low"]
    return any(address(machine) in text and small_disks.STORAGE in text for text in texts)


@pytest.mark.may_log("cannot write its file|this citizen cannot start")
def test_a_leader_with_a_full_disk_is_replaced_on_the_spare_node(
    disks: None, nodes: Cluster, name: str, user: Client
) -> None:
    user.call(small_disks.launch, name)
    before = user.call(work.await_status, name, work.is_settled, 3)
    leader = before.citizens[0].id
    machine = work.machine_of(before, leader)
    user.call(work.begin_load, name)

    small_disks.fill(nodes, machine)
    user.call(small_disks.write, name, 8)
    after = user.call(work.await_status, name, work.without, leader)
    assert work.avoids(after, machine) and work.is_spread(after, 3)
    assert names_disk(after, machine)
    assert not user.call(work.events, name, "returned")

    until(lambda: user.call(work.events, name, "alarm"))
    os.kill(after.coordinator.pid, signal.SIGKILL)
    user.call(work.await_status, name, work.is_coordinated_by_another, after.coordinator.pid)
    until(lambda: names_disk(user.call(work.status, name), machine))
    assert not user.call(work.events, name, "join_failed")
    assert not user.call(work.events, name, "alarm_ended")

    small_disks.free(nodes, machine)
    user.call(work.await_status, name, small_disks.has_no_alarm)
    user.call(work.scale, name, 4)
    user.call(work.await_status, name, work.is_spread, 4)
    assert user.call(work.end_load, name) > 0
    assert len(user.call(work.digests, name)) == 1
