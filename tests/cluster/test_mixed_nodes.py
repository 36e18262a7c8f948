"""Islands on clusters that are full, or have spot nodes and nodes with accelerators."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import ray

import paxos_ray
from paxos_ray import step
from paxos_ray.coordinator.membership.nodes import MIN_NODE_AGE_S
from tests.cluster import work
from tests.cluster.client import Client
from tests.cluster.commands import paxos_ray as command
from tests.cluster.network import address
from tests.cluster.nodes import DISK, HEAD, Cluster, NodeKind
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

GPU = NodeKind(gpus=1)
SPOT = NodeKind(labels={"ray.io/market-type": "spot", "ray.io/availability-zone": "c"})
CHOSEN = NodeKind(labels={"pool": "island"})


# -- in the client on the head --------------------------------------------------------------------


def machines(name: str, prefix: str = "") -> list[int]:
    """The machines of the island's running processes whose names start with this prefix, sorted."""
    numbers = {n["NodeID"]: int(n["NodeManagerAddress"].split(".")[2]) - 1 for n in ray.nodes()}
    homes = work.homes(name).items()
    return sorted(numbers[node] for actor, node in homes if actor.startswith(prefix))


def node_id(machine: int) -> str:
    living = {node["NodeManagerAddress"]: node["NodeID"] for node in ray.nodes() if node["Alive"]}
    return living[address(machine)]


def await_machines(name: str, expected: dict[str, list[int]]) -> None:
    def found() -> dict[str, list[int]]:
        return {prefix: machines(name, prefix) for prefix in expected}

    until(lambda: found() == expected, found)
    work.await_status(name)


class Tally:
    def __init__(self) -> None:
        self.count = 0

    def add(self) -> int:
        self.count += 1
        return self.count

    @paxos_ray.workflow
    async def locate(self, ray_options: dict[str, Any]) -> str:
        detached = step.options(detached=True, ray_options=ray_options)
        return await detached(ray.util.get_node_ip_address)


def deploy(name: str, group: str, hosts: int, ray_options: dict[str, Any] | None = None) -> None:
    island = paxos_ray.attach(name)
    island.actors(group, Tally, hosts=hosts, ray_options=ray_options, progress=False)


def add(name: str, group: str) -> int:
    return paxos_ray.attach(name).actors(group)["key"].add(timeout_s=SOON_S)


def kill_hosts(name: str) -> None:
    for group in work.status(name).actors:
        for host in group.hosts:
            os.kill(host.pid or 0, signal.SIGKILL)


@ray.remote
def other_work() -> None:
    time.sleep(3600)


_other_work: list[Any] = []


def fill(machines: list[int]) -> None:
    """Take all CPUs of these machines, with more tasks queued, which take any that become free."""
    free = ray._private.state.available_resources_per_node
    for cpus, count, left in ((0.8, 1, 0.25), (0.1, 4, 0.05)):
        for machine in machines:
            there = other_work.options(num_cpus=cpus, resources={f"node:{address(machine)}": 0.001})
            _other_work.extend(there.remote() for _ in range(count))
        until(lambda left=left: all(free()[node_id(n)].get("CPU", 0) < left for n in machines))


def end_other_work() -> None:
    while _other_work:
        ray.cancel(_other_work.pop(), force=True)


@pytest.fixture
def full(user: Client, name: str) -> Iterator[Callable[..., None]]:
    """Fills the machines that it is called with, until the test ends."""
    yield lambda *numbers: user.call(fill, list(numbers))
    user.call(end_other_work)


def launch(user: Client, name: str, **options: Any) -> paxos_ray.IslandStatus:
    return user.call(launch_with, name, options)


def launch_with(name: str, options: dict[str, Any]) -> paxos_ray.IslandStatus:
    return work.launch(name, **{"citizens": 3, **options})


# -- a full cluster -------------------------------------------------------------------------------


def test_all_processes_are_replaced_while_other_work_takes_every_cpu(
    user: Client, name: str, full: Callable[..., None]
) -> None:
    status = launch(user, name, storage=f"{DISK}/islands")
    user.call(deploy, name, "tallies", 1)
    full(1, 2, 3, 4)
    assert user.call(add, name, "tallies") == 1
    user.call(kill_hosts, name)
    assert user.call(add, name, "tallies") == 2
    for pid in (status.coordinator_pid, *(citizen.pid for citizen in status.citizens)):
        os.kill(pid, signal.SIGKILL)
    after = user.call(
        work.await_status, name, work.is_coordinated_by_another, status.coordinator_pid
    )
    assert {c.id for c in after.citizens} == {c.id for c in status.citizens}, "from their files"
    assert user.call(add, name, "tallies") == 3
    user.call(work.scale, name, 4)


