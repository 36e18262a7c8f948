"""Measures writes on a stored island and on etcd while one of three replicas is slow.

Each replica runs in its own network namespace (`tests.cluster`) and syncs to disk.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from importlib import import_module
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from rich.console import Console

import paxos_ray
from benchmarks.peers import etcd
from benchmarks.peers.system import Server, wait_for
from benchmarks.report import TARGETS, Report, Target
from tests.cluster import delays, network, work
from tests.cluster.nodes import HEAD, Cluster
from tests.support.slowdowns import slow_disk, starved

MACHINES = (1, 2, 3)
NAME = "benchmark"
REACTION_S = 10.0
MEASURED_S = 3.0

ETCD_PORT = 2379
_PEER_PORT = 2380

ETCD_ADDRESSES = [(network.address(machine), ETCD_PORT) for machine in MACHINES]


class Replica(NamedTuple):
    """A replica's process and its machine in the cluster."""

    cluster: Cluster
    machine: int
    pid: int


class Case(NamedTuple):
    """A fault on the leader (seat 0), or on a follower that writes wait for (seat 1)."""

    what: str
    seat: int
    fault: Callable[[Replica], AbstractContextManager[None]]


def _starve_node(replica: Replica) -> AbstractContextManager[None]:
    return starved(*replica.cluster.network.pids(replica.machine))


def _delay_link(replica: Replica) -> AbstractContextManager[None]:
    return delays.delayed(replica.cluster.network, [replica.machine], 20)


CASES = {
    "leader_hangs": Case("the leader syncs in 15 s", 0, lambda each: slow_disk(each.pid, 15)),
    "leader_disk": Case("the leader syncs in 40 ms", 0, lambda each: slow_disk(each.pid, 0.04)),
    "leader_cpu": Case("the leader gets a ninth of a core", 0, lambda each: starved(each.pid)),
    "leader_node": Case("the leader's node is starved of CPU", 0, _starve_node),
    "follower_disk": Case("a follower syncs in 40 ms", 1, lambda each: slow_disk(each.pid, 0.04)),
    "follower_cpu": Case("a follower gets a ninth of a core", 1, lambda each: starved(each.pid)),
    "follower_link": Case("a follower's link adds 20 ms", 1, _delay_link),
}

TARGETS.update(
    (f"slow.{key}", Target(f"slow.{key}", f"{case.what}: a write ÷ before", "×", 2.0, True))
    for key, case in CASES.items()
)


class Subject(NamedTuple):
    """A running system.

    Attributes:
        replicas: The replicas, indexed by seat.
        write_for: Writes for the given number of seconds, and returns each write's latency.
    """

    replicas: list[Replica]
    write_for: Callable[[float], list[float]]


def measure(console: Console, keys: Sequence[str]) -> Report:
    """Measure these cases, each on a new island and a new etcd. Raises `NoNamespaces`."""
    delays.check()
    report = Report()
    systems = {"island": _island, **({"etcd": _etcd} if etcd.Etcd.installed() else {})}
    with Cluster.up(len(MACHINES)) as cluster:
        for key in keys:
            for name, start in systems.items():
                with TemporaryDirectory() as folder, start(cluster, Path(folder)) as subject:
                    figures = _run(subject, CASES[key])
                console.print(f"{key}, {name}: {figures['ratio']:.1f} ×", highlight=False)
                report.details[f"slow.{key}.{name}"] = figures
                if name == "island":
                    report.figures[f"slow.{key}"] = figures["ratio"]
    return report


def _run(subject: Subject, case: Case) -> dict[str, float]:
    before_s = mean(subject.write_for(MEASURED_S)[1:])
    with case.fault(subject.replicas[case.seat]):
        longest_s = max(subject.write_for(REACTION_S))
        after_s = mean(subject.write_for(MEASURED_S))
    return {"before_ms": 1e3 * before_s, "ratio": after_s / before_s, "longest_s": longest_s}


@contextmanager
def _island(cluster: Cluster, folder: Path) -> Iterator[Subject]:
    user = cluster.client(HEAD)
    user.call(work.launch_stored, NAME, len(MACHINES), str(folder))
    user.call(work.increment, NAME, NAME)
    user.call(work.await_deputy, NAME)
    status = user.call(work.await_status, NAME, work.is_near)
    replicas = [
        Replica(cluster, work.machine_of(status, citizen.id), citizen.pid or 0)
        for citizen in status.citizens
    ]
    yield Subject(replicas, lambda seconds: user.call(increment_for, seconds))
    user.call(work.shutdown, NAME)


def start_etcd(
    stack: ExitStack, cluster: Cluster, folder: Path, machines: Sequence[int] = MACHINES
) -> list[Server]:
    """Start an etcd member on each machine. `stack` stops them."""
    peers = {host: f"http://{host}:{_PEER_PORT}" for host in map(network.address, machines)}
    servers = []
    for machine, host in zip(machines, peers, strict=True):
        command = etcd.command(host, folder, f"http://{host}:{ETCD_PORT}", peers)
        servers.append(Server(stack, folder, host, [*cluster.network.inside(machine), *command]))
    return servers


@contextmanager
def _etcd(cluster: Cluster, folder: Path) -> Iterator[Subject]:
    user = cluster.client(HEAD)
    hosts = [host for host, _ in ETCD_ADDRESSES]
    with ExitStack() as stack:
        servers = start_etcd(stack, cluster, folder)
        leader = wait_for(lambda: user.call(etcd.find_leader, ETCD_ADDRESSES), servers)
        replicas = [
            Replica(cluster, MACHINES[n], servers[n].process.pid) for n in (leader, leader - 1)
        ]
        # The client calls the member that no fault hits, so it would follow a new leader.
        yield Subject(replicas, lambda seconds: user.call(put_for, hosts[leader - 2], seconds))


def increment_for(seconds: float) -> list[float]:
    """Runs in the client. See `Subject.write_for`."""
    return _times_s(paxos_ray.attach(NAME).counter(NAME).increment, seconds)


def put_for(host: str, seconds: float) -> list[float]:
    """Runs in the client. See `Subject.write_for`."""
    grpc: Any = import_module("grpc")
    with grpc.insecure_channel(f"{host}:{ETCD_PORT}", options=etcd.OPTIONS) as channel:
        put = channel.unary_unary(etcd.METHOD)

        def write() -> None:
            for _ in range(120):
                with suppress(grpc.RpcError):
                    put(etcd.PUT, timeout=0.5, wait_for_ready=True)
                    return
            raise RuntimeError("etcd is not accepting writes")

        return _times_s(write, seconds)


def _times_s(write: Callable[[], object], seconds: float) -> list[float]:
    times = []
    until = time.monotonic() + seconds
    while (began := time.monotonic()) < until:
        write()
        times.append(time.monotonic() - began)
    return times
