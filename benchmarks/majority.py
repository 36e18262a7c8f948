"""Measures the faults that leave a majority connected, for a stored island and for etcd.

Both run in turn on the same nodes (`tests.cluster`), with their default settings:

* `second_loss`: of three replicas, the leader's node is cut off, and another one's 20 s later. On
  the island, these are the nodes of the coordinator and its deputy.
* `both_relays`: of five replicas, the same two nodes are cut off together.
* `relay_link`: of three replicas, only the link between those two nodes fails, for a minute. Every
  node has a writer and a host, so some actor calls cross that link.
"""

import os
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib import import_module
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from rich.console import Console

from benchmarks.peers import etcd
from benchmarks.peers.system import wait_for
from benchmarks.slow import ETCD_PORT, start_etcd
from paxos_ray.wire.settings import COORDINATOR, DEPUTY
from tests.cluster import traffic, work
from tests.cluster.network import address
from tests.cluster.nodes import DISK, HEAD, Cluster

NODES = {"second_loss": 5, "both_relays": 5, "relay_link": 3}
"""The number of worker nodes for each kind of fault."""

KINDS = tuple(NODES)
NAME = "benchmark"
SETTLE_S = 3.0
BETWEEN_LOSSES_S = 20.0
LINK_S = 60.0
TIMEOUT_S = 300.0

ETCD_ATTEMPT_S = 0.5
"""How long etcd's client waits for one member before it tries the next."""

ETCD_GIVE_UP_S = 60.0


class Subject(NamedTuple):
    """A running system under load.

    Attributes:
        victims: The two machines that the faults hit.
        pauses_s: Waits for the load to resume, and returns the longest waits since the given time.
        elections: Returns a number that grows with each change of government or term.
    """

    victims: tuple[int, int]
    pauses_s: Callable[[float], dict[str, float]]
    elections: Callable[[], int]


def measure(console: Console, kinds: Sequence[str], faults: int) -> dict[str, list[float]]:
    """Inject each kind of fault `faults` times, and return the measurements by name."""
    results: dict[str, list[float]] = defaultdict(list)
    systems = {"": _island, "etcd_": _etcd} if etcd.Etcd.installed() else {"": _island}
    for kind in kinds:
        with Cluster.up(NODES[kind]) as cluster:
            for _ in range(faults):
                found: dict[str, float] = {}
                for prefix, start in systems.items():
                    with start(cluster, kind) as subject:
                        time.sleep(SETTLE_S)
                        found |= {prefix + k: v for k, v in _inject(cluster, subject, kind).items()}
                listed = ", ".join(f"{what} {value:.1f}" for what, value in found.items())
                load = os.getloadavg()[0]
                console.print(f"{kind}: {listed} (load average {load:.1f})", highlight=False)
                for what, value in found.items():
                    results[f"node_loss.{kind}.{what}"].append(value)
    return results


def _inject(cluster: Cluster, subject: Subject, kind: str) -> dict[str, float]:
    first, second = subject.victims
    before = subject.elections()
    if kind == "relay_link":
        since = time.monotonic()
        cluster.network.split([first], [second])
        time.sleep(LINK_S)
        return {**subject.pauses_s(since), "governments": subject.elections() - before}
    cluster.network.cut(first)
    if kind == "second_loss":
        time.sleep(BETWEEN_LOSSES_S)
    cluster.network.cut(second)
    return subject.pauses_s(time.monotonic())