def test_processes_that_reserve_cpus_are_replaced_on_a_node_with_space(
    user: Client, name: str, full: Callable[..., None]
) -> None:
    status = launch(user, name, num_cpus=0.1)
    user.call(deploy, name, "tallies", 1, {"num_cpus": 0.1})
    victim = status.citizens[-1]
    used = [work.machine_of(status, citizen.id) for citizen in status.citizens]
    busy = {used[-1], *user.call(machines, name, "host/"), *({1, 2, 3, 4} - {*used})}
    full(*busy)
    user.call(kill_hosts, name)
    os.kill(victim.pid, signal.SIGKILL)
    assert user.call(add, name, "tallies") == 1
    user.call(work.await_status, name, work.without, victim.id)


def start_step(name: str, ray_options: dict[str, Any]) -> str:
    return paxos_ray.attach(name).actors("tallies")["steps"].locate.start(ray_options).id


def has_alarm(seen: paxos_ray.IslandStatus, text: str) -> bool:
    return any(text in alarm for alarm in seen.alarms)


def test_a_step_that_only_the_island_blocks_says_so(
    nodes: Cluster, user: Client, name: str
) -> None:
    launch(user, name, citizens=4, num_cpus=0.1)
    user.call(deploy, name, "tallies", 1)
    run = user.call(start_step, name, {"num_cpus": 1})
    user.call(
        work.await_status, name, has_alarm, "waiting for 1 CPU, but the island's own citizens"
    )
    shown = " ".join(command(nodes, "runs", "show", name, "tallies", "steps", run).split())
    assert "1 CPU, for which the island's own processes leave no room" in shown
    user.call(work.scale, name, 3)
    until(lambda: not user.call(work.status, name).alarms)


# -- classes of nodes -----------------------------------------------------------------------------


def test_no_process_goes_to_a_worse_node_by_choice_and_all_leave_one(
    nodes: Cluster, user: Client, name: str
) -> None:
    nodes.change({2: None, 3: None, 4: None})
    before = launch(user, name)
    nodes.change({2: SPOT, 3: GPU})
    user.call(deploy, name, "tallies", 2)
    user.call(deploy, name, "reserving", 2, {"num_cpus": 0.1})
    os.kill(before.citizens[-1].pid, signal.SIGKILL)
    time.sleep(MIN_NODE_AGE_S + 2)
    user.call(await_machines, name, {"": [1] * 9})
    assert "launch the island with a label_selector" in " ".join(
        command(nodes, "status", name).split()
    )

    user.call(work.begin_load, name)
    user.call(work.drain, user.call(node_id, 1), 600)
    # The last citizen to leave is alone on its node by then, and so is its successor.
    user.call(await_machines, name, {"coordinator": [3], "citizen/": [2, 3, 3], "host/": [3] * 4})
    until(lambda: 1 not in user.call(machines, name))

    nodes.change({1: NodeKind(), 4: NodeKind()})
    user.call(await_machines, name, {"citizen/": [1, 3, 4]})
    until(lambda: user.call(machines, name).count(3) == 1, lambda: user.call(machines, name))
    assert user.call(work.end_load, name) > 0


def test_a_majority_on_spot_nodes_is_avoided_and_raises_an_alarm(
    nodes: Cluster, user: Client, name: str
) -> None:
    nodes.change({3: SPOT, 4: SPOT})
    before = launch(user, name)
    assert before.health == "healthy"
    assert user.call(machines, name, "citizen/") in ([1, 2, 3], [1, 2, 4])
    lost = work.coordinator_machine(before)  # so the next coordinator has not seen the voter there
    nodes.kill(lost)
    left = 3 - lost
    user.call(await_machines, name, {"citizen/": [left, 3, 4], "coordinator": [left]})
    status = user.call(work.await_status, name, has_alarm, "2 of 3 voters are on spot nodes")
    assert status.health == "degraded"
    assert [node.is_spot for node in status.nodes if node.citizens].count(True) == 2


def moves_of(name: str) -> int:
    return sum(event.kind == "left" for event in paxos_ray.attach(name).events())


