"""Clients outside the cluster keep working while the head is down, or a gateway is cut off."""

import os
import select
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.cluster import storage, work
from tests.cluster.conftest import MUST
from tests.cluster.gateways import MACHINES, NodeGateways
from tests.cluster.nodes import HEAD, ROOT, Cluster
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

HEAD_DOWN_S = float(os.environ.get("HEAD_DOWN_S", "0"))
"""How much longer the head stays down. Ray's own timeout is 60 s."""

CLIENT = """
import faulthandler, os, signal, sys, paxos_ray

faulthandler.register(signal.SIGUSR1)
island = paxos_ray.attach(sys.argv[1], address=os.environ["SHOP_ADDRESS"])
lock = island.lock(f"of {os.getpid()}")
token = lock.acquire()
for line in sys.stdin:
    prices = island.map("prices")
    with prices.watch() as watch:
        prices.put("a", line)
        assert watch.next().key == "a"
    assert prices.get.options(consistency="session")("a") == line
    value = os.urandom(1 << 20)
    island.large_map("files").put("a", value)
    assert island.large_map("files").get("a") == value
    lock.renew(token)
    assert "ray" not in sys.modules
    print(island.actors("orders")["ann"].add(), flush=True)
"""


@pytest.fixture
def gateways(nodes: Cluster, name: str, tmp_path: Path) -> Iterator[NodeGateways]:
    with NodeGateways(nodes, name, tmp_path) as gateways:
        nodes.client(HEAD).call(work.launch, name, 3)
        nodes.client(HEAD).call(work.deploy_orders, name)
        nodes.client(HEAD).call(work.await_deputy, name)
        for machine in MACHINES:
            gateways.start_gateway(machine)
        yield gateways


class Outsider:
    """A client that uses each feature once per `round`."""

    def __init__(self, gateways: NodeGateways, name: str, *machines: int) -> None:
        self._gateways = gateways
        variables = {"SHOP_ADDRESS": gateways.url_of(*machines), "PYTHONPATH": python_path(ROOT)}
        self._process = gateways.start(
            *("-c", CLIENT, name),
            inside=gateways.outside,
            env=os.environ | gateways.variables | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )

    def round(self) -> int:
        """Return the number of rounds of all clients."""
        pipes = self._process
        assert pipes.stdin is not None and pipes.stdout is not None
        pipes.stdin.write(b"%f\n" % time.time())
        if not select.select([pipes.stdout], [], [], SOON_S)[0]:
            pipes.send_signal(signal.SIGUSR1)
            time.sleep(1)  # for the traceback
            pytest.fail(self._gateways.output)
        line = pipes.stdout.readline()
        assert line, self._gateways.output
        return int(line)


def test_old_and_new_clients_are_served_while_the_head_is_down(
    nodes: Cluster, name: str, gateways: NodeGateways
) -> None:
    if not storage.installed() and not os.environ.get(MUST):
        pytest.skip("redis-server is not installed")
    old = Outsider(gateways, name, 1)
    assert old.round() == 1
    before = nodes.client(HEAD).call(work.await_status, name)
    nodes.kill(HEAD)
    assert old.round() == 2
    time.sleep(HEAD_DOWN_S)
    new = Outsider(gateways, name, 2)  # this gateway has not had a client yet
    assert new.round() == 3
    assert before.citizens[0].pid is not None
    os.kill(before.citizens[0].pid, signal.SIGKILL)
    assert (old.round(), new.round()) == (4, 5)
    nodes.start(HEAD)
    nodes.client(HEAD).call(work.await_status, name, work.without, before.citizens[0].id)
    assert (old.round(), new.round()) == (6, 7)


def test_clients_leave_a_gateway_that_has_lost_the_island(
    nodes: Cluster, name: str, gateways: NodeGateways
) -> None:
    gateways.processes[2].kill()
    client = Outsider(gateways, name, *MACHINES)
    assert client.round() == 1
    gateways.start_gateway(2)
    nodes.network.split([1], [HEAD, 2, 3])
    assert client.round() == 2


def test_a_gateway_exits_with_its_node(nodes: Cluster, name: str, gateways: NodeGateways) -> None:
    gateway = gateways.processes[1]
    for pid in nodes.network.pids(1):
        if pid != gateway.pid:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    assert gateway.wait(SOON_S) != 0
