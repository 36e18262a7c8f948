"""Measures how many round trips an increment takes on a slow network.

The nodes are network namespaces on this machine (`tests.cluster`), with a delay between them.
"""

import time
from statistics import median

from rich.console import Console

import paxos_ray
from benchmarks.report import Report
from tests.cluster import delays, network, work
from tests.cluster.client import Client
from tests.cluster.nodes import HEAD, Cluster

NODES = 4
CITIZENS = 3
NAME = "benchmark"
WARM = 20


def measure(console: Console, increments: int) -> Report:
    """Measure on a new cluster. Raises `NoNamespaces`."""
    delays.check()
    network.check()
    with Cluster.up(NODES) as cluster:
        user = cluster.client(HEAD)
        user.call(work.launch, NAME, CITIZENS)
        report = compare(cluster, user, NAME, increments)
    console.print(f"{increments} increments", highlight=False)
    return report


def compare(cluster: Cluster, user: Client, name: str, increments: int) -> Report:
    """Compare increment latency with the round-trip time, from a node without a citizen."""
    user.call(work.await_status, name, work.is_near)
    user.call(increments_ms, name, WARM)
    near = median(user.call(increments_ms, name, increments))
    with delays.delayed(cluster.network, cluster.machines):
        pairs = [
            (machine, other)
            for machine in cluster.machines
            for other in cluster.machines
            if machine < other
        ]
        trips = [delays.round_trip_ms(cluster.network, *pair) for pair in pairs]
        user.call(increments_ms, name, WARM)
        times = user.call(increments_ms, name, increments)
    trip = median(trips)
    return Report(
        figures={"trips.beyond_two_ms": median(times) - 2 * trip},
        details={
            "trips.round_trip_ms": trip,
            "trips.increment_ms": median(times),
            "trips.increment_without_delay_ms": near,
        },
    )


def increments_ms(name: str, increments: int) -> list[float]:
    """In the client, make sequential increments and return their latencies."""
    counter, times = paxos_ray.attach(name).counter(name), []
    for _ in range(increments):
        began = time.perf_counter()
        counter.increment()
        times.append(1e3 * (time.perf_counter() - began))
    return times
