"""DBOS with its default in-process SQLite. By default, it opens no ports and sends no data."""

from contextlib import ExitStack
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from time import perf_counter
from typing import Any

from benchmarks.peers.system import System, each_ms


class Dbos(System):
    """DBOS, where a write records the result of a step in a running workflow."""

    key = "dbos"
    title = "DBOS"
    caption = "a step on SQLite, not replicated"
    note = "a step in a running workflow; in-process SQLite (not Postgres), not replicated"
    modules = ("dbos",)
    install = "pip install dbos"

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.dbos: Any = import_module("dbos").DBOS  # may not be installed
        url = f"sqlite:///{folder}/dbos.sqlite"
        self.dbos(config={"name": "benchmark", "system_database_url": url, "log_level": "ERROR"})
        step = self.dbos.step()(lambda: 1)

        def chain(steps: int) -> list[float]:
            return each_ms(step, steps)

        self.chain = self.dbos.workflow()(chain)
        self.dbos.launch()
        stack.callback(self.dbos.destroy)

    def version(self) -> str:
        """Return the installed version."""
        return version("dbos")

    def waits_ms(self, writes: int) -> list[float]:
        """Return the latency of each sequential write."""
        return list(self.chain(writes))

    def together_per_s(self, clients: int, writes: int) -> float:
        """Return the throughput of concurrent clients, each of which is a workflow."""
        return clients * writes / self.chains_s(clients, writes)

    def pipelined_per_s(self) -> None:
        """Not measured: these workflows wait for each step."""

    def chains_s(self, runs: int, steps: int) -> float:
        """Return the time to complete `runs` concurrent workflows of sequential steps."""
        began = perf_counter()
        for handle in [self.dbos.start_workflow(self.chain, steps) for _ in range(runs)]:
            handle.get_result()
        return perf_counter() - began
