"""The server program of the disaster drills. It embeds an island and executes the drill's commands.

To save CPU, each server is forked from a process that has already imported the libraries. It still
exits like any program, with its exit handlers.
"""

import asyncio
import gc
import importlib
import os
import signal
import sys
import traceback
from contextlib import suppress
from multiprocessing.connection import Client

import paxos_ray
from paxos_ray.embedding import program
from paxos_ray.island.archives import access

LARGE_VALUE_REPEATS = 10_000
TIMEOUT_S = 150  # for a busy machine

PRELOADED = [
    "paxos_ray.citizen.archive_duty",
    "paxos_ray.embedding.restoring",
    "paxos_ray.embedding.embed",
    "paxos_ray.embedding.restoring",
    "pyrage",
    "s3fs",
]


class Ledger:
    def record(self, number):
        self.number = number


class Shop:
    def start(self, has_actors, options):
        self.island = paxos_ray.embed("shop", auto_restore=True, **options)
        self.ledgers = self.island.actors("ledgers", Ledger, hosts=1) if has_actors else None

    def write(self, kind, key, number):
        """Perform one atomic write and return its position."""
        if kind == "counter":
            self.island.counter("sold").increment(number)
        elif kind == "map":
            self.island.map("stock").put(key, number)
        elif kind == "large":
            self.island.large_map("files").put(key, b"%08d" % number * LARGE_VALUE_REPEATS)
        else:
            self.ledgers[key].record(number)
            self.island.counter("sold").value()  # a host's response has no position
        return self.island._client.seen

    def read(self, keys):
        state = {("counter", ""): self.island.counter("sold").value()}
        for key in keys:
            state["map", key] = self.island.map("stock").get(key)
            if value := self.island.large_map("files").get(key):
                assert value == value[:8] * LARGE_VALUE_REPEATS
                state["large", key] = int(value[:8])
            if self.ledgers is not None and (ledger := self.ledgers.inspect(key)):
                state["actor", key] = ledger.attributes.get("number")
        return {name: number for name, number in state.items() if number}

    def archive_status(self):
        return self.island.status().archive

    def shutdown(self):
        self.island.shutdown(timeout_s=TIMEOUT_S)


def serve(address):
    """Execute commands until the drill closes the connection."""
    shop = Shop()
    with Client(address) as connection, suppress(EOFError):
        connection.send(os.getpid())
        while True:
            method, arguments = connection.recv()
            try:
                connection.send((getattr(shop, method)(*arguments), None))
            except Exception:  # noqa: BLE001 - the drill fails with it
                connection.send((None, traceback.format_exc()))


async def preload():
    """Import the modules and parse botocore's description of S3, without connecting."""
    import fsspec.config
    from aiobotocore.session import AioSession

    for name in PRELOADED:
        importlib.import_module(name)
    session = fsspec.config.conf["s3"]["session"] = AioSession()
    async with session.create_client("s3") as client:
        client.get_paginator("list_objects_v2")
    gc.freeze()


def main():
    """Fork a server for each address on stdin."""
    asyncio.run(preload())
    access.START_TIMEOUT_S = program.ARCHIVE_TIMEOUT_S = TIMEOUT_S
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    for line in sys.stdin:
        if not os.fork():
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            serve(line.strip())
            return


if __name__ == "__main__":
    main()
