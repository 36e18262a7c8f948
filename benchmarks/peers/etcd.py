"""etcd: three members, called by gRPC.

The one message that a write needs is packed here, so `grpcio` is enough: a client library has the
same calls below it. Connections go to the leader, which saves a hop.
"""

from __future__ import annotations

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
RETRY_S = 0.1  # a write that was passed on to a dead leader is never answered
NAMES = ("a", "b", "c")
PIPELINED = 3_000

Put = Callable[[], Awaitable[object]]


class Etcd(System):
    """A key that is put again and again."""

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
        """The place of the leader among the members, as soon as all agree on it."""
        return wait_for(lambda: find_leader([(HOST, port) for port in self.ports]), self.servers)

    def version(self) -> str:
        """See `System`."""
        return str(_status(HOST, self.ports[0])["version"])

    def waits_ms(self, writes: int) -> list[float]:
        """See `System`."""
        with self._channel(self.grpc, self._leader()) as channel:
            put = channel.unary_unary(METHOD)
            put(PUT, timeout=PATIENCE_S)  # connects
            return each_ms(lambda: put(PUT, timeout=PATIENCE_S), writes)

    def _channel(self, module: Any, member: int) -> Any:
        return module.insecure_channel(f"{HOST}:{self.ports[member]}", options=OPTIONS)

    def together_per_s(self, clients: int, writes: int) -> float:
        """See `System`."""
        return self._run(lambda put: side_by_side([put] * clients, writes))

    def pipelined_per_s(self) -> float:
        """See `System`."""

        async def pipeline(put: Put) -> float:
            await put()
            started = perf_counter()
            await asyncio.gather(*(put() for _ in range(PIPELINED)))
            return PIPELINED / (perf_counter() - started)

        return self._run(pipeline)

    def _run(self, work: Callable[[Put], Awaitable[float]]) -> float:
        """Do the work in an event loop, with a function that makes one write."""

        async def run() -> float:
            async with self._channel(self.aio, self._leader()) as channel:
                put = channel.unary_unary(METHOD)
                return await work(lambda: put(PUT, timeout=PATIENCE_S))

        return asyncio.run(run())

    def failover_ms(self) -> float:
        """See `System`. The client is already connected to another member."""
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
    """The command of a member, given its URL for clients, and those of all members for peers."""
    return [
        *("etcd", "--name", name, "--data-dir", str(folder / f"etcd-{name}")),
        *("--listen-client-urls", client, "--advertise-client-urls", client),
        *("--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name]),
        *("--initial-cluster", ",".join(f"{each}={url}" for each, url in peers.items())),
    ]


def find_leader(addresses: list[tuple[str, int]]) -> int | None:
    """The place of the leader among the members at these addresses, if all agree on it."""
    statuses = [_status(*address) for address in addresses]
    if not all(statuses) or len({each.get("leader") for each in statuses}) > 1:
        return None
    leads = [each["header"]["member_id"] == each.get("leader") for each in statuses]
    return leads.index(True) if any(leads) else None


def _status(host: str, port: int) -> dict[str, Any]:
    """What a member says of itself, or nothing if it does not answer."""
    connection = HTTPConnection(host, port, timeout=PATIENCE_S)
    try:
        connection.request("POST", "/v3/maintenance/status", "{}")
        status: dict[str, Any] = json.load(connection.getresponse())
        return status
    except (OSError, HTTPException, ValueError):
        return {}
    finally:
        connection.close()