def test_two_nodes_that_join_a_lone_head_cause_two_moves(
    nodes: Cluster, user: Client, name: str
) -> None:
    nodes.change(dict.fromkeys([1, 2, 3, 4]))
    launch(user, name)
    nodes.change({1: NodeKind(), 2: NodeKind()})
    user.call(await_machines, name, {"citizen/": [HEAD, 1, 2]})
    until(lambda: user.call(moves_of, name) >= 2)
    assert user.call(moves_of, name) == 2


# -- label selectors ------------------------------------------------------------------------------


def run_step(name: str, ray_options: dict[str, Any]) -> str:
    return paxos_ray.attach(name).actors("tallies")["steps"].locate(ray_options, timeout_s=SOON_S)


def test_a_label_selector_keeps_an_island_on_chosen_nodes(
    nodes: Cluster, user: Client, name: str
) -> None:
    nodes.change({3: CHOSEN, 4: CHOSEN})
    with pytest.raises(paxos_ray.ClusterTooSmall, match="the nodes have pool=island"):
        launch(user, name, label_selector={"pool": "typo"})
    command(
        nodes, "launch", name, "--label-selector", "pool=island", "--storage", f"{DISK}/islands"
    )
    assert "only on nodes with pool=island" in command(nodes, "status", name)
    user.call(deploy, name, "tallies", 3)
    until(lambda: user.call(machines, name, "deputy"))
    assert {*user.call(machines, name)} == {HEAD, 3, 4}, "the starter is on the head"
    on_first = {"resources": {f"node:{address(1)}": 0.001}}
    assert user.call(run_step, name, on_first) == address(1)
    user.call(deploy, name, "elsewhere", 1, on_first)
    assert user.call(add, name, "elsewhere") == 1

    backup = f"{DISK}/{name}.backup"
    command(nodes, "backup", name, backup)
    command(nodes, "restore", f"{name}-copy", backup, "--hold", "--label-selector", "pool=!island")
    assert {*user.call(machines, f"{name}-copy")} == {1, 2}
    user.call(work.shutdown, f"{name}-copy")

    crowded = max((3, 4), key=user.call(machines, name, "citizen/").count)
    nodes.change({crowded: None})
    with pytest.raises(paxos_ray.ClusterTooSmall, match="no node has rack"):
        user.call(recover_with, name, {"rack": "1"})
    command(
        nodes,
        "recover",
        name,
        "--yes",
        "--abandon-silent",
        "--label-selector",
        '{"pool": "!island"}',
    )
    until(lambda: {*user.call(machines, name)} == {HEAD, 1, 2})
    assert user.call(add, name, "elsewhere") == 2


def recover_with(name: str, label_selector: dict[str, str]) -> None:
    paxos_ray.recover(name, accept_loss=True, abandon_silent=True, label_selector=label_selector)


# -- a node that Ray has given up -----------------------------------------------------------------


def test_clients_leave_a_coordinator_that_cannot_find_the_new_leader(
    nodes: Cluster, user: Client, name: str
) -> None:
    """Its node is only cut off from the head, so its clients still reach it."""
    before = launch(user, name)
    machine = work.coordinator_machine(before)
    beside = nodes.client(machine)
    beside.call(work.await_deputy, name)
    assert beside.call(work.increment, name, "hits") == 1
    beside.call(keep_counter, name)
    nodes.network.split([machine], [HEAD])
    user.call(work.await_status, name, work.avoids, machine)
    for old in before.citizens[1:]:
        user.call(replace_citizen, name, old.id)
    assert beside.call(increment_kept, name) == 2


_counters: dict[str, Any] = {}


def keep_counter(name: str) -> None:
    _counters[name] = paxos_ray.attach(name).counter("hits")


def increment_kept(name: str) -> int:
    return _counters.pop(name).increment(timeout_s=30)


def replace_citizen(name: str, id: str) -> None:
    island = paxos_ray.attach(name)
    island.scale(4, progress=False)
    island.scale(3, leaving=[id], progress=False)


# -- Ray's autoscaler -----------------------------------------------------------------------------


def test_the_autoscaler_releases_a_gpu_node_and_keeps_the_islands_nodes(nodes: Cluster) -> None:
    line = [sys.executable, "-m", "tests.cluster.autoscaled", "releases"]
    ran = subprocess.run(line, capture_output=True, text=True, timeout=5 * SOON_S)
    assert ran.returncode == 0, ran.stderr
