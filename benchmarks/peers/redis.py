"""Redis: a primary and one replica. Each write waits until the replica has received it."""

import asyncio
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from benchmarks.counters import rate
from benchmarks.peers.system import (
    HOST,
    Server,
    System,
    each_ms,
    free_ports,
    side_by_side,
    wait_for,
)

COPIES = 1  # how many replicas must have received a write


class Redis(System):
    """A counter: `INCR`, followed by `WAIT` in the same pipeline."""

    key = "redis"
    title = "Redis"
    caption = "one replica, no consensus"
    note = "WAIT replicates a write but is not consensus; there is no failover without Sentinel"
    programs = ("redis-server",)
    modules = ("redis",)
    install = "apt-get install redis-server; pip install redis hiredis"

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.library: Any = import_module("redis")  # may not be installed
        self.asynchronous: Any = import_module("redis.asyncio")
        self.port, replica = free_ports(2)
        memory_only = ["--save", "", "--appendonly", "no", "--dir", str(folder)]
        servers = []
        for port, more in (
            (self.port, ["--repl-diskless-sync-delay", "0"]),
            (replica, ["--replicaof", f"{HOST} {self.port}"]),
        ):
            command = ["redis-server", "--bind", HOST, "--port", str(port), *memory_only, *more]
            servers.append(Server(stack, folder, f"redis-{port}", command))
        self.client = stack.enter_context(self.library.Redis(host=HOST, port=self.port))
        wait_for(self._copies, servers)

    def _copies(self) -> bool | None:
        """Return True if the replica is following the primary, otherwise None."""
        try:
            return self.client.wait(COPIES, 100) >= COPIES or None
        except self.library.ConnectionError:
            return None

    def version(self) -> str:
        """Return the installed version."""
        return str(self.client.info("server")["redis_version"])

    def _write(self, writes: int = 1) -> None:
        """Send the given number of writes in one pipeline."""
        _acknowledged(_pipeline(self.client, writes).execute())

    def waits_ms(self, writes: int) -> list[float]:
        """Return the latency of each sequential write."""
        return each_ms(self._write, writes)

    def together_per_s(self, clients: int, writes: int) -> float:
        """Return the throughput of concurrent clients.

        Each client has its own connection, because `WAIT` blocks it.
        """

        async def write(client: Any) -> None:
            _acknowledged(await _pipeline(client).execute())

        async def run() -> float:
            async with AsyncExitStack() as stack:
                connected = [
                    await stack.enter_async_context(
                        self.asynchronous.Redis(host=HOST, port=self.port)
                    )
                    for _ in range(clients)
                ]
                return await side_by_side([partial(write, each) for each in connected], writes)

        return asyncio.run(run())

    def pipelined_per_s(self) -> float:
        """Return the throughput of one pipeline, which a single `WAIT` acknowledges."""
        return rate(self._write, 20_000)


def _pipeline(client: Any, writes: int = 1) -> Any:
    pipeline = client.pipeline(transaction=False)
    for _ in range(writes):
        pipeline.incr("counter")
    return pipeline.wait(COPIES, 0)


def _acknowledged(results: list[int]) -> None:
    if results[-1] < COPIES:
        raise RuntimeError("the Redis replica did not receive a write")
