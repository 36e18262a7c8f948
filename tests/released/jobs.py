"""Writes an island with open runs to `tests/released/VERSION/jobs`, as a crash leaves its files,
and the ids of their steps to `jobs.json`. See README.md.

python -m tests.released.jobs
"""

from __future__ import annotations

import json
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

RUN_ID = "open"


def start(island, shop, kind):
    """Start the run of this kind, and wait until it can get no further."""
    job = island.actors("jobs", shop.Job, hosts=1)[kind]
    run = job.work.options(run_id=RUN_ID).start(kind, shop.handles(island))

    def is_blocked():
        status = run.status()
        assert status.state not in ("paused", "failed"), status
        if kind == "running_step":
            return island.counter("payments").value()
        return status.waits_for == "the signal 'go'"

    until(is_blocked)
    return run


def step_ids(run):
    """Each id has the step's name and digest."""
    return [step.id for step in run.steps()]


def write(release: Path, storage: Path) -> dict[str, list[str]]:
    island = paxos_ray.launch("jobs", 1, storage=storage, audit_s=0)
    with shop_module(release, "jobs") as shop:
        ids = {kind: step_ids(start(island, shop, kind)) for kind in shop.KINDS}
    kill_actors("jobs", island._client.coordinator, SOON_S)
    return ids


def main() -> None:
    """Write the files, unless this release has them."""
    release = HERE / metadata.version("paxos-ray")
    if (release / "jobs").exists():
        sys.exit(f"{release / 'jobs'} exists: what was released stays as it is")
    ray.init(address="local", num_cpus=4, include_dashboard=False, logging_level=logging.ERROR)
    with TemporaryDirectory(prefix="islands-") as work:
        ids = write(release, Path(work))
        ray.shutdown()  # until then, ending processes may use their files
        shutil.copytree(Path(work, "jobs"), release / "jobs")
    (release / "jobs.json").write_text(json.dumps(ids, indent=1) + "\n")


if __name__ == "__main__":
    run_neutrally(main)
