"""Gateways on the nodes of a test cluster, and a machine that can reach only their port."""

import os
import signal
import subprocess
from pathlib import Path

from paxos_ray.wire.addresses import GATEWAY_PORT
from tests.cluster.network import address
from tests.cluster.nodes import Cluster
from tests.embedding.owners import Programs
from tests.support.gateways import SECRET, make_certificate
from tests.support.soon import SOON_S

OUTSIDER = 4
"""The machine that leaves the cluster."""

MACHINES = 1, 2
"""The machines that run a gateway."""

# The machines see each other's processes, so Ray would otherwise attach the gateway to the head.
ON_NODE = """
import functools, ray, runpy
ray.init = functools.partial(ray.init, _node_ip_address={!r})
runpy.run_module("paxos_ray.cli", run_name="__main__")
"""


class NodeGateways(Programs):
    """Runs a gateway on each of `MACHINES`."""

    def __init__(self, cluster: Cluster, island: str, folder: Path) -> None:
        super().__init__(folder)
        self._cluster = cluster
        self._island = island
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        names = ",".join(f"IP:{address(machine)}" for machine in MACHINES)
        self._certificate = make_certificate(folder / "gateway.pem", names)
        self.outside = cluster.network.inside(OUTSIDER)
        """The command that runs a program on the outsider."""
        self.variables = {"PAXOS_RAY_SECRET": SECRET, "SHOP_ADDRESS": self.url_of(*MACHINES)}
        """The settings of a client."""
        cluster.change({OUTSIDER: None})
        cluster.network.confine(OUTSIDER, GATEWAY_PORT)

    def url_of(self, *machines: int) -> str:
        return f"paxos-ray://{','.join(map(address, machines))}?ca={self._certificate}"

    def start_gateway(self, machine: int) -> None:
        variables = self._cluster.environment | self.variables
        del variables["RAY_gcs_rpc_server_reconnect_timeout_s"]  # the gateway must set its own
        options = f"--listen={address(machine)}", f"--certificate={self._certificate}"
        process = self.processes[machine] = self.start(
            *("-c", ON_NODE.format(address(machine)), "gateway", self._island, *options),
            inside=self._cluster.inside(machine),
            env=variables,
            stdout=subprocess.PIPE,
        )
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"paxos-ray://"), self.output

    def restart_gateway(self, machine: int, how: signal.Signals) -> None:
        os.kill(self.processes[machine].pid, how)
        self.processes[machine].wait(SOON_S)
        self.start_gateway(machine)
