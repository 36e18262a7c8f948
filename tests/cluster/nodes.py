"""A Ray cluster whose machines are network namespaces on one computer. See `network`.

Machine 0 is the head. It runs Ray's control service and has no CPU for anything else, as in
`cluster.yaml`. Every other machine runs a Ray node. Like a real machine, each has its own directory
for Ray's files and its own shared memory.
"""

import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.cluster import network as networks
from tests.cluster import storage
from tests.cluster.client import Client, NoConnection
from tests.cluster.network import Network, address
from tests.support import lean_node

ROOT = Path(__file__).resolve().parents[2]
START_S = 150.0
HEAD = 0
PORT = 6379
MORE = "environment"
NETWORK = "PAXOS_RAY_NETWORK"
"""The environment variable that identifies a process's cluster, since several may be running."""

QUICK_HEALTH_CHECKS = {
    "RAY_health_check_initial_delay_ms": "2000",
    "RAY_health_check_period_ms": "500",
    "RAY_health_check_timeout_ms": "1000",
    "RAY_health_check_failure_threshold": "3",
}
"""Pass as `more` to `Cluster.up` to have Ray declare a silent node dead after 4 s, not a minute.

This hides any wait for Ray's verdict, so do not use it to test or measure the loss of a node.
"""

# Ray's setting for how long its processes wait for a lost head, as in `cluster.yaml`.
WAITS = {"RAY_gcs_rpc_server_reconnect_timeout_s": "600"}


DISK = "/srv"
"""A directory on each machine that outlives its node."""

ON_DISK = {"RAY_gcs_storage": "rocksdb", "RAY_gcs_storage_path": f"{DISK}/head"}
"""Pass as `more` to `Cluster.up` to store the head's state on its own disk instead of in Redis."""


class NodeKind(NamedTuple):
    """A node's resources and labels. By default, the node also has a zone label."""

    cpus: int = 1
    gpus: int = 0
    labels: Mapping[str, str] = {}


