"""Compares the time from killing a lock's holder to the next grant with etcd's."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Callable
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
from benchmarks.peers.etcd import Etcd
from benchmarks.peers.system import HOST, PATIENCE_S, Server
from benchmarks.report import Report

ETCD_TTLS_S = (10, 2)
"""The default of `etcdctl lock`, and the shortest that etcd's default settings allow."""


class _Holder:
    def acquire(self, lock: paxos_ray.Lock) -> int:
        self.lock = lock
        lock.acquire()
        return os.getpid()


class _EtcdLock(Server):
    """Prints the lock's key once it is granted, and then holds it."""

    answers = True

    def await_grant(self) -> None:
        assert self.process.stdout is not None
        if not self.process.stdout.readline():
            raise self.failed()


def measure(console: Console, kills: int) -> Report:
    """Alternate between both systems. etcd is skipped if it is not installed."""
    report = Report()
    with local_ray(), ExitStack() as stack:
        island = paxos_ray.launch("holders", CITIZENS, progress=False)
        stack.callback(island.shutdown)
        trials: dict[str, Callable[[], float]] = {"island": lambda: _island_ms(island.lock("lock"))}
        if Etcd.installed() and shutil.which("etcdctl"):
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="holders-")))
            etcd = Etcd(stack, folder)
            for ttl_s in ETCD_TTLS_S:
                trials[f"etcd_ttl_{ttl_s}"] = partial(_etcd_ms, etcd, folder, ttl_s)
        else:
            console.print(
                "etcd is skipped: apt-get install etcd-server etcd-client; pip install grpcio"
            )
        with report.part(console, "dead holders"):
            rounds = [{key: trial() for key, trial in trials.items()} for _ in range(kills)]
    report.figures["locks.dead_holder_ms"] = [times["island"] for times in rounds]
    for key in trials:
        report.details[f"locks.dead_holder_ms.{key}"] = median(times[key] for times in rounds)
    return report


def _island_ms(lock: paxos_ray.Lock) -> float:
    remote: Any = ray.remote(num_cpus=0)  # handle methods are untyped
    holder = remote(_Holder).remote()
    pid = ray.get(holder.acquire.remote(lock))
    killed = perf_counter()
    os.kill(pid, signal.SIGKILL)
    token = lock.acquire(timeout_s=2 * PATIENCE_S)
    took_ms = 1e3 * (perf_counter() - killed)
    lock.release(token)
    return took_ms


def _etcd_ms(etcd: Etcd, folder: Path, ttl_s: int) -> float:
    name = os.urandom(8).hex()
    command = ["etcdctl", f"--endpoints={HOST}:{etcd.ports[0]}", "lock", f"--ttl={ttl_s}", name]
    with ExitStack() as stack:
        holder = _EtcdLock(stack, folder, "holder", command)
        holder.await_grant()
        killed = perf_counter()
        holder.end()
        _EtcdLock(stack, folder, "successor", command).await_grant()
        return 1e3 * (perf_counter() - killed)
