"""An island continues while its lines are cut, but not Ray's connections; and the other way
round."""

import time
from collections.abc import Iterator
from functools import partial

import pytest

from paxos_ray import IslandStatus
from tests.cluster import task_work, work
from tests.cluster.client import Client
from tests.cluster.nodes import HEAD, Cluster

pytestmark = pytest.mark.slow

NAME = "lines"
PORTS = (29_000, 29_099)
SOME_S = 3.0
"""How long a cut lasts. Ray gives up a node only after 4 s."""


@pytest.fixture
def before(nodes: Cluster, user: Client) -> Iterator[IslandStatus]:
    user.call(partial(work.launch, ports=PORTS), NAME, 3)
    yield user.call(work.await_status, NAME, work.is_spread, 3)
    nodes.restore()
    user.call(work.shutdown, NAME)


def goes_on(user: Client) -> None:
    """Increments complete all the time, not just once."""
    end = time.monotonic() + SOME_S
    while time.monotonic() < end:
        user.call(work.progress, NAME)


def test_the_lines_are_cut_silently(before: IslandStatus, nodes: Cluster, user: Client) -> None:
    user.call(work.begin_load, NAME)
    user.call(work.progress, NAME)
    nodes.network.close_ports(*PORTS)
    goes_on(user)
    nodes.network.heal()
    goes_on(user)
    assert user.call(work.end_load, NAME) > 0
    after = user.call(work.await_status, NAME)
    assert {c.id for c in after.citizens} == {c.id for c in before.citizens}, "none was replaced"
    assert len(user.call(work.digests, NAME)) == 1


def test_only_the_lines_are_left(before: IslandStatus, nodes: Cluster, user: Client) -> None:
    """Ray's calls from the coordinator do not reach a follower in the majority."""
    leader = before.citizens[0].id
    machine, other = (
        work.machine_of(before, before.citizens[1].id),
        work.coordinator_machine(before),
    )
    user.call(work.begin_load, NAME)
    user.call(work.progress, NAME)
    nodes.network.leave_ports(*PORTS, machine, other)
    goes_on(user)
    nodes.network.heal()
    assert user.call(work.end_load, NAME) > 0
    after = user.call(work.await_status, NAME)
    assert after.citizens[0].id == leader, "that costs no election"
    assert HEAD not in (machine, other)
    assert len(user.call(work.digests, NAME)) == 1


def test_a_killed_holder_loses_its_lock_on_any_node(user: Client, name: str) -> None:
    status = user.call(partial(work.launch, session_ms=3_600_000), name, 3)
    for citizen in status.citizens:
        user.call(task_work.hand_over_from_killed_actor, name, citizen.node_id)
