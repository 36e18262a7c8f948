"""PySyncObj: three nodes, each a process that keeps the counter and can write to it."""

import json
import sys
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from time import perf_counter
from typing import Any

from benchmarks.peers.system import HOST, Server, System, free_ports, wait_for


class NodeServer(Server):
    """A process with a `benchmarks.peers.node.Node`."""

    answers = True

    def ask(self, method: str, *arguments: int) -> Any:
        """Call a method on the node. Raises `RuntimeError` if its process exits."""
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.write(json.dumps([method, *arguments]) + "\n")
        self.process.stdin.flush()
        answer = self.process.stdout.readline()
        if not answer:
            raise self.failed()
        return json.loads(answer)


class SyncObj(System):
    """A replicated counter, called from the leader's process."""

    key = "pysyncobj"
    title = "PySyncObj"
    caption = "three nodes, called in the leader"
    note = "three nodes; the client is a thread in the leader's process, so no call leaves it"
    modules = ("pysyncobj",)
    install = "pip install pysyncobj"

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        addresses = [f"{HOST}:{port}" for port in free_ports(3)]
        self.nodes = []
        for place, address in enumerate(addresses):
            others = [each for each in addresses if each != address]
            command = [sys.executable, "-m", "benchmarks.peers.node", address, *others]
            self.nodes.append(NodeServer(stack, folder, f"pysyncobj-{place}", command))
        self._leader()

    def _leader(self) -> NodeServer:
        """Wait until all nodes are ready and know the leader, and return the leader."""

        def find() -> NodeServer | None:
            leads = [node.ask("leads") for node in self.nodes]
            ready = None not in leads and leads.count(True) == 1
            return self.nodes[leads.index(True)] if ready else None

        return wait_for(find, self.nodes)

    def version(self) -> str:
        """Return the installed version."""
        return version("pysyncobj")

    def waits_ms(self, writes: int) -> list[float]:
        """Return the latency of each sequential write."""
        waits: list[float] = self._leader().ask("waits_ms", writes)
        return waits

    def together_per_s(self, clients: int, writes: int) -> float:
        """Return the throughput of concurrent clients."""
        return float(self._leader().ask("together_per_s", clients, writes))

    def pipelined_per_s(self) -> float:
        """Return the throughput of one pipelining client."""
        return float(self._leader().ask("pipelined_per_s"))

    def failover_ms(self) -> float:
        """Time a leader failover, with another node as the client."""
        leader = self._leader()
        other = next(node for node in self.nodes if node is not leader)
        leader.process.kill()
        killed = perf_counter()
        other.ask("write_on")
        took_ms = 1e3 * (perf_counter() - killed)
        leader.restart()
        self._leader()
        return took_ms
