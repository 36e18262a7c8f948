"""Compares the time from the loss of a lock's holder to the next grant with etcd's.

Each fault comes right after the grant, when the whole lease is left.
"""

import os
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.peers.etcd import Etcd, find_leader
from benchmarks.peers.system import HOST, PATIENCE_S, Server, wait_for
from benchmarks.report import Report
from benchmarks.slow import ETCD_PORT, start_etcd
from tests.cluster import network, work
from tests.cluster.nodes import HEAD, Cluster
from tests.support.gateways import SECRET, Gateways

NAME = "holders"
PREFIX = "locks.dead_holder_ms"

LEASES_S = (10, 2)
"""The default TTL of `etcdctl lock`, and the shortest that etcd's default settings allow."""

GATEWAY_CLIENT = """
import sys, paxos_ray
name, url, secret, lock, lease_s = sys.argv[1:]
island = paxos_ray.attach(name, address=url, secret=secret)
print(island.lock(lock).acquire(lease_ms=1_000 * int(lease_s), keep_alive=True), flush=True)
input()
"""

Trials = dict[str, Callable[[], float]]


class _Holder:
    def acquire(self, lock: paxos_ray.Lock) -> int:
        self.lock = lock
        lock.acquire()
        return os.getpid()


class _LockProcess(Server):
    """Prints a line once the lock is granted, and then holds it."""

    answers = True

    def await_grant(self) -> None:
        assert self.process.stdout is not None
        if not self.process.stdout.readline():
            raise self.failed()


def measure(console: Console, kills: int) -> Report:
    """Alternate between both systems. Parts that cannot run here are skipped."""
    report = Report()
    has_etcd = Etcd.installed() and shutil.which("etcdctl") is not None
    if not has_etcd:
        console.print(
            "etcd is skipped: apt-get install etcd-server etcd-client; pip install grpcio"
        )
    with report.part(console, "killed holders"), local_ray(), ExitStack() as stack:
        times = _run(report, "killed", _kill_trials(stack, has_etcd), kills)
        report.figures[PREFIX] = times["actor"]
    try:
        with report.part(console, "lost nodes"), ExitStack() as stack:
            _run(report, "lost_node", _node_trials(stack, has_etcd), kills)
    except network.NoNamespaces as error:
        console.print(f"lost nodes are skipped: {error}")
    return report


def _run(report: Report, fault: str, trials: Trials, kills: int) -> dict[str, list[float]]:
    """Add each trial's median to the report, and return all times."""
    rounds = [{key: trial() for key, trial in trials.items()} for _ in range(kills)]
    times = {key: [results[key] for results in rounds] for key in trials}
    for key in trials:
        report.details[f"{PREFIX}.{fault}.{key}"] = median(times[key])
    report.details[f"locks.{fault}.load"] = os.getloadavg()[0]
    return times


def _new_lock() -> str:
    return os.urandom(8).hex()


def _etcd_lock(endpoint: str, lease_s: int) -> list[str]:
    return ["etcdctl", f"--endpoints={endpoint}", "lock", f"--ttl={lease_s}", _new_lock()]


# -- killed holders -------------------------------------------------------------------------------


def _kill_trials(stack: ExitStack, has_etcd: bool) -> Trials:
    folder = Path(stack.enter_context(TemporaryDirectory(prefix="holders-")))
    island = paxos_ray.launch(NAME, CITIZENS, secret=SECRET, progress=False)
    stack.callback(island.shutdown)
    gateways = stack.enter_context(Gateways(folder))
    gateway = gateways.start("--address", ray.get_runtime_context().gcs_address, island=NAME)
    etcd = Etcd(stack, folder) if has_etcd else None
    trials: Trials = {"actor": lambda: _killed_actor_ms(island.lock(_new_lock()))}
    for lease_s in LEASES_S:
        trial = partial(_killed_client_ms, island, gateway.url, folder, lease_s)
        trials[f"gateway_client_lease_{lease_s}"] = trial
        if etcd is not None:
            trial = partial(_killed_etcd_ms, f"{HOST}:{etcd.ports[0]}", folder, lease_s)
            trials[f"etcd_lease_{lease_s}"] = trial
    return trials


