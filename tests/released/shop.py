"""Writes an island with a user's class to `tests/released/VERSION`, in all forms in which the
installed release stores it. See README.md.

python -m tests.released.shop
"""

from __future__ import annotations

import contextlib
import json
import logging
import shutil
import sys
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

import ray

import paxos_ray
from paxos_ray import Island
from paxos_ray.island.shutdown import kill_actors
from tests.released.paths import run_neutrally
from tests.support.soon import SOON_S, await_status

HERE = Path(__file__).parent

LARGE_VALUES = {"logo": b"rope" * 500, "prices": list(range(300))}

SUMMARY = {
    "stock": 4,
    "open": ["rope", "paint", "tar"],
    "errors": ["Rejected", "QueueFull"] * 2,
    "missing": [11, 26],
    "migrations": 1,
    "days": 0,
}
"""What the object `orders` has in the end. Each open order has a timer of an hour, and the days
are counted by a repeating timer."""


@contextlib.contextmanager
def shop_module(release: Path, version: str) -> Iterator[Any]:
    """The file `classes/<version>.py` of a release as the user's module `shop`, without the path of
    this checkout."""
    module = sys.modules["shop"] = ModuleType("shop")
    module.__file__ = "shop.py"
    source = (release / "classes" / f"{version}.py").read_text("utf-8")
    try:
        exec(compile(source, "shop.py", "exec", dont_inherit=True), vars(module))
        yield module
    finally:
        del sys.modules["shop"]


def write(release: Path, work: Path) -> None:
    """Write `crashed`, `stopped`, `backup` and `archive` to the folder `work`."""

    def launch(storage: str, **options: Any) -> Island:
        return paxos_ray.launch("shop", 1, storage=work / storage, audit_s=0, **options)

    island = launch("crashed", archive=work / "archive")
    await_status(island, lambda status: status.archive.position is not None)
    with shop_module(release, "first") as shop:
        orders = island.deploy("orders", shop.Orders, 10)
        orders.place("rope", 1)
        orders.try_to_place("sail", 20)
        island.large_map("files").put("logo", LARGE_VALUES["logo"])
        with contextlib.suppress(shop.OutOfStock):
            orders.place("mast", 50)  # the last call: its exception stays in the session
    island.shutdown()  # all that follows is in the log after a checkpoint

    island = launch("crashed", archive=work / "archive")
    island.get("orders").place("paint", 2)
    with shop_module(release, "second") as shop:
        orders = island.upgrade("orders", shop.Orders, shop.migrate)
        orders.place("tar", 3)
        with contextlib.suppress(paxos_ray.QueueFull):
            orders.reject()
        orders.try_to_place("oar", 30)
        island.large_map("files").put("prices", LARGE_VALUES["prices"])
        island.counter("sold").increment(6)
        with contextlib.suppress(shop.OutOfStock):
            orders.place("mast", 5)
        assert orders.summary() == SUMMARY
    digest = island.settled(SOON_S).citizens[0].digest
    island.backup(work / "backup" / "shop.backup")
    await_status(island, lambda status: status.archive.position == status.leader.applied)
    assert island.settled(SOON_S).citizens[0].digest == digest, "a session was renewed: try again"
    kill_actors("shop", island._client.coordinator, SOON_S)  # as in a crash

    shutil.copytree(work / "crashed", work / "stopped")
    launch("stopped").shutdown()
    (work / "expected.json").write_text(json.dumps({"digest": digest}) + "\n")


def main() -> None:
    """Write the files, unless this release has them."""
    release = HERE / metadata.version("paxos-ray")
    if (release / "stored").exists():
        sys.exit(f"{release / 'stored'} exists: what was released stays as it is")
    ray.init(address="local", num_cpus=4, include_dashboard=False, logging_level=logging.ERROR)
    with TemporaryDirectory(prefix="islands-") as work:
        write(release, Path(work))
        ray.shutdown()  # until then, ending processes may use their files
        shutil.copytree(work, release / "stored")


if __name__ == "__main__":
    run_neutrally(main)
