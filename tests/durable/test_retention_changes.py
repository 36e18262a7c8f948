"""When a changed time of retention applies, and where it shows."""

import asyncio
import json
import math
from functools import partial

import pytest

import paxos_ray
from paxos_ray.cli.output import status_table
from paxos_ray.durable.runtime.service import HostService
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.durable.snapshots import restore

pytestmark = ignores_unheard_errors

KEEP_S = 1_000
OVER_MS = 1_200 * KEEP_S
SHORT = dict.fromkeys(("keep_runs_s", "keep_failed_runs_s", "keep_idle_actors_s"), KEEP_S)


class Job:
    def touch(self):
        pass

    @paxos_ray.workflow
    async def work(self, divisor):
        return 1 / divisor


def load_library():
    from tests.durable import outside

    if "library" in outside.faults:
        raise ImportError("no such library")


class Library:
    def __reduce__(self):
        return load_library, ()


class NeedsLibrary(Job):
    library = Library()


@pytest.fixture
def deploy(island):
    return partial(island.actors, "jobs", hosts=1)


@pytest.fixture
def jobs(island, deploy):
    jobs = deploy(Job)
    jobs["failed"].work.start(0)
    jobs["completed"].work.start(1)
    island.advance(0)
    island.advance(OVER_MS)
    return jobs


def times(jobs):
    return {name: each.keep_s for name, each in jobs.status().retention.items()}


@pytest.mark.parametrize("name", ["keep_runs_s", "keep_failed_runs_s"])
def test_a_rejected_deployment_deletes_nothing(island, deploy, jobs, name):
    outside.faults.add("library")
    with pytest.raises(paxos_ray.InvalidClass, match="previous version keeps running"):
        deploy(NeedsLibrary, **{name: KEEP_S})
    island.advance(OVER_MS)
    assert len(jobs.runs()) == 2


def test_the_times_of_a_rejected_first_deployment_are_not_inherited(island, deploy):
    outside.faults.add("library")
    with pytest.raises(paxos_ray.InvalidClass):
        deploy(NeedsLibrary, **SHORT)
    jobs = deploy(Job)
    jobs["failed"].work.start(0)
    island.advance(0)
    island.advance(OVER_MS)
    assert len(jobs.runs()) == 1


def test_a_deployment_without_hosts_passes_on_only_its_longer_times(
    island, deploy, jobs, monkeypatch
):
    run = HostService.run

    async def run_unless_second(service, process):
        await (asyncio.Event().wait() if service._version == 2 else run(service, process))

    monkeypatch.setattr(HostService, "run", run_unless_second)
    with pytest.raises(paxos_ray.TimedOut):
        deploy(NeedsLibrary, keep_failed_runs_s=KEEP_S, keep_runs_s=1e6, timeout_s=0)
    restore(island)
    deploy(Job, downgrade=True)
    assert len(jobs.runs()) == 2
    assert times(jobs) == {**dict.fromkeys(SHORT), "keep_runs_s": 1e6}


def test_a_class_that_is_passed_without_the_times_warns(deploy, jobs, caplog):
    deploy(NeedsLibrary, **SHORT)
    assert "keep_" not in caplog.text
    deploy(Job, downgrade=True)
    for name in SHORT:
        assert f"{name}=1000" in caplog.text
    assert times(jobs) == SHORT
    deploy(Job, **dict.fromkeys(SHORT, math.inf))
    caplog.clear()
    deploy(Job)
    assert not caplog.text


def test_a_restarted_program_does_not_undo_a_change_without_the_class(island, deploy):
    jobs = deploy(Job, **SHORT)
    jobs["failed"].work.start(0)
    jobs["idle"].touch()
    hosts = jobs.status().hosts
    island.actors("jobs", **dict.fromkeys(SHORT, math.inf))
    assert jobs.status().hosts == hosts
    restore(island)
    deploy(NeedsLibrary, **SHORT)
    island.advance(3 * OVER_MS)
    assert len(jobs.runs()) == 1 and "idle" in list(jobs.keys())
    deploy(NeedsLibrary, keep_failed_runs_s=2 * KEEP_S)
    assert times(jobs) == {**dict.fromkeys(SHORT), "keep_failed_runs_s": 2 * KEEP_S}


def test_the_status_shows_the_times_and_counts_their_deletions(island, jobs):
    assert status_table.group_notes(jobs.status()) == []
    by_hand = jobs["completed"].work.start(1)
    island.advance(0)
    by_hand.delete()
    island.actors("jobs", **SHORT)
    island.advance(0)
    island.advance(OVER_MS)
    island.actors("jobs", keep_failed_runs_s=math.inf)
    restore(island)
    status = jobs.status()
    assert (status.actors, status.runs, status.version) == (0, {}, 1)
    assert json.loads(json.dumps(status_table.actors_json(status)))["retention"] == {
        "keep_runs_s": {"keep_s": KEEP_S, "is_default": False, "deleted": 1},
        "keep_failed_runs_s": {"keep_s": None, "is_default": True, "deleted": 1},
        "keep_idle_actors_s": {"keep_s": KEEP_S, "is_default": False, "deleted": 2},
    }
    assert status_table.group_notes(status) == [
        "completed and cancelled runs of jobs: kept for 0:16:40, 1 deleted",
        "failed runs of jobs: kept forever, 1 deleted",
        "idle actors of jobs: kept for 0:16:40, 2 deleted",
    ]


def test_a_wrong_time_without_the_class_changes_nothing(island, jobs):
    before = jobs.status()
    with pytest.raises(paxos_ray.InvalidArgument, match="keep_runs_s"):
        island.actors("jobs", max_runs=1, keep_failed_runs_s=KEEP_S, keep_runs_s=1)
    assert jobs.status() == before
