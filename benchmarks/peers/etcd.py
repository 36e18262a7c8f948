"""A three-member etcd cluster, called over gRPC.

The only message that a write needs is encoded by hand, so `grpcio` is enough. A client library
would make the same calls. Connections go to the leader, which saves a hop.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from http.client import HTTPConnection, HTTPException
from importlib import import_module
from pathlib import Path
from time import perf_counter
from typing import Any

from benchmarks.peers.system import (
    HOST,
    PATIENCE_S,
    Server,
    System,
    each_ms,
    free_ports,
    side_by_side,
    wait_for,
)

METHOD = "/etcdserverpb.KV/Put"
PUT = b"\x0a\x07counter\x12\x011"  # a PutRequest: field 1 is the key, field 2 the value
OPTIONS = [("grpc.enable_http_proxy", 0)]
RETRY_S = 0.1  # a write forwarded to a dead leader never gets a response
NAMES = ("a", "b", "c")
PIPELINED = 3_000

Put = Callable[[], Awaitable[object]]


class Etcd(System):
    """An etcd cluster in which each write puts the same key."""

    key = "etcd"
    title = "etcd"
    caption = "three members"
    note = "three members with default settings; their data are in memory, so no disk is measured"
    programs = ("etcd",)
    modules = ("grpc",)
    install = "apt-get install etcd-server; pip install grpcio"

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.grpc: Any = import_module("grpc")  # may not be installed
        self.aio: Any = import_module("grpc.aio")
        ports = free_ports(2 * len(NAMES))
        self.ports = ports[: len(NAMES)]
        urls = [f"http://{HOST}:{port}" for port in ports]
        peers = dict(zip(NAMES, urls[len(NAMES) :], strict=True))
        self.servers = [
            Server(stack, folder, f"etcd-{name}", command(name, folder, client, peers))
            for name, client in zip(NAMES, urls, strict=False)
        ]
        self._leader()

    def _leader(self) -> int:
        """Wait until all members agree on a leader and return its index."""
        return wait_for(lambda: find_leader([(HOST, port) for port in self.ports]), self.servers)

    def version(self) -> str:
        """Return the installed version."""
        return str(_status(HOST, self.ports[0])["version"])

    def waits_ms(self, writes: int) -> list[float]:
        """Return the latency of each sequential write."""
        with self._channel(self.grpc, self._leader()) as channel:
            put = channel.unary_unary(METHOD)
            put(PUT, timeout=PATIENCE_S)  # connects
            return each_ms(lambda: put(PUT, timeout=PATIENCE_S), writes)

    def _channel(self, module: Any, member: int) -> Any:
        return module.insecure_channel(f"{HOST}:{self.ports[member]}", options=OPTIONS)

    def together_per_s(self, clients: int, writes: int) -> float:
        """Return the throughput of concurrent clients."""
        return self._run(lambda put: side_by_side([put] * clients, writes))

    def pipelined_per_s(self) -> float:
        """Return the throughput of one pipelining client."""

        async def pipeline(put: Put) -> float:
            await put()
            started = perf_counter()
            await asyncio.gather(*(put() for _ in range(PIPELINED)))
            return PIPELINED / (perf_counter() - started)

        return self._run(pipeline)

    def _run(self, work: Callable[[Put], Awaitable[float]]) -> float:
        """Run `work` in an event loop, passing it a function that makes one write."""

        async def run() -> float:
            async with self._channel(self.aio, self._leader()) as channel:
                put = channel.unary_unary(METHOD)
                return await work(lambda: put(PUT, timeout=PATIENCE_S))

        return asyncio.run(run())

    def failover_ms(self) -> float:
        """Time a leader failover, with a client that is already connected to another member."""
        leader = self._leader()
        with self._channel(self.grpc, leader - 1) as channel:
            put = channel.unary_unary(METHOD)
            put(PUT, timeout=PATIENCE_S)
            self.servers[leader].process.kill()
            killed = perf_counter()
            while True:
                try:
                    put(PUT, timeout=RETRY_S)
                    break
                except self.grpc.RpcError:
                    if perf_counter() > killed + PATIENCE_S:
                        raise
            took_ms = 1e3 * (perf_counter() - killed)
        self.servers[leader].restart()
        self._leader()
        return took_ms


def command(name: str, folder: Path, client: str, peers: dict[str, str]) -> list[str]:
    """Return a member's command line, given its client URL and every member's peer URL."""
    return [
        *("etcd", "--name", name, "--data-dir", str(folder / f"etcd-{name}")),
        *("--listen-client-urls", client, "--advertise-client-urls", client),
        *("--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name]),
        *("--initial-cluster", ",".join(f"{each}={url}" for each, url in peers.items())),
    ]


def find_leader(addresses: list[tuple[str, int]]) -> int | None:
    """Return the leader's index in `addresses`, or None unless all members agree on one."""
    statuses = [_status(*address) for address in addresses]
    if not all(statuses) or len({each.get("leader") for each in statuses}) > 1:
        return None
    leads = [each["header"]["member_id"] == each.get("leader") for each in statuses]
    return leads.index(True) if any(leads) else None


def term(host: str, port: int) -> int:
    """Return a member's Raft term, which grows with each election."""
    return int(_status(host, port)["raftTerm"])


def _status(host: str, port: int) -> dict[str, Any]:
    """Return a member's status, or an empty dict if it does not respond."""
    connection = HTTPConnection(host, port, timeout=PATIENCE_S)
    try:
        connection.request("POST", "/v3/maintenance/status", "{}")
        status: dict[str, Any] = json.load(connection.getresponse())
        return status
    except OSError, HTTPException, ValueError:
        return {}
    finally:
        connection.close()
