"""Benchmarks the HTTP router in its own uvicorn process, with an island on a local Ray."""

import re
import resource
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from time import perf_counter, sleep
from typing import Any

import ray
import uvicorn
from fastapi import FastAPI
from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report
from paxos_ray.http import router

FEW_STREAMS = 10

_ISLAND = "http"
_ROUNDS = 10
_CLIENTS_AT_ONCE = 100
_SETTLE_S = 3.0  # time for the server to close watches that have no reader


class Job:
    """The actor that is served."""

    def __init__(self) -> None:
        self.total = 0

    def add(self, amount: int) -> int:
        """Make a small change."""
        self.total += amount
        return self.total

    @paxos_ray.workflow
    async def work(self) -> None:
        """Emit one output, then stay open."""
        paxos_ray.context().emit("begun")
        await paxos_ray.context().receive("end")


def _serve(address: str, descriptor: str) -> None:
    async def empty() -> None:
        pass

    with paxos_ray.connected(address):
        app = FastAPI()
        app.post("/empty")(empty)
        jobs = paxos_ray.attach(_ISLAND).actors("jobs")
        app.include_router(router(jobs, Job, methods=["add", "work"]), prefix="/jobs")
        config = uvicorn.Config(app, log_level="warning", timeout_keep_alive=120)
        uvicorn.Server(config).run([socket.socket(fileno=int(descriptor))])


@contextmanager
def _server() -> Iterator[tuple[int, int]]:
    """Start the server, and yield its port and process ID."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = ray.get_runtime_context().gcs_address, str(listener.fileno())
        command = [sys.executable, "-m", __name__, *arguments]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as process:
            try:
                yield listener.getsockname()[1], process.pid
            finally:
                process.kill()


def _call_times_ms(port: int, jobs: Any, calls: int) -> dict[str, float]:
    def post(path: str) -> None:
        connection.request("POST", path, b'{"amount": 1}', {"Content-Type": "application/json"})
        response = connection.getresponse()
        body = response.read()
        assert response.status == 200, body

    kinds: dict[str, Callable[[], object]] = {
        "http": lambda: post("/jobs/called/add"),
        "direct": lambda: jobs["called"].add(amount=1),
        "empty": lambda: post("/empty"),
    }
    times: dict[str, list[float]] = {name: [] for name in kinds}
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        for _ in range(_ROUNDS):
            for name, call in kinds.items():
                for _ in range(max(calls // _ROUNDS, 1)):
                    began = perf_counter()
                    call()
                    times[name].append(perf_counter() - began)
    return {name: 1_000 * median(each) for name, each in times.items()}


@contextmanager
def _streams(port: int, keys: list[int]) -> Iterator[None]:
    """Connect a client to each actor's run, read the first output, and disconnect on exit."""
    with ExitStack() as stack:
        readers = []
        for key in keys:
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port), 120))
            client.sendall(b"GET /jobs/%d/runs/open/events HTTP/1.1\r\nHost: a\r\n\r\n" % key)
            readers.append(stack.enter_context(client.makefile("rb")))
        for reader in readers:
            assert any(b"begun" in line for line in reader)
        yield


def _of_process(pid: int, field: str) -> int:
    sleep(_SETTLE_S)
    (value,) = re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(value)


def measure(console: Console, calls: int, streams: int, left: int) -> Report:
    """Measure call latency, memory and the thread count.

    Threads come last, because their open streams would mask a memory leak.
    """
    report = Report()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with local_ray():
        jobs = paxos_ray.launch(_ISLAND, CITIZENS, progress=False).actors("jobs", Job, hosts=1)
        with _server() as (port, pid):
            with report.part(console, "calls"):
                times = _call_times_ms(port, jobs, calls)
                report.details["http.call_ms"] = times
                parts_ms = times["direct"] + times["empty"]
                report.figures["http.call_over_parts"] = times["http"] / parts_ms
            starts = [jobs[str(key)].work.options(run_id="open").start for key in range(streams)]
            paxos_ray.gather(*(start.remote() for start in starts)).result()
            with report.part(console, "clients that leave"):
                memory_mib = []
                for clients in (range(left // 10), range(left // 10, left)):
                    for first in range(0, len(clients), _CLIENTS_AT_ONCE):
                        batch = clients[first : first + _CLIENTS_AT_ONCE]
                        with _streams(port, [client % streams for client in batch]):
                            pass
                    memory_mib.append(_of_process(pid, "VmRSS") / 1_024)
                report.details["http.memory_mib"] = memory_mib
                report.figures["http.memory_growth"] = memory_mib[1] / memory_mib[0]
            with report.part(console, "open streams"):
                threads: list[float] = []
                for count in (FEW_STREAMS, streams):
                    with _streams(port, [client % streams for client in range(count)]):
                        threads.append(_of_process(pid, "Threads"))
                report.details["http.threads"] = threads
                report.figures["http.threads_growth"] = threads[1] / threads[0]
    return report


if __name__ == "__main__":
    _serve(*sys.argv[1:])
