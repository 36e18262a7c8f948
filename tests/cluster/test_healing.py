"""An island recovers from the loss of citizens, nodes, the coordinator and the network.

Meanwhile a client increments a counter and checks each response. At the end all citizens must have
the same state.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from paxos_ray import CitizenStatus, IslandStatus, NoQuorum, TimedOut
from tests.cluster import work
from tests.cluster.client import Client
from tests.cluster.nodes import HEAD, Cluster
from tests.support.suspend import suspend

pytestmark = pytest.mark.slow

NAME = "healing"
DEFAULT_CHECK_NODES = 4  # see the fixture `lasting`


@pytest.fixture(scope="module")
def island(lasting: Cluster) -> Iterator[None]:
    """One island of three citizens for all tests in this file."""
    user = lasting.client(HEAD)
    user.call(work.launch, NAME, 3)
    yield
    user.call(work.shutdown, NAME)


@pytest.fixture
def before(island: None, nodes: Cluster, user: Client) -> IslandStatus:
    """The island's status, once it is whole, each citizen has a node of its own, and the leader is
    next to the coordinator."""
    return user.call(work.await_status, NAME, work.is_settled, 3)


@contextmanager
def load(user: Client) -> Iterator[None]:
    """Increment a counter in the background. At the end, check that all citizens agree."""
    user.call(work.begin_load, NAME)
    yield
    user.call(work.progress, NAME)
    assert user.call(work.end_load, NAME) > 0
    assert len(user.call(work.digests, NAME)) == 1


def by_seat(status: IslandStatus, seat: str) -> CitizenStatus:
    return next(citizen for citizen in status.citizens if citizen.seat == seat)


def other_machines(nodes: Cluster, *machines: int) -> list[int]:
    return [machine for machine in nodes.machines if machine not in machines]


def test_a_constituent_takes_a_lost_citizen_s_seat_and_a_new_citizen_is_launched(
    before: IslandStatus, user: Client
) -> None:
    user.call(work.scale, NAME, 4)  # three voters and a constituent
    before = user.call(work.await_status, NAME)
    victim, ready = by_seat(before, "minority"), by_seat(before, "constituent")
    with load(user):
        assert victim.pid is not None
        os.kill(victim.pid, signal.SIGKILL)
        after = user.call(work.await_status, NAME, work.without, victim.id)
    known = {citizen.id for citizen in before.citizens}
    assert by_seat(after, "minority").id == ready.id
    assert by_seat(after, "constituent").id not in known
    assert len(after.citizens) == 4
    user.call(work.scale, NAME, 3)


def test_the_node_of_leader_and_coordinator_is_lost(
    before: IslandStatus, nodes: Cluster, user: Client
) -> None:
    """Soon both are on one node again."""
    leader = before.citizens[0].id
    machine = work.machine_of(before, leader)
    assert machine == work.coordinator_machine(before)
    with load(user):
        nodes.kill(machine)
        user.call(work.progress, NAME)
        after = user.call(work.await_status, NAME, work.is_near)
    assert work.without(after, leader)
    assert after.coordinator.pid != before.coordinator.pid
    assert machine not in [work.machine_of(after, citizen.id) for citizen in after.citizens]
    assert work.loads(after)[0] == 1


def test_the_leader_is_cut_off_with_a_client(
    before: IslandStatus, nodes: Cluster, user: Client
) -> None:
    """The majority continues without the leader. A client on the leader's side gets no response
    rather than a wrong one."""
    leader = before.citizens[0].id
    machine = work.machine_of(before, leader)
    near = nodes.client(machine)
    assert near.call(work.increment, NAME, "near") == 1
    with load(user):
        nodes.network.split([machine], other_machines(nodes, machine))
        user.call(work.progress, NAME)
        user.call(work.increment, NAME, "near")
        with pytest.raises(TimedOut):
            near.call(work.value, NAME, "near", 2.0)
        after = user.call(work.status, NAME)
        nodes.network.heal()
        assert near.call(work.value, NAME, "near") == 2
    assert work.is_led_by_another(after, leader)


def test_a_follower_is_cut_off_from_the_leader(
    before: IslandStatus, nodes: Cluster, user: Client
) -> None:
    follower = by_seat(before, "majority").id
    machine = work.machine_of(before, follower)
    with load(user):
        nodes.network.split([machine], other_machines(nodes, machine))
        user.call(work.progress, NAME)
        nodes.network.heal()
        user.call(work.await_status, NAME)


def test_a_node_is_blocked_one_way(before: IslandStatus, nodes: Cluster, user: Client) -> None:
    """The leader receives from all others, and none of them receives from the leader."""
    leader = before.citizens[0].id
    machine = work.machine_of(before, leader)
    with load(user):
        for other in other_machines(nodes, machine):
            nodes.network.block(machine, other)
        user.call(work.progress, NAME)
        nodes.network.heal()
        user.call(work.await_status, NAME, work.is_led_by_another, leader)


def test_a_whole_node_freezes_for_a_moment(
    before: IslandStatus, nodes: Cluster, user: Client
) -> None:
    machine = work.machine_of(before, before.citizens[0].id)
    with load(user):
        nodes.freeze(machine)
        user.call(work.progress, NAME)
        nodes.thaw(machine)
        user.call(work.await_status, NAME)


def test_durable_actors_and_their_timers_continue_without_the_node_of_their_host(
    before: IslandStatus, nodes: Cluster, user: Client
) -> None:
    """One node is cut off, and later another one is killed."""
    user.call(work.start_tickers, NAME, 3)
    homes = user.call(work.await_hosts, NAME)
    assert len(set(homes.values())) == 3, "each host has a node of its own"
    for fault in (nodes.network.cut, nodes.kill):
        victim = homes[min(user.call(work.await_ticks, NAME) & homes.keys())]
        fault(victim)
        homes = user.call(work.await_hosts, NAME, victim)
        assert user.call(work.await_ticks, NAME) <= homes.keys()
        user.call(work.await_status, NAME, work.avoids, victim)
    user.call(work.retire, NAME, "tickers")


def test_calls_raise_no_quorum_until_the_majority_is_back(
    before: IslandStatus, nodes: Cluster, user: Client
) -> None:
    assert user.call(work.increment, NAME, "kept") == 1
    gone = before.citizens[1:]
    pids = [citizen.pid or 0 for citizen in gone]
    for pid in pids:
        suspend(pid)
    try:
        with pytest.raises(NoQuorum) as raised:
            user.call(work.increment, NAME, "kept", None)
        assert all(citizen.id in str(raised.value) for citizen in gone)
        with pytest.raises(NoQuorum):
            user.call(work.value, NAME, "kept", None)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    # The increment that raised `NoQuorum` stayed pending, and was then applied once.
    assert user.call(work.increment, NAME, "kept") == 3
    after = user.call(work.await_status, NAME)
    assert {citizen.id for citizen in after.citizens} == {citizen.id for citizen in before.citizens}
    assert len(user.call(work.digests, NAME)) == 1
