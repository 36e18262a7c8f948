"""The calls that the benchmark times. These functions run in a client on the test cluster."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from itertools import cycle
from secrets import token_hex
from typing import Any

import paxos_ray
from benchmarks.peers import etcd
from benchmarks.peers.system import PATIENCE_S

NAME = "benchmark"
LARGE_BYTES = 100_000
WARM_UP_S = 0.5
STORED_ACTORS = 500

_PUT_LARGE = b"\x0a\x05large\x12\xa0\x8d\x06" + bytes(LARGE_BYTES)  # the length is a varint

ETCD_REQUESTS = {
    "write": (etcd.METHOD, etcd.PUT),
    "read": ("/etcdserverpb.KV/Range", b"\x0a\x07counter"),
    "large": (etcd.METHOD, _PUT_LARGE),
}
"""The gRPC method and request for each kind of call that etcd supports."""


def echo(number: int) -> int:
    """An empty step."""
    return number


class Account:
    """An actor with a method, a query and a workflow."""

    balance = 0

    def deposit(self) -> None:
        """Change the state."""
        self.balance += 1

    @paxos_ray.query
    def read(self) -> int:
        """Read the state."""
        return self.balance

    @paxos_ray.workflow
    async def job(self) -> int:
        """Take one step."""
        return await paxos_ray.step(echo, 1)


def deploy(address: str) -> None:
    """Deploy the actors, with one host on the node at this address."""
    options = {"resources": {f"node:{address}": 0.001}}
    island = paxos_ray.attach(NAME)
    accounts = island.actors("accounts", Account, hosts=1, ray_options=options, progress=False)
    accounts[0].job()
    # A query for a new key would create the actor, so first queries use stored, evicted ones.
    stored = island.actors(
        "stored", Account, hosts=1, idle_s=0.01, ray_options=options, progress=False
    )
    for response in [stored[key].deposit.remote() for key in range(STORED_ACTORS)]:
        response.result()


def _use_all_slots(accounts: Any) -> None:
    """Warm up every slot, as in a long-running server. First calls need an extra read."""
    for response in [accounts[key].deposit.remote() for key in range(1_000)]:
        response.result()


def time_island(kind: str, threads: int, seconds: float) -> list[float]:
    """Call the island from this many threads and return each latency in seconds."""
    island = paxos_ray.attach(NAME)
    counter = island.counter(NAME)
    values = island.map("values")
    accounts = island.actors("accounts")
    stored = island.actors("stored")
    stored_keys = cycle(range(STORED_ACTORS))
    calls: dict[str, Callable[[], object]] = {
        "write": counter.increment,
        "read": counter.value,
        "large": lambda: values.put("large", bytes(LARGE_BYTES)),
        "call": lambda: accounts[token_hex(8)].deposit(),
        "burst": lambda: _use_all_slots(accounts),
        "query": lambda: stored[next(stored_keys)].read(),
        "start": lambda: accounts[token_hex(8)].job.start().result(),
        "run": lambda: accounts[token_hex(8)].job(),
    }
    if kind in ("call", "burst", "query", "run"):
        _use_all_slots(accounts)
    return _latencies_s(calls[kind], threads, seconds)


def time_etcd(address: str, kind: str, threads: int, seconds: float) -> list[float]:
    """Call the etcd member at `address` from this many threads and return each latency."""
    grpc: Any = import_module("grpc")
    method, request = ETCD_REQUESTS[kind]
    with grpc.insecure_channel(address, options=etcd.OPTIONS) as channel:
        send = channel.unary_unary(method)
        return _latencies_s(lambda: send(request, timeout=PATIENCE_S), threads, seconds)


def _latencies_s(call: Callable[[], object], threads: int, seconds: float) -> list[float]:
    warm_at = time.monotonic() + WARM_UP_S

    def repeat(thread: int) -> list[float]:
        # Threads that start together would share every batch, unlike a server's requests.
        time.sleep(WARM_UP_S * thread / threads)
        latencies: list[float] = []
        while (began := time.monotonic()) < warm_at + seconds or not latencies:
            call()
            if began >= warm_at:
                latencies.append(time.monotonic() - began)
        return latencies

    with ThreadPoolExecutor(threads) as pool:
        return [latency for result in pool.map(repeat, range(threads)) for latency in result]
