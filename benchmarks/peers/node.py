"""One PySyncObj node in its own process.

Run `python -m benchmarks.peers.node` with the node's address, followed by the other nodes'
addresses. Each input line is a JSON list of a `Node` method name and its arguments. The process
prints each result on a line, and exits at the end of its input.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from threading import Semaphore
from time import perf_counter
from typing import Any

from benchmarks.peers.system import PATIENCE_S, each_ms

PIPELINED = 10_000
RETRY_S = 0.1  # a write forwarded to a dead leader never gets a response


class Node:
    """A node with a replicated counter. Its process is also the client, as PySyncObj intends."""

    def __init__(self, address: str, others: list[str]) -> None:
        self.library: Any = import_module("pysyncobj")  # may not be installed
        batteries: Any = import_module("pysyncobj.batteries")
        self.counter = batteries.ReplCounter()
        self.settings = self.library.SyncObjConf(appendEntriesUseBatch=False)
        self.node = self.library.SyncObj(address, others, self.settings, consumers=[self.counter])

    def leads(self) -> bool | None:
        """Return whether this node is the leader, or None if it is not ready."""
        status = self.node.getStatus()
        if not self.node.isReady() or status["leader"] is None:
            return None
        return bool(status["leader"] == status["self"])

    def write(self) -> None:
        """Make one write and wait for it."""
        self.counter.inc(sync=True, timeout=PATIENCE_S)

    def waits_ms(self, writes: int) -> list[float]:
        """Return the latency of each sequential write."""
        return each_ms(self.write, writes)

    def together_per_s(self, clients: int, writes: int) -> float:
        """Return the throughput of concurrent clients, each of which is a thread."""
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(each_ms, [self.write] * clients, [1] * clients))  # starts the threads
            started = perf_counter()
            list(pool.map(each_ms, [self.write] * clients, [writes] * clients))
            return clients * writes / (perf_counter() - started)

    def pipelined_per_s(self) -> float:
        """Return the throughput of one pipelining client.

        Temporarily enables PySyncObj's batching, which is faster here but delays single writes.
        """
        answered = Semaphore(0)
        errors = []

        def answer(_total: int | None, error: int) -> None:
            if error:
                errors.append(error)
            answered.release()

        self.settings.appendEntriesUseBatch = True
        started = perf_counter()
        for _ in range(PIPELINED):
            self.counter.inc(callback=answer)
        for _ in range(PIPELINED):
            answered.acquire(timeout=PATIENCE_S)
        took_s = perf_counter() - started
        self.settings.appendEntriesUseBatch = False
        if errors:
            raise RuntimeError(f"{len(errors)} writes failed, the first with error {errors[0]}")
        return PIPELINED / took_s

    def write_on(self) -> None:
        """Retry until a write is acknowledged."""
        deadline = perf_counter() + PATIENCE_S
        while True:
            try:
                self.counter.inc(sync=True, timeout=RETRY_S)
                return
            except self.library.SyncObjException:
                if perf_counter() > deadline:
                    raise


def main() -> None:
    """Serve requests until the end of the input."""
    node = Node(sys.argv[1], sys.argv[2:])
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        sys.stdout.write(json.dumps(getattr(node, method)(*arguments)) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
