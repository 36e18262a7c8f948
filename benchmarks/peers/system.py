"""The interface of the compared systems, and helpers for timing their writes."""

import asyncio
import shutil
import socket
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from time import monotonic, perf_counter, sleep
from typing import ClassVar

HOST = "127.0.0.1"
PATIENCE_S = 60.0  # how long to wait for a server or a response


class System(ABC):
    """A running system with a counter. A write is complete once it is acknowledged."""

    key: ClassVar[str]
    title: ClassVar[str]
    caption: ClassVar[str]  # a few words below the title, in the chart
    note: ClassVar[str]  # caveats for comparing its results
    programs: ClassVar[tuple[str, ...]] = ()
    modules: ClassVar[tuple[str, ...]] = ()
    install: ClassVar[str] = ""  # the commands that install both

    @classmethod
    def installed(cls) -> bool:
        """Return whether the system's programs and Python modules are installed."""
        return all(map(shutil.which, cls.programs)) and all(map(find_spec, cls.modules))

    @abstractmethod
    def __init__(self, stack: ExitStack, folder: Path) -> None:
        """Start the system with its files in `folder`. Closing `stack` stops it."""

    @abstractmethod
    def version(self) -> str:
        """Return the running version."""

    @abstractmethod
    def waits_ms(self, writes: int) -> list[float]:
        """Make sequential writes and return the latency of each in ms."""

    @abstractmethod
    def together_per_s(self, clients: int, writes: int) -> float:
        """Return writes per second while `clients` clients each make `writes` sequential writes."""

    @abstractmethod
    def pipelined_per_s(self) -> float | None:
        """Return writes per second for one pipelining client, or None if not measured."""

    def failover_ms(self) -> float | None:
        """Kill the leader and return the ms until the next write is acknowledged.

        Returns None if the system has no automatic failover.
        """
        return None


class Server:
    """A server process that logs to a file in `folder`. Closing `stack` kills it."""

    answers: ClassVar[bool] = False  # whether stdout carries responses instead

    def __init__(self, stack: ExitStack, folder: Path, name: str, command: Sequence[str]) -> None:
        self.command = command
        self.log = folder / f"{name}.log"
        self.process = self._start()
        stack.callback(self.end)

    def _start(self) -> subprocess.Popen[str]:
        with self.log.open("a") as log:
            return subprocess.Popen(
                self.command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if self.answers else log,
                stderr=log,
                text=True,
                start_new_session=True,  # Ctrl-C reaches only the benchmark, which cleans up
            )

    def end(self) -> None:
        """Kill the process if it is still running."""
        self.process.kill()
        self.process.wait()
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                pipe.close()

    def restart(self) -> None:
        """Start the process again, with the same command."""
        self.end()
        self.process = self._start()

    def failed(self) -> RuntimeError:
        """Return an error that contains the command and the tail of its output."""
        output = self.log.read_text()[-2_000:]
        return RuntimeError(f"{' '.join(self.command)} failed:\n{output}")


def wait_for[Found](find: Callable[[], Found | None], servers: Sequence[Server]) -> Found:
    """Poll `find` until it returns a value. Raises `RuntimeError` if a server exits first."""
    deadline = monotonic() + PATIENCE_S
    while (found := find()) is None:
        for server in servers:
            if server.process.poll() is not None or monotonic() > deadline:
                raise server.failed()
        sleep(0.02)
    return found


def free_ports(count: int) -> list[int]:
    """Return unused local ports."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [each.getsockname()[1] for each in sockets]


def each_ms(write: Callable[[], object], writes: int) -> list[float]:
    """Call `write` sequentially `writes` times and return each latency in ms."""
    times = []
    for _ in range(writes):
        started = perf_counter()
        write()
        times.append(1e3 * (perf_counter() - started))
    return times


async def side_by_side(clients: Sequence[Callable[[], Awaitable[object]]], writes: int) -> float:
    """Return writes per second while each client makes `writes` sequential calls.

    Each client first makes an untimed call, which may need to connect.
    """

    async def run(write: Callable[[], Awaitable[object]]) -> None:
        for _ in range(writes):
            await write()

    await asyncio.gather(*(write() for write in clients))
    started = perf_counter()
    await asyncio.gather(*map(run, clients))
    return len(clients) * writes / (perf_counter() - started)
