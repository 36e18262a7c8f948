"""A stored island loses nothing when its nodes are recreated, as Kubernetes recreates pods.

Every node returns with its disk, a new address and a new node ID. The cluster has the shape of
docs/kuberay-stored.yaml and Ray's default health checks, and runs the manifest's launch command.
"""

import os
import time

import pytest

from tests.cluster import commands, storage, traffic, work
from tests.cluster.conftest import MUST
from tests.cluster.nodes import DISK, HEAD, Cluster, NodeKind
from tests.kubernetes.manifests import STORED, find
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

PODS = [1, 2, 3, 4, 5]
MAJORITY = 3
CLIENT = 6  # a node without CPUs, like a gateway's
DEFAULT_CHECK_NODES = CLIENT  # see the fixture `lasting`

LOAD_TIMEOUT_S = traffic.TIMEOUT_S + SOON_S


class Drill:
    """The island, its load, and the steps that the deployment guide gives an operator."""

    def __init__(self, nodes: Cluster, name: str) -> None:
        self.nodes, self.name = nodes, name
        self.node_ids: dict[int, str] = {}
        self.citizens: dict[int, str] = {}

    def call(self, function, *arguments):
        client = self.nodes.client(CLIENT)
        return client.call(function, self.name, *arguments, timeout_s=LOAD_TIMEOUT_S)

    def launch(self, *options: str) -> None:
        (container,) = find(STORED, "Job")["spec"]["template"]["spec"]["containers"]
        _, command, _, *arguments = (word.replace("/islands", DISK) for word in container["args"])
        commands.paxos_ray(self.nodes, command, self.name, *arguments, *options)

    def recreate(self, machines: list[int]) -> int:
        """Start these stopped machines at new addresses. See `settle` for the result."""
        for machine in machines:
            self.nodes.move(machine)
            self.nodes.start(machine)
        self.nodes.await_nodes(self.nodes.machines)
        return self.settle(machines)

    def settle(self, recreated: list[int]) -> int:
        """Wait until the load runs and each pod has one citizen. Return how many are unchanged."""
        self.call(traffic.pauses_s, time.monotonic())
        commands.paxos_ray(self.nodes, "status", self.name, "--wait-safe", "--timeout=140")
        status = self.call(work.await_status, is_on_every_pod)
        before, self.node_ids = self.node_ids, self.nodes.client(CLIENT).call(traffic.node_ids)
        assert all(self.node_ids[machine] != before[machine] for machine in recreated)
        citizens = {work.machine_of(status, citizen.id): citizen for citizen in status.citizens}
        for pod, citizen in citizens.items():
            assert citizen.address == self.nodes.address_of(pod)
            assert citizen.node_id == self.node_ids[pod]
        earlier, self.citizens = self.citizens, {pod: citizens[pod].id for pod in PODS}
        return len(earlier.items() & self.citizens.items())

    def files_on(self, pod: int) -> list[str]:
        disk = self.nodes.directory / f"disk{pod}"
        return [file.name for file in (disk / self.name).glob("*.citizen")]


def is_on_every_pod(status) -> bool:
    machines = sorted(work.machine_of(status, citizen.id) for citizen in status.citizens)
    return machines == PODS and not status.underway


@pytest.fixture(scope="module")
def drill(disposable: Cluster) -> Drill:
    """One island, whose load checks every result throughout this file's tests."""
    if not storage.installed() and not os.environ.get(MUST):
        pytest.skip("redis-server is not installed")
    kinds = {pod: NodeKind(labels={"pool": "island"}) for pod in PODS}
    disposable.change({**kinds, CLIENT: NodeKind(cpus=0)})
    drill = Drill(disposable, "shop")
    drill.launch("--create")
    drill.call(traffic.deploy, 2)
    drill.call(traffic.begin)
    drill.settle([])
    return drill


@pytest.mark.parametrize("pod", PODS)
def test_each_pod_hosts_a_citizen_again_after_it_is_recreated(drill: Drill, pod: int) -> None:
    if pod % 2:
        drill.nodes.terminate([pod])
    else:
        drill.nodes.kill(pod)
    drill.recreate([pod])
    until(lambda: len(drill.files_on(pod)) == 1, lambda: drill.files_on(pod))


def test_the_head_is_recreated_and_the_job_leaves_the_island_alone(drill: Drill) -> None:
    drill.nodes.kill(HEAD)
    drill.recreate([HEAD])
    drill.launch()
    drill.settle([])


def test_citizens_resume_without_a_launch_after_all_pods_are_deleted(drill: Drill) -> None:
    drill.nodes.terminate(PODS)
    assert drill.recreate(PODS) >= MAJORITY


def test_citizens_resume_without_a_launch_after_all_pods_are_lost(drill: Drill) -> None:
    for pod in PODS:
        drill.nodes.kill(pod)
    assert drill.recreate(PODS) >= MAJORITY


def test_the_job_resumes_the_island_on_a_new_cluster(drill: Drill) -> None:
    """The old cluster stops without a shutdown. This test must be last, since it ends the load."""
    nodes, tallies = drill.nodes, drill.call(traffic.end)
    for machine in nodes.machines:
        nodes.kill(machine)
        nodes.move(machine)
    with nodes.replaced(CLIENT):
        drill.launch()
        drill.call(traffic.resume, tallies)
        assert drill.settle(nodes.machines) >= MAJORITY
        drill.call(traffic.end)
        assert len(drill.call(work.digests)) == 1
