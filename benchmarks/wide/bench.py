"""The island that the rows use, and the ways to reach it."""

import asyncio
import os
import pickle
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import cached_property
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from threading import Thread
from time import sleep
from typing import Any

import paxos_ray
from benchmarks.wide.subjects import Job, Ledger, Mirror, Shelf
from tests.support.gateways import SECRET, Gateways

ISLAND = "wide"

_POLL_S = 0.005


class Bench:
    """An island, and the things that several rows share. Each is created on first use.

    Other processes find the island at `address`. `stack` closes what was opened.
    """

    def __init__(self, island: Any, address: str, folder: Path, stack: ExitStack) -> None:
        self.island = island
        self.folder = folder
        self._address = address
        self._stack = stack
        self._numbers = count()
        self._counter = island.counter("floor")

    def new_name(self) -> str:
        """Return a name or key that has not been used yet."""
        return f"n{next(self._numbers)}"

    def new_path(self) -> Path:
        """Return a path that has not been used yet."""
        return self.folder / self.new_name()

    def new_island(self, **options: Any) -> Any:
        """Return an empty embedded island, for a row whose time depends on the whole state."""
        island = paxos_ray.embed(self.new_name(), storage=self.new_path(), **options)
        self._stack.callback(island.shutdown)
        return island

    # -- floors -----------------------------------------------------------------------------------

    def carry(self, value: object) -> None:
        """Make the cheapest write, and pickle and unpickle a value."""
        self._counter.increment()
        pickle.loads(pickle.dumps(value))

    def pipeline(self, writes: int) -> None:
        """Make the cheapest write this many times, without waiting in between."""
        for response in [self._counter.increment.remote() for _ in range(writes)]:
            response.result()

    async def write(self) -> None:
        """Make the cheapest write in a coroutine."""
        await self._counter.increment.remote()

    def repeat(self, writes: int) -> None:
        """Make the cheapest write this many times, one after another."""
        for _ in range(writes):
            self._counter.increment()

    # -- actors -----------------------------------------------------------------------------------

    @cached_property
    def shelves(self) -> Any:
        """The group of `Shelf` actors."""
        return self.island.actors("shelves", Shelf, hosts=1, state_bytes=8 << 20)

    @cached_property
    def ledgers(self) -> Any:
        """The group of `Ledger` actors."""
        return self.island.actors("ledgers", Ledger, hosts=1)

    @cached_property
    def mirrors(self) -> Any:
        """The group of `Mirror` actors."""
        return self.island.actors("mirrors", Mirror, hosts=1)

    @cached_property
    def jobs(self) -> Any:
        """The group of `Job` actors."""
        return self.island.actors("jobs", Job, hosts=1)

    def new_shelf(self) -> Any:
        """Return an actor that has not been used yet."""
        return self.shelves[self.new_name()]

    def new_job(self) -> Any:
        """Return an actor that has not been used yet."""
        return self.jobs[self.new_name()]

    def await_messages(self) -> None:
        """Wait until the shelves have handled all of their messages."""
        while self.shelves.status().waiting:
            sleep(_POLL_S)

    # -- interfaces -------------------------------------------------------------------------------

    @cached_property
    def runner(self) -> asyncio.Runner:
        """An event loop that lasts across calls."""
        return self._stack.enter_context(asyncio.Runner())

    @cached_property
    def through_gateway(self) -> Any:
        """The island as a gateway's client sees it, over TLS on loopback."""
        gateways = self._stack.enter_context(Gateways(self.folder))
        gateway = gateways.start("--address", self._address, island=ISLAND)
        return paxos_ray.attach(ISLAND, address=gateway.url, secret=SECRET)

    @cached_property
    def _connection(self) -> HTTPConnection:
        import uvicorn
        from fastapi import FastAPI

        from paxos_ray.http import router

        app = FastAPI()
        app.include_router(router(self.mirrors, Mirror, methods=["echo"]), prefix="/mirrors")
        app.include_router(router(self.jobs, Job, methods=["echo", "chatter"]), prefix="/jobs")
        server = uvicorn.Server(uvicorn.Config(app, log_level="warning", timeout_keep_alive=3_600))
        # Without the protocol, asyncio would leave Nagle's algorithm on.
        listener = socket.socket(proto=socket.IPPROTO_TCP)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        thread = Thread(target=server.run, args=([listener],))
        thread.start()
        self._stack.callback(thread.join)
        self._stack.callback(setattr, server, "should_exit", True)
        return self._stack.enter_context(closing(HTTPConnection(*listener.getsockname())))

    def http(self, method: str, path: str, body: str | None = None) -> bytes:
        """Send a request to a server in this process, and return the response's body."""
        self._connection.request(method, path, body, {"Content-Type": "application/json"})
        response = self._connection.getresponse()
        content = response.read()
        assert response.status < 300, content
        return content

    def command(self, *words: str) -> None:
        """Run `paxos-ray` with these arguments and the island's address."""
        command = sys.executable, "-m", "paxos_ray.cli", *words, "--address", self._address
        variables = os.environ | {"PAXOS_RAY_SECRET": SECRET}
        subprocess.run(command, env=variables, stdout=subprocess.DEVNULL, check=True)
