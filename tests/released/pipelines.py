"""Writes an island with limits, a schedule and running steps to `tests/released/VERSION/pipelines`,
as a crash leaves its files. See README.md.

python -m tests.released.pipelines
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
from tests.support.soon import SOON_S


def main() -> None:
    """Write the files, unless this release has them."""
    release = HERE / metadata.version("paxos-ray")
    if (release / "pipelines").exists():
        sys.exit(f"{release / 'pipelines'} exists: what was released stays as it is")
    ray.init(address="local", num_cpus=4, include_dashboard=False, logging_level=logging.ERROR)
    with TemporaryDirectory(prefix="islands-") as work:
        island = paxos_ray.launch("pipelines", 1, storage=work, audit_s=0)
        with shop_module(release, "pipelines") as shop:
            shop.begin(island)
        kill_actors("pipelines", island._client.coordinator, SOON_S)
        ray.shutdown()  # until then, ending processes may use their files
        shutil.copytree(Path(work, "pipelines"), release / "pipelines")


if __name__ == "__main__":
    run_neutrally(main)
