"""A stored island serves and repairs itself while a majority of its voters is connected.

The cluster has five worker nodes and Ray's default health checks. No test measures time. Each one
checks that Ray still lists the lost nodes after the work has resumed.
`tests/coordinator/test_connected_majority.py` covers many more faults in virtual time.
"""

import time

import pytest

from paxos_ray.transport.ray_calls import names
from paxos_ray.wire.settings import COORDINATOR, DEPUTY, RELAYS, SECOND_DEPUTY
from tests.cluster import traffic, work
from tests.cluster.network import address
from tests.cluster.nodes import DISK, living_addresses
from tests.support.soon import until

pytestmark = pytest.mark.slow

DEFAULT_CHECK_NODES = 5  # see the fixture `lasting`

LINK_S = 30.0
MAX_GOVERNMENTS = 20
"""Enough for a few elections, the replacement of one voter, and a handover."""


def launch(user, name, citizens):
    """Launch an island, and return the machines of the coordinator and its deputy."""
    user.call(work.launch_stored, name, citizens, DISK)
    return [user.call(traffic.machine_of_actor, name, relay) for relay in (COORDINATOR, DEPUTY)]


def assert_resumes(user, name, lost):
    user.call(traffic.pauses_s, name, time.monotonic())
    assert {*map(address, lost)} <= {*user.call(living_addresses)}, "the work waited for Ray"


def await_voters(user, name, count, without):
    def machines():
        return user.call(work.voter_machines, user.call(work.status, name))

    until(lambda: len(found := machines()) == count and not {*found} & {*without}, machines)


def assert_settles(nodes, user, name, citizens):
    """Repair the network, and check that no citizen or relay is left over."""
    nodes.restore()
    user.call(traffic.pauses_s, name, time.monotonic())
    user.call(traffic.end, name)
    user.call(work.await_status, name)

    def actors():
        return [each for each in user.call(names, name) if each.startswith(("citizen", *RELAYS))]

    until(lambda: len(actors()) == citizens + citizens // 2 + 1, actors)
    assert len(user.call(work.digests, name)) == 1
    assert not user.call(work.events, name, "down"), "only the isolated relays saw an outage"


def test_the_deputy_prepares_three_citizens_for_a_second_loss(nodes, user, name):
    """The second node is the deputy's own, so both a voter and a relay must be new by then."""
    first, second = launch(user, name, 3)
    user.call(traffic.deploy, name, 2)
    user.call(traffic.begin, name)
    nodes.network.cut(first)
    await_voters(user, name, 3, [first])
    user.call(work.await_deputy, name, SECOND_DEPUTY)
    assert_resumes(user, name, [first])
    nodes.network.cut(second)
    assert_resumes(user, name, [second])
    await_voters(user, name, 3, [first, second])
    assert_settles(nodes, user, name, 3)


def test_five_citizens_lose_the_coordinator_and_the_deputy_together(nodes, user, name):
    lost = launch(user, name, 5)
    user.call(traffic.deploy, name, 2)
    user.call(traffic.begin, name)
    for machine in lost:
        nodes.network.cut(machine)
    assert_resumes(user, name, lost)
    assert "coordinator_lost" in user.call(work.status, name).alarm_kinds
    assert_settles(nodes, user, name, 5)


def test_the_government_settles_if_only_the_link_between_the_relays_fails(nodes, user, name):
    ends = launch(user, name, 3)
    machines = user.call(work.voter_machines, user.call(work.status, name))
    writers = [nodes.client(machine) for machine in machines]
    for writer in (user, *writers):
        writer.call(traffic.begin, name, False)
    before = user.call(work.government_number, name)
    nodes.network.split(ends[:1], ends[1:])
    time.sleep(LINK_S)
    for writer in writers:
        writer.call(traffic.pauses_s, name, time.monotonic())
    until(lambda: "link_broken" in user.call(work.status, name).alarm_kinds)
    for caller in (user, *writers):
        reason = caller.call(work.status, name).health_reason
        assert all(address(machine) in reason for machine in ends), reason
    nodes.network.heal()
    time.sleep(LINK_S)
    assert user.call(work.government_number, name) - before <= MAX_GOVERNMENTS
    for writer in writers:
        writer.call(traffic.end, name)
    assert_settles(nodes, user, name, 3)
