"""Runs a stored island and etcd on the same delayed links, and measures them in turn.

The three replicas and the client each have a network namespace (`tests.cluster`). The coordinator
is on the leader's node, and the actors' host on another. etcd's client calls its leader directly.
"""

import os
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import mean, median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from benchmarks.network import caller
from benchmarks.network.caller import NAME
from benchmarks.peers import etcd
from benchmarks.peers.system import Server, wait_for
from benchmarks.report import Report
from benchmarks.slow import ETCD_ADDRESSES, MACHINES, start_etcd
from tests.cluster import delays, work
from tests.cluster.network import address
from tests.cluster.nodes import HEAD, Cluster


class Row(NamedTuple):
    """One measurement. `target` is the highest latency at 40 ms, in round trips."""

    title: str
    kind: str
    threads: int
    target: float | None


ROWS = {
    "write": Row("one write", "write", 1, 2.1),
    "read": Row("one read", "read", 1, 2.1),
    "writes_16": Row("writes from 16 threads", "write", 16, 3),
    "writes_64": Row("writes from 64 threads", "write", 64, 3),
    "reads_16": Row("reads from 16 threads", "read", 16, 3.2),
    "reads_64": Row("reads from 64 threads", "read", 64, 3.2),
    "first_call": Row("first call of an actor", "call", 1, 5.3),
    "first_query": Row("first query", "query", 1, 3.5),
    "bursts_4": Row("1,000 actor calls each from 4 threads", "burst", 4, None),
    "run_started": Row("a one-step run, started", "start", 1, 6.3),
    "run_called": Row("a one-step run, called", "run", 1, 7.5),
    "runs_16": Row("one-step runs from 16 threads", "start", 16, 10),
    "large_64": Row("100 KB writes from 64 threads", "large", 64, None),
}


class Options(NamedTuple):
    """The rows to measure, the time per row, and the link impairments."""

    keys: Sequence[str]
    seconds: float
    jitter_ms: int
    loss_percent: float


def measure(console: Console, round_trips_ms: Sequence[int], options: Options) -> Report:
    """Print a table for each round-trip time. Raises `NoNamespaces`."""
    delays.check()
    report = Report()
    for round_trip_ms in round_trips_ms:
        console.print(_on_new_cluster(round_trip_ms, options, report))
    return report


def _on_new_cluster(round_trip_ms: int, options: Options, report: Report) -> Table:
    """Start both systems on a new cluster and measure them.

    Clusters are not reused, because removing a delay briefly cuts the links.
    """
    with TemporaryDirectory() as folder, Cluster.up(len(MACHINES)) as cluster, ExitStack() as stack:
        user = cluster.client(HEAD)
        user.call(work.launch_stored, NAME, len(MACHINES), folder)
        user.call(work.increment, NAME, NAME)
        user.call(work.await_deputy, NAME)
        status = user.call(work.await_status, NAME, work.is_near)
        user.call(caller.deploy, address(work.machine_of(status, status.citizens[-1].id)))
        servers = start_etcd(stack, cluster, Path(folder)) if etcd.Etcd.installed() else []
        faults = (round_trip_ms // 2, options.jitter_ms, options.loss_percent)
        with delays.delayed(cluster.network, cluster.machines, *faults):
            return _table(cluster, servers, options, report, f"network.{round_trip_ms}ms")


def _table(
    cluster: Cluster, etcd_servers: list[Server], options: Options, report: Report, prefix: str
) -> Table:
    """Measure the rows on the current links and add their figures to the report."""
    user = cluster.client(HEAD)
    ping_ms = delays.round_trip_ms(cluster.network, HEAD, MACHINES[0])
    first_government, _ = user.call(work.status, NAME).governments[-1]
    table = Table(f"round trips of {ping_ms:.1f} ms", "etcd", "island", "target at 40 ms")
    for key in options.keys:
        row = ROWS[key]
        latencies = _latencies_s(cluster, etcd_servers, row, options.seconds)
        trips = {system: 1e3 * median(times) / ping_ms for system, times in latencies.items()}
        report.details[f"{prefix}.{key}"] = trips
        report.details[f"{prefix}.{key}_per_s"] = {
            system: row.threads / mean(times) for system, times in latencies.items()
        }
        cells = (trips.get("etcd"), trips["island"], row.target)
        table.add_row(row.title, *("" if cell is None else f"{cell:.1f}" for cell in cells))
    status = user.call(work.status, NAME)
    last_government, _ = status.governments[-1]
    if last_government != first_government:
        report.details[f"{prefix}.last_events"] = " ".join(event.text for event in status.events)
    report.details[prefix] = {
        "ping_ms": ping_ms,
        "new_governments": last_government - first_government,
        "load": os.getloadavg()[0],
    }
    return table


def _latencies_s(
    cluster: Cluster, etcd_servers: list[Server], row: Row, seconds: float
) -> dict[str, list[float]]:
    user = cluster.client(HEAD)
    workload = (row.kind, row.threads, seconds)
    latencies = {"island": user.call(caller.time_island, *workload)}
    if etcd_servers and row.kind in caller.ETCD_REQUESTS:
        leader = wait_for(lambda: user.call(etcd.find_leader, ETCD_ADDRESSES), etcd_servers)
        host, port = ETCD_ADDRESSES[leader]
        latencies["etcd"] = user.call(caller.time_etcd, f"{host}:{port}", *workload)
    return latencies
