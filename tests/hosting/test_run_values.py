"""The large values of runs on Ray: in its tasks, in backups and in archives."""

import os

import pytest
import ray

import paxos_ray
from paxos_ray import context, step, workflow
from tests.support.soon import SOON_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk"),
]

SIZE = 5 << 20
OPTIONS = {"parliament_floor": 1, "secret": "sixteen bytes or more"}


def job_class() -> type:
    class Traced:
        """Notes each process that unpickles it."""

        def __init__(self, trace):
            self.trace = trace

        def __setstate__(self, state):
            vars(self).update(state)
            with self.trace.open("a") as file:
                print(os.getpid(), file=file)

    @ray.remote(num_cpus=0)
    def make(trace):
        if trace is None:
            raise KeyError("no trace")
        return Traced(trace)

    @ray.remote(num_cpus=0)
    def name_of(traced):
        return traced.trace.name

    class Job:
        @workflow
        async def work(self, trace, argument):
            keep = step.options(by_reference=True)
            try:
                await keep(make.remote, None)
            except KeyError:
                stored = await keep(make.remote, trace)
            name = await step(name_of.remote, traced=stored)
            result = await step(bytes, len(argument) + 1)
            signal = await context().receive("data")
            await context().receive("go")
            return name, stored, len(signal), result

    return Job


def test_values_bypass_the_host_and_are_in_backups_and_archives(name, tmp_path):
    trace, archive = tmp_path / "trace", tmp_path / "archive"
    island = paxos_ray.launch(name, 1, storage=tmp_path / "files", archive=archive, **OPTIONS)
    try:
        jobs = island.actors("jobs", job_class(), hosts=1)
        run = jobs["a"].work.start(trace, bytes(SIZE))
        run.signal("data", bytes(SIZE + 2))
        until(lambda: (status := run.status()).has_ended or "'go'" in (status.waits_for or ""))
        assert run.status().error is None
        (host,) = jobs.status().hosts
        assert str(host.pid) not in trace.read_text().split()
        until(lambda: len([each for each in archive.rglob("values/*") if each.is_file()]) == 4)
        island.backup(tmp_path / "backup")
    finally:
        island.shutdown()
    restored = paxos_ray.restore(f"{name}-restored", tmp_path / "backup", 1, hold=False, **OPTIONS)
    try:
        run = restored.actors("jobs").run("a", run.id)
        run.signal("go")
        file_name, stored, size, result = run.result(SOON_S)
        assert (file_name, size, len(result)) == ("trace", SIZE + 2, SIZE + 1)
        assert stored.get().trace == trace
    finally:
        restored.shutdown()