@contextmanager
def _island(cluster: Cluster, kind: str) -> Iterator[Subject]:
    user, is_link = cluster.client(HEAD), kind == "relay_link"
    status = user.call(work.launch_stored, NAME, 5 if kind == "both_relays" else 3, DISK)
    first, second = (user.call(traffic.machine_of_actor, NAME, r) for r in (COORDINATOR, DEPUTY))
    writers = [*map(cluster.client, work.voter_machines(status))] if is_link else [user]
    user.call(traffic.deploy, NAME, NODES[kind] if is_link else 2)
    if is_link:
        assert {first, second} <= {*user.call(traffic.hosts, NAME).values()}
    for writer in writers:
        writer.call(traffic.begin, NAME)

    def pauses_s(since: float) -> dict[str, float]:
        each = [w.call(traffic.pauses_s, NAME, since, timeout_s=TIMEOUT_S) for w in writers]
        found = {f"{what}_s": max(pauses[what] for pauses in each) for what in each[0]}
        if is_link:
            found["actors_from_deputy_s"] = each[writers.index(cluster.client(second))]["actors"]
        return found

    yield Subject((first, second), pauses_s, lambda: user.call(work.government_number, NAME))
    for writer in writers:
        writer.call(traffic.end, NAME)
    user.call(work.shutdown, NAME)
    for machine in (first, second):  # their processes may have missed the shutdown
        cluster.kill(machine)
    cluster.restore()
    user.call(work.erase, NAME, DISK)


@contextmanager
def _etcd(cluster: Cluster, kind: str) -> Iterator[Subject]:
    user, machines = cluster.client(HEAD), [*range(1, 6 if kind == "both_relays" else 4)]
    members = [(address(machine), ETCD_PORT) for machine in machines]
    with TemporaryDirectory() as folder, ExitStack() as stack:
        servers = start_etcd(stack, cluster, Path(folder), machines)
        leader = wait_for(lambda: user.call(etcd.find_leader, members), servers)
        writers = [*map(cluster.client, machines)] if kind == "relay_link" else [user]
        for number, writer in enumerate(writers):  # each starts with its own member, or the leader
            start = number if kind == "relay_link" else leader
            writer.call(begin_puts, [*members[start:], *members[:start]])

        def pauses_s(since: float) -> dict[str, float]:
            waits_s = [writer.call(longest_put_s, since) for writer in writers]
            ended_s = [wait_s for wait_s in waits_s if wait_s is not None]
            return {"writes_s": max(ended_s)} if ended_s == waits_s else {"stayed_down": 1.0}

        bystander = members[leader - 2]
        victims = machines[leader], machines[leader - 1]
        yield Subject(victims, pauses_s, lambda: user.call(etcd.term, *bystander))
        for writer in writers:
            writer.call(end_puts)
    cluster.restore()


# -- in a client ----------------------------------------------------------------------------------

_puts: list[tuple[float, float]] = []  # each write's start and end
_stop = threading.Event()


def begin_puts(members: Sequence[tuple[str, int]]) -> None:
    """Write ten times a second, moving to the next member whenever one does not respond."""
    grpc: Any = import_module("grpc")
    channels = [grpc.insecure_channel(f"{ip}:{port}", etcd.OPTIONS) for ip, port in members]
    calls = cycle([channel.unary_unary(etcd.METHOD) for channel in channels])

    def write() -> None:
        put, began = next(calls), None
        while not _stop.wait(0.1 if began is None else 0.01):
            began = began or time.monotonic()
            try:
                put(etcd.PUT, timeout=ETCD_ATTEMPT_S)
            except grpc.RpcError:
                put = next(calls)
            else:
                _puts.append((began, time.monotonic()))
                began = None
        for channel in channels:
            channel.close()

    _puts.clear()
    _stop.clear()
    threading.Thread(target=write, name="puts", daemon=True).start()


def longest_put_s(since: float) -> float | None:
    """Return the longest wait since a monotonic time, or None if writes do not resume."""
    deadline = time.monotonic() + ETCD_GIVE_UP_S
    while not (_puts and _puts[-1][0] > since):
        if time.monotonic() > deadline:
            return None
        time.sleep(0.1)
    return max(end - max(start, since) for start, end in _puts.copy())


def end_puts() -> None:
    """Stop writing."""
    _stop.set()
    for thread in threading.enumerate():
        if thread.name == "puts":
            thread.join()
