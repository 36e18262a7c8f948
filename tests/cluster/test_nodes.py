"""The cluster that the other tests use: faults work as intended, and nothing is left behind."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster import network as networks
from tests.cluster import work
from tests.cluster.network import address
from tests.cluster.nodes import NETWORK, ROOT, Cluster, living_addresses
from tests.support.soon import until

pytestmark = pytest.mark.slow

SOON_S = 60.0


def state(pid: int) -> str:
    """The state of a process in /proc, such as S, T or Z. Empty if there is no such process."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return ""


def test_each_machine_is_a_node_of_ray_at_an_address_of_its_own(nodes: Cluster) -> None:
    addresses = sorted(address(machine) for machine in nodes.machines)
    assert len(set(addresses)) == len(nodes.machines)
    assert nodes.client(0).call(living_addresses) == addresses
    assert nodes.client(2).call(living_addresses) == addresses


def test_blocked_packets_are_lost_until_the_network_is_healed(nodes: Cluster) -> None:
    one, two, three = (nodes.client(machine) for machine in (1, 2, 3))
    for port, client in enumerate((one, two, three), start=9001):
        client.call(work.listen, port)

    def says(speaker: int, to: int, what: str) -> None:
        nodes.client(speaker).call(work.say, address(to), 9000 + to, what)

    nodes.network.block(1, 2)
    says(1, 2, "blocked")
    says(2, 1, "the other way")
    says(3, 2, "from elsewhere")
    assert two.call(work.hear, 9002) == "from elsewhere"
    assert one.call(work.hear, 9001) == "the other way"
    nodes.network.heal()
    nodes.network.split([1, 2], [3])
    says(1, 3, "across")
    says(1, 2, "within")
    assert two.call(work.hear, 9002) == "within"
    nodes.network.heal()
    nodes.network.cut(3)
    says(1, 3, "to one that is cut off")
    says(3, 1, "from one that is cut off")
    nodes.network.heal()
    says(1, 3, "healed")
    says(3, 1, "healed")
    assert three.call(work.hear, 9003) == "healed"
    assert one.call(work.hear, 9001) == "healed"


def test_a_node_is_killed_frozen_thawed_and_restarted(nodes: Cluster) -> None:
    machines = nodes.machines
    nodes.freeze(1)
    until(lambda: {state(pid) for pid in nodes.network.pids(1)} == {"T"})
    nodes.thaw(1)
    nodes.kill(2)
    assert nodes.network.pids(2) == []
    nodes.await_nodes([machine for machine in machines if machine != 2])
    nodes.restore()
    assert nodes.client(2).call(living_addresses) == sorted(map(address, machines))


def test_only_the_leftovers_of_a_killed_owner_are_removed(nodes: Cluster) -> None:
    program = (
        "import subprocess, sys\n"
        "from tests.cluster.network import Network\n"
        "from tests.cluster.nodes import Cluster\n"
        "cluster = Cluster(Network.make(2))\n"
        "cluster._prepare()\n"
        "left = subprocess.Popen([*cluster.network.inside(1), 'sleep', '600'])\n"
        "print(cluster.network.identity, flush=True)\n"
        "sys.stdin.read()\n"
    )
    owner = subprocess.Popen(
        [sys.executable, "-c", program], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    with owner:
        assert owner.stdout is not None
        identity = owner.stdout.readline().decode().strip()
        network = networks.Network(identity)
        until(lambda: len(network.pids(1)) == 1)
        (left,) = network.pids(1)
        until(lambda: state(left) == "S")
        os.kill(owner.pid, signal.SIGKILL)
    until(lambda: not Path("/tmp", identity).exists())
    assert identity not in [each.identity for each in networks.networks()]
    until(lambda: state(left) in ("", "Z"))  # its new parent may not reap it
    assert nodes.network.identity in [each.identity for each in networks.networks()]
    assert nodes.client(0).call(living_addresses) == sorted(map(address, nodes.machines))


def test_the_cluster_can_be_used_from_the_command_line(nodes: Cluster) -> None:
    """The commands act on the only running cluster, or on the one that the environment names. Here
    that is the cluster of the tests."""

    def command(*arguments: str) -> subprocess.CompletedProcess[str]:
        line = [sys.executable, "-m", "tests.cluster", *arguments]
        mine = {**os.environ, NETWORK: nodes.network.identity}  # other clusters may be up
        return subprocess.run(
            line, cwd=ROOT, env=mine, capture_output=True, text=True, timeout=SOON_S
        )

    here = command("run", "2", "--", "ip", "-4", "-brief", "address", "show", "eth0")
    assert address(2) in here.stdout
    assert command("freeze", "3").returncode == 0
    assert command("thaw", "3").returncode == 0
    assert command("cut", "3").returncode == 0
    assert command("heal").returncode == 0
    nowhere = command("cut", "9")
    assert nowhere.returncode == 1
    assert "there is no node 9" in nowhere.stderr
    assert "node 1 runs" in command("start", "1").stderr
