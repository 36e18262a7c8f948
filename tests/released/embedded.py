"""Writes the folder of an embedded island that was restored from a backup, and has an open run:
`python -m tests.released.embedded`."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import paxos_ray
from paxos_ray.embedding.restoring import FORMAT
from tests.released.paths import run_neutrally

HERE = Path(__file__).parent


def main() -> None:
    class Order:
        @paxos_ray.workflow(pinned=True)
        async def place(self) -> object:
            return await paxos_ray.context().receive("paid")

    work = Path(tempfile.mkdtemp())
    island = paxos_ray.embed("shop", storage=work / "original")
    island.counter("sold").increment(5)
    backup = island.backup(work / "shop.backup").url
    island.shutdown()

    island = paxos_ray.embed("shop", storage=work / "copy", from_backup=backup, hold=False)
    island.counter("sold").increment()
    run = island.actors("orders", Order)["ann"].place.options(run_id="1").start()
    while run.status().state != "waiting":
        pass
    island.shutdown()
    locks = shutil.ignore_patterns(".lock", ".owner")  # the latter names this machine
    shutil.copytree(work / "copy", HERE / f"embedded-{FORMAT}", ignore=locks)
    shutil.copy(backup, HERE / f"embedded-{FORMAT}")


if __name__ == "__main__":
    run_neutrally(main)
