"""A slow node loses the leader and the coordinator."""

import pytest

from tests.cluster import work
from tests.cluster.network import address
from tests.support.slowdowns import starved

pytestmark = pytest.mark.slow


def has_left(status, id, machine):
    seats = {citizen.id: citizen.seat for citizen in status.citizens}
    is_out = seats.get(id) not in ("leader", "majority")
    return is_out and work.is_near(status) and work.coordinator_machine(status) != machine


def test_the_leader_and_the_coordinator_leave_a_slow_node(nodes, user, name):
    status = user.call(work.launch, name, 3)
    leader = status.citizens[0]
    machine = work.machine_of(status, leader.id)
    assert leader.address == address(work.coordinator_machine(status))
    user.call(work.begin_load, name)
    user.call(work.await_deputy, name)
    with starved(leader.pid, status.coordinator.pid):
        user.call(work.await_status, name, has_left, leader.id, machine)
    assert user.call(work.end_load, name) > 0
