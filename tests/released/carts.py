"""Writes an island with durable actors to `tests/released/VERSION/carts`, as a crash leaves its
files. See README.md.

python -m tests.released.carts
"""

from __future__ import annotations

import logging
import shutil
import sys
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory

import ray

import paxos_ray
from paxos_ray.island.shutdown import kill_actors
from tests.released.paths import run_neutrally
from tests.released.shop import HERE, shop_module
from tests.support.soon import SOON_S, until

OPTIONS = {"args": ("eur",), "hosts": 1, "attempts": 1}


def write(release: Path, storage: Path) -> None:
    """The cart "ann" was migrated, and the cart 7 not yet."""
    island = paxos_ray.launch("carts", 1, storage=storage, audit_s=0)
    with shop_module(release, "carts") as shop:
        carts = island.actors("carts", shop.Cart, **OPTIONS)
        carts["ann"].add("rope")
        carts[7].add("tar")
        carts["ann"].befriend(carts[7])
        carts["ann"].pay.send(shop.Article("sail"))
        until(carts.dead)
        carts = island.actors("carts", shop.Cart, migrate=shop.shout, **OPTIONS)
        assert carts["ann"].total() == (3, "EUR!")
    kill_actors("carts", island._client.coordinator, SOON_S)


def main() -> None:
    """Write the files, unless this release has them."""
    release = HERE / metadata.version("paxos-ray")
    if (release / "carts").exists():
        sys.exit(f"{release / 'carts'} exists: what was released stays as it is")
    ray.init(address="local", num_cpus=4, include_dashboard=False, logging_level=logging.ERROR)
    with TemporaryDirectory(prefix="islands-") as work:
        write(release, Path(work))
        ray.shutdown()  # until then, ending processes may use their files
        shutil.copytree(Path(work, "carts"), release / "carts")


if __name__ == "__main__":
    run_neutrally(main)