def _killed_actor_ms(lock: paxos_ray.Lock) -> float:
    remote: Any = ray.remote(num_cpus=0)  # handle methods are untyped
    holder = remote(_Holder).remote()
    pid = ray.get(holder.acquire.remote(lock))
    killed = perf_counter()
    os.kill(pid, signal.SIGKILL)
    lock.acquire(timeout_s=2 * PATIENCE_S)
    return 1e3 * (perf_counter() - killed)


def _killed_client_ms(island: paxos_ray.Island, url: str, folder: Path, lease_s: int) -> float:
    lock = _new_lock()
    command = [sys.executable, "-c", GATEWAY_CLIENT, NAME, url, SECRET, lock, str(lease_s)]
    with ExitStack() as stack:
        holder = _LockProcess(stack, folder, "holder", command)
        holder.await_grant()
        killed = perf_counter()
        holder.end()
        island.lock(lock).acquire(timeout_s=2 * PATIENCE_S)
        return 1e3 * (perf_counter() - killed)


def _killed_etcd_ms(endpoint: str, folder: Path, lease_s: int) -> float:
    command = _etcd_lock(endpoint, lease_s)
    with ExitStack() as stack:
        holder = _LockProcess(stack, folder, "holder", command)
        holder.await_grant()
        killed = perf_counter()
        holder.end()
        _LockProcess(stack, folder, "successor", command).await_grant()
        return 1e3 * (perf_counter() - killed)


# -- lost nodes -----------------------------------------------------------------------------------


def _node_trials(stack: ExitStack, has_etcd: bool) -> Trials:
    """The holder's node runs no replica of either system. Raises `NoNamespaces`."""
    folder = Path(stack.enter_context(TemporaryDirectory(prefix="holders-")))
    cluster = stack.enter_context(Cluster.up(CITIZENS + 1))
    user = cluster.client(HEAD)
    user.call(work.launch, NAME, CITIZENS)
    replicas = user.call(work.voter_machines, user.call(work.await_status, NAME, work.is_near))
    machine = min(set(cluster.machines) - {HEAD, *replicas})
    endpoint = _start_etcd(stack, cluster, folder, replicas) if has_etcd else None
    trials: Trials = {}
    for lease_s in LEASES_S:
        trials[f"island_lease_{lease_s}"] = partial(_lost_driver_ms, cluster, machine, lease_s)
        if endpoint is not None:
            trial = partial(_lost_etcd_ms, cluster, machine, endpoint, folder, lease_s)
            trials[f"etcd_lease_{lease_s}"] = trial
    return trials


def _start_etcd(stack: ExitStack, cluster: Cluster, folder: Path, machines: Sequence[int]) -> str:
    """Start etcd, and return its leader's endpoint."""
    servers = start_etcd(stack, cluster, folder, machines)
    members = [(network.address(machine), ETCD_PORT) for machine in machines]
    leader = wait_for(lambda: cluster.client(HEAD).call(find_leader, members), servers)
    return "{}:{}".format(*members[leader])


def acquire(lock: str, lease_s: int | None = None) -> None:
    """Acquire a lock in a client of the cluster, with a kept lease if a length is given."""
    lease_ms = None if lease_s is None else 1_000 * lease_s
    paxos_ray.attach(NAME).lock(lock).acquire(lease_ms=lease_ms, keep_alive=lease_s is not None)


def _lost_driver_ms(cluster: Cluster, machine: int, lease_s: int) -> float:
    lock, holder = _new_lock(), cluster.client(machine)
    holder.call(acquire, lock, lease_s)
    took_ms = _cut_ms(cluster, machine, lambda: cluster.client(HEAD).call(acquire, lock))
    holder.close()
    return took_ms


def _lost_etcd_ms(
    cluster: Cluster, machine: int, endpoint: str, folder: Path, lease_s: int
) -> float:
    command = _etcd_lock(endpoint, lease_s)
    with ExitStack() as stack:

        def lock_on(machine: int) -> None:
            inside = cluster.network.inside(machine)
            _LockProcess(stack, folder, f"lock-{machine}", [*inside, *command]).await_grant()

        lock_on(machine)
        return _cut_ms(cluster, machine, partial(lock_on, HEAD))


def _cut_ms(cluster: Cluster, machine: int, await_grant: Callable[[], None]) -> float:
    """Drop a machine's packets until the next grant, and return how long that took."""
    cluster.network.cut(machine)
    cut = perf_counter()
    await_grant()
    took_ms = 1e3 * (perf_counter() - cut)
    cluster.restore()
    return took_ms
