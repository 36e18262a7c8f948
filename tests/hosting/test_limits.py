"""Limits on Ray: the supervisor frees the permits of a host only when its process is gone."""

import os
import signal
import time
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import Limit, step, workflow
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]


def job_class(release) -> type:
    def alone(folder):
        """The system frees its lock when its process exits."""
        import fcntl

        with (folder / "lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            (folder / f"start {os.getpid()}").touch()
            while not (folder / "go").exists():
                time.sleep(0.01)
        return release

    class Job:
        @workflow
        async def work(self, folder):
            return await step.options(limit="one", key="alone")(alone, folder)

    return Job


def test_no_step_overlaps_a_step_of_a_killed_or_replaced_host(cluster, tmp_path: Path) -> None:
    def starts():
        return {int(path.name.split()[1]) for path in tmp_path.glob("start *")}

    island = paxos_ray.launch("limits", 1, parliament_floor=1)
    try:
        options = {"hosts": 1, "drain_s": 0, "limits": {"one": Limit(at_once=1)}}
        jobs = island.actors("jobs", job_class(1), **options)
        runs = [jobs[key].work.start(tmp_path) for key in "abc"]
        (first,) = until(starts)
        os.kill(first, signal.SIGKILL)
        until(lambda: len(starts()) == 2)
        island.actors("jobs", job_class(2), **options)
        until(lambda: len(starts()) == 3)
        (tmp_path / "go").touch()
        assert [run.result(SOON_S) for run in runs] == [2, 2, 2]
        assert jobs.status().limits["one"].running == 0
    finally:
        island.shutdown()
