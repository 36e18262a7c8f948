"""On which nodes citizens run, and how they move when nodes are lost and added."""

import json

import pytest

from tests.cluster import work
from tests.cluster.client import Client
from tests.cluster.commands import drain, paxos_ray
from tests.cluster.conftest import NODES
from tests.cluster.network import address
from tests.cluster.nodes import HEAD, Cluster

pytestmark = pytest.mark.slow


def test_citizens_spread_over_nodes_and_zones_with_the_leader_next_to_the_coordinator(
    nodes: Cluster, user: Client, name: str
) -> None:
    status = user.call(work.launch, name, 3)
    machines = [work.machine_of(status, citizen.id) for citizen in status.citizens]
    assert len(set(machines)) == 3
    assert {node.zone for node in status.nodes if node.citizens} == {"a", "b"}
    assert work.is_near(status), "from the start"
    assert HEAD not in machines, "it has no CPUs"
    assert [node.address for node in status.nodes if node.vital] == []
    shown = paxos_ray(nodes, "status", name)
    for citizen in status.citizens:
        assert f"{citizen.address} (" in shown
    assert "the loss of any one node would not stop writes" in " ".join(shown.split())
    printed = json.loads(paxos_ray(nodes, "status", name, "--json"))
    assert {node["address"] for node in printed["nodes"]} == set(map(address, nodes.machines))


def test_two_citizens_share_a_node_until_another_node_is_available(
    nodes: Cluster, user: Client, name: str
) -> None:
    """Five citizens run on five nodes, then on four, then on five again, under load."""
    status = user.call(work.launch, name, NODES)
    assert work.loads(status) == [1] * NODES + [0]
    victim = status.citizens[-1]
    machine = work.machine_of(status, victim.id)
    user.call(work.begin_load, name)
    nodes.kill(machine)
    crowded = user.call(work.await_status, name, work.without, victim.id)
    assert work.loads(crowded)[:2] == [2, 1]
    assert len(crowded.citizens) == NODES
    nodes.start(machine)
    spread = user.call(work.await_status, name, work.is_spread, NODES)
    before = {citizen.id for citizen in crowded.citizens}
    after = {citizen.id for citizen in spread.citizens}
    assert len(before - after) == len(after - before) == 1
    assert user.call(work.end_load, name) > 0


def test_citizens_leave_a_node_before_it_is_gone(nodes: Cluster, user: Client, name: str) -> None:
    """Ray drains the leader's node, as before the end of a spot instance."""
    status = user.call(work.launch, name, 3)
    victim = status.citizens[0]
    machine = work.machine_of(status, victim.id)
    user.call(work.begin_load, name)
    user.call(work.occupy, str(victim.node_id))
    drain(nodes, str(victim.node_id))
    after = user.call(work.await_status, name, work.without, victim.id)
    (left,) = [node for node in after.nodes if node.id == victim.node_id]
    assert (left.alive, left.draining, left.citizens) == (True, True, ())
    known = {citizen.id for citizen in status.citizens}
    assert len(known & {citizen.id for citizen in after.citizens}) == 2
    nodes.kill(machine)
    assert user.call(work.end_load, name) > 0