class Cluster:
    """Ray on `machines`: the head and nodes 1, 2, …

    Use it as a context manager, or stop it with `down`. Ray's zone label is `a` for odd-numbered
    machines and `b` for the others.
    """

    def __init__(self, network: Network) -> None:
        self.network = network
        self.directory = Path("/tmp") / network.identity
        self.clients: list[Client] = []
        self._started: dict[int, subprocess.Popen[bytes]] = {}
        self._storage: subprocess.Popen[bytes] | None = None
        self._kinds: dict[int, NodeKind] = {}  # only for machines that a test changed
        self._moves: Counter[int] = Counter()  # how often each machine's address has changed
        self._is_replaced = False

    @classmethod
    def up(cls, nodes: int, more: Mapping[str, str] | None = None) -> Cluster:
        """Start a head and `nodes` additional nodes.

        `more` is added to every process's environment. May raise `NoNamespaces` or `TimeoutError`.
        """
        sweep()
        cluster = cls(Network.make(nodes + 1))
        try:
            cluster._prepare()
            (cluster.directory / MORE).write_text(json.dumps(dict(more or {})))
            for machine in range(nodes + 1):
                cluster.start(machine)
            cluster.await_nodes(range(nodes + 1))
        except BaseException:
            cluster.down()
            raise
        return cluster

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.down()

    def _prepare(self) -> None:
        self.directory.mkdir(mode=0o700)
        token = self.directory / "token"
        token.touch(mode=0o600)
        token.write_text(secrets.token_hex(32))
        # The guard cleans up after this process, even if it is killed.
        guard = [sys.executable, "-m", "tests.cluster.guard", str(os.getpid())]
        subprocess.run(
            ["setsid", "--fork", *guard],
            cwd=ROOT,
            check=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
        )
        self._storage = storage.start(self.network, self.directory, HEAD)

    def down(self) -> None:
        """Kill all of the cluster's processes and delete its files. Idempotent."""
        for client in self.clients:
            client.close()
        self.network.remove()
        for process in filter(None, (*self._started.values(), self._storage)):
            process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    # -- nodes --------------------------------------------------------------------------------

    @property
    def address(self) -> str:
        """The Ray address for processes on the machines."""
        return f"{address(HEAD)}:{PORT}"

    def address_of(self, machine: int) -> str:
        """Return a machine's current IP address."""
        return address(machine, self._moves[machine])

    @property
    def machines(self) -> list[int]:
        """All machines, the head first, whether their nodes are alive or not."""
        return sorted(int(path.name[4:]) for path in self.directory.glob("node*"))

    def start(self, machine: int) -> None:
        """Start a node on a machine that has none, without waiting for it."""
        command = [*self._ray(), "start", "--block"]
        command += [f"--node-ip-address={self.address_of(machine)}"]
        kind = self._kinds.get(machine, NodeKind())
        labels = {"ray.io/availability-zone": "ba"[machine % 2], **kind.labels}
        command += ["--labels=" + ",".join(f"{name}={value}" for name, value in labels.items())]
        command += ["--object-store-memory=100000000", "--disable-usage-stats"]
        # These sometimes saturate a core.
        command += ["--include-log-monitor=false", "--no-monitor"]
        if machine == HEAD:
            command += ["--head", f"--port={PORT}", "--num-cpus=0", "--include-dashboard=false"]
        else:
            command += [f"--address={self.address}", f"--num-cpus={kind.cpus}"]
            command += [f"--num-gpus={kind.gpus}"]
        place = self.directory / f"node{machine}"
        shutil.rmtree(place, ignore_errors=True)
        (place / "ray").mkdir(parents=True)
        Path("/tmp/ray").mkdir(exist_ok=True)
        # `ip netns exec` has unshared the mounts, so these affect this machine only.
        disk = self.directory / f"disk{machine}"
        disk.mkdir(exist_ok=True)
        binds = f"mount --bind {place / 'ray'} /tmp/ray && mount --bind {disk} {DISK}"
        mounts = f"{binds} && mount -t tmpfs tmpfs /dev/shm"
        shell = ["sh", "-c", mounts + ' && exec "$@"', "sh"]
        environment = self.environment
        if machine == HEAD and not self._is_replaced and not environment.keys() & ON_DISK.keys():
            environment.update(storage.environment(self.directory))
        with (place / "log").open("wb") as log:
            started = subprocess.Popen(
                [*self.network.inside(machine), *shell, *command],
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        (place / "pid").write_text(str(started.pid))
        self._started[machine] = started

    def kill(self, machine: int) -> None:
        """Kill all of a machine's processes, as if it lost power."""
        self.network.signal(machine, signal.SIGKILL)
        if machine in self._started:
            self._started.pop(machine).wait()

    def terminate(self, machines: Sequence[int]) -> None:
        """Stop machines as Kubernetes stops pods: send SIGTERM, wait, and kill what is left."""
        for machine in machines:
            self._started[machine].terminate()
        for machine in machines:
            self._started[machine].wait(START_S)
            self.kill(machine)

    def move(self, machine: int) -> None:
        """Give a stopped machine a new address. Network faults and `restore` then do not work.

        The head also stays reachable at its original address, like a pod behind a Service.
        """
        self._moves[machine] += 1
        service = [address(HEAD)] if machine == HEAD else []
        self.network.set_addresses(machine, [self.address_of(machine), *service])

    def change(self, kinds: Mapping[int, NodeKind | None]) -> None:
        """Replace each machine's node with the given kind (None removes it) until `restore`.

        Returns once Ray has seen the change.
        """
        for machine in kinds:
            self.kill(machine)
        self.await_nodes([machine for machine in self.machines if self._runs(machine)])
        for machine, kind in kinds.items():
            if kind is not None:
                self._kinds[machine] = kind
                self.start(machine)
        self.await_nodes([machine for machine in self.machines if self._runs(machine)])

    @contextmanager
    def replaced(self, nodes: int) -> Iterator[None]:
        """Replace the cluster with a fresh Ray.

        The new cluster shares no state with the current one. After the context exits, all machines
        are dead until `restore`.
        """
        for machine in self.machines:
            self.kill(machine)
        self._is_replaced = True
        try:
            for machine in range(nodes + 1):
                self.start(machine)
            self.await_nodes(range(nodes + 1))
            yield
        finally:
            self._is_replaced = False
            for machine in self.machines:
                self.kill(machine)

    def freeze(self, machine: int) -> None:
        """Suspend all of a machine's processes until `thaw`."""
        self.network.signal(machine, signal.SIGSTOP)

    def thaw(self, machine: int) -> None:
        """Resume all of a machine's processes."""
        self.network.signal(machine, signal.SIGCONT)

    def await_nodes(self, machines: Sequence[int], from_machine: int = HEAD) -> None:
        """Wait until Ray reports exactly these machines' nodes as alive.

        Restarts any node that failed to start because the head was not up yet.
        """
        client = self.client(from_machine)
        wanted = sorted(map(self.address_of, machines))
        deadline = time.monotonic() + START_S
        while (living := client.call(living_addresses)) != wanted:
            if time.monotonic() > deadline:
                raise TimeoutError(f"alive are {living}, not {wanted}")
            for machine in machines:
                self._start_again(machine)
            time.sleep(0.1)

    def restore(self) -> None:
        """Repair the cluster: heal the network, and start all nodes that are dead."""
        self.network.heal()
        for machine in self.machines:
            self.thaw(machine)
        while self._kinds:
            self.kill(self._kinds.popitem()[0])
        lost = [machine for machine in self.machines if not self._runs(machine)]
        for machine in lost:
            self.kill(machine)  # clean up leftover processes
        if HEAD in lost:
            self.start(HEAD)
        living = self.client(HEAD).call(living_addresses)
        lost += [
            machine
            for machine in self.machines
            if machine not in lost and address(machine) not in living
        ]
        self.await_nodes(
            [machine for machine in self.machines if machine not in lost or machine == HEAD]
        )
        for machine in lost:
            if machine != HEAD:
                self.kill(machine)
                self.start(machine)
        self.await_nodes(self.machines)

    def _start_again(self, machine: int) -> None:
        """Restart a machine's node if it exited on its own.

        This can happen on a busy computer: a node gives up if its agent takes more than 15 s to
        start.
        """
        if machine in self._started and not self._runs(machine):
            self.kill(machine)  # clean up leftover processes
            self.start(machine)

    def _runs(self, machine: int) -> bool:
        return machine in self._started and self._started[machine].poll() is None

    # -- clients ------------------------------------------------------------------------------

    def client(self, machine: int) -> Client:
        """Return a client process connected to the machine's node, reusing one if possible."""
        for client in self.clients:
            if client.machine == machine and client.alive:
                return client
        deadline = time.monotonic() + START_S
        while True:
            try:
                client = Client(
                    machine,
                    self.address_of(machine),
                    [*self.inside(machine), sys.executable],
                    self.environment,
                    self.address,
                    lambda: self._start_again(machine),
                )
            except NoConnection:
                if time.monotonic() > deadline:
                    raise
                self._start_again(machine)
                time.sleep(0.2)
            else:
                self.clients.append(client)
                return client

    def inside(self, machine: int) -> list[str]:
        """Return the prefix that runs a command on the given machine, alongside its node."""
        pid = (self.directory / f"node{machine}" / "pid").read_text()
        return ["nsenter", f"--target={pid}", "--net", "--mount", f"--wd={ROOT}", "--"]

    @property
    def environment(self) -> dict[str, str]:
        """The environment for all of the cluster's processes."""
        kept = {k: v for k, v in os.environ.items() if not k.startswith("RAY_")}
        path = [str(ROOT), *filter(None, [kept.get("PYTHONPATH")])]
        return {
            **kept,
            **WAITS,
            "PYTHONPATH": os.pathsep.join(path),
            "RAY_AUTH_MODE": "token",
            "RAY_AUTH_TOKEN_PATH": str(self.directory / "token"),
            "RAY_ADDRESS": self.address,
            "RAY_enable_worker_prestart": "0",  # otherwise every node prestarts workers
            "RAY_START_HOOK": lean_node.HOOK,
            "WORKER_ORIGINS": "1",  # a node has few workers here
            NETWORK: self.network.identity,
            **self._more(),
        }

    def _more(self) -> dict[str, str]:
        """Return the variables passed to `up` as `more`.

        They are stored in a file because any process may start a node later.
        """
        kept = self.directory / MORE
        return dict(json.loads(kept.read_text())) if kept.exists() else {}

    def _ray(self) -> list[str]:
        return [sys.executable, "-m", "ray.scripts.scripts"]


def living_addresses() -> list[str]:
    """Return the addresses of the nodes that Ray reports as alive. Call this in a client."""
    import ray

    nodes = ray.nodes()
    return sorted(node["NodeManagerAddress"] for node in nodes if node["Alive"])


def running() -> list[Cluster]:
    """Return the local clusters with a live owner. Inside a cluster, return only that cluster."""
    mine = os.environ.get(NETWORK)
    owned = [network for network in networks.networks() if networks.owned(network)]
    return [Cluster(network) for network in owned if mine in (None, network.identity)]


def sweep() -> None:
    """Remove what dead owners have left behind, and nothing else."""
    for network in networks.networks():
        if not networks.owned(network):
            Cluster(network).down()
    for left in Path("/tmp").glob(f"{networks.PREFIX}-*-*"):
        if networks.IDENTITY.fullmatch(left.name) and not networks.owned(Network(left.name)):
            shutil.rmtree(left, ignore_errors=True)
