"""A stored island outlives its cluster. Each machine has a disk of its own."""

import pytest

from paxos_ray import StorageError
from tests.cluster import greeters, work
from tests.cluster.nodes import DISK, HEAD, Cluster
from tests.support.soon import until

pytestmark = pytest.mark.slow


def test_an_island_is_back_after_its_whole_cluster_was_lost(nodes: Cluster, name: str) -> None:
    """Ray's control service keeps its own state here, so nobody has to launch the island again."""
    user = nodes.client(1)
    user.call(work.launch_stored, name, 3, DISK)
    assert user.call(work.increment, name, "kept") == 1
    for machine in nodes.machines:
        nodes.kill(machine)
    nodes.restore()
    again = nodes.client(2)
    # On a busy computer, Ray alone may need more than a minute until all nodes work.
    limit_s = 3 * work.SOON_S
    assert again.call(work.increment, name, "kept", limit_s, timeout_s=2 * limit_s) == 2
    assert len(again.call(work.await_status, name).citizens) == 3


def test_a_partitioned_citizen_s_disk_is_not_blamed(nodes: Cluster, name: str) -> None:
    """Ray gives up on its node and restarts it on another, which does not have its file."""
    user = nodes.client(HEAD)
    user.call(work.launch_stored, name, 3, DISK)
    before = user.call(work.await_status, name)
    machines = {work.machine_of(before, citizen.id) for citizen in before.citizens}
    nodes.network.cut(min(machines - {work.coordinator_machine(before)}))
    died = until(lambda: user.call(work.events, name, "died"))
    assert "its file is on its own node" in died[0].text
    assert not any("disk" in alarm for alarm in user.call(work.status, name).alarms)


def test_the_files_on_all_nodes_are_listed_and_deleted(nodes: Cluster) -> None:
    user, name = nodes.client(HEAD), "on disks"
    user.call(work.launch_stored, name, 3, DISK)
    user.call(work.shutdown, name)
    (island,) = user.call(work.stored, name, DISK)
    assert (island.problem, len({file.address for file in island.files})) == (None, 3)
    assert len(user.call(work.erase, name, DISK).files) == 3
    assert user.call(work.stored, name, DISK) == []


def test_an_embedded_island_grows_onto_three_nodes_and_comes_back(nodes: Cluster) -> None:
    name = "greetings"
    user, backup = nodes.client(1), f"{DISK}/{name}.backup"
    user.call(greeters.begin_embedded, name, DISK)
    status = user.call(work.launch_stored, name, 3, DISK)
    assert len({citizen.node_id for citizen in status.citizens}) == 3
    assert user.call(greeters.finish, name, "Ann") == "Hello, Ann"
    user.call(greeters.back_up, name, backup)
    assert user.call(greeters.finish_embedded, name, f"{DISK}/copy", backup, "Bob") == "Hello, Bob"
    # All processes are gone, but the other nodes have enough files to go on without this one.
    user.call(work.shutdown, name)
    with pytest.raises(StorageError, match="could then run twice: it has 3 citizens"):
        user.call(greeters.finish_embedded, name, DISK, None, "Bob")
