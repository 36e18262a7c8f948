"""A step fails if its placement group is removed. Ray would let it wait forever."""

import os
import signal
import time

import pytest
import ray
from ray.exceptions import TaskPlacementGroupRemoved
from ray.util import placement_group, remove_placement_group
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

import paxos_ray
from paxos_ray import InvalidArgument, step, workflow
from paxos_ray.transport.ray_calls import names
from paxos_ray.transport.ray_internals import task_options, waiting_demands
from paxos_ray.transport.tasks import placement_group_in
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

FORMS = pytest.mark.parametrize("form", ["detached", "task"])


def work(file, seconds):
    file.touch()
    time.sleep(seconds)
    return "done"


class Job:
    @workflow
    async def detached(self, group, file, seconds=3_600):
        options = {"num_cpus": 1, "scheduling_strategy": PlacementGroupSchedulingStrategy(group)}
        return await step.options(detached=True, ray_options=options)(work, file, seconds)

    @workflow
    async def task(self, group, file, seconds=3_600):
        strategy = PlacementGroupSchedulingStrategy(group)
        task = ray.remote(work).options(scheduling_strategy=strategy)
        return await step(task.remote, file, seconds)


@pytest.fixture(scope="module")
def island(cluster):
    island = paxos_ray.launch("removed-groups", 1, parliament_floor=1)
    yield island
    island.shutdown()


@pytest.fixture(scope="module")
def jobs(island):
    return island.actors("jobs", Job, hosts=1)


@pytest.fixture
def start(jobs, tmp_path):
    return lambda form, group, *args: getattr(jobs[str(tmp_path)], form).start(
        group, tmp_path / "started", *args
    )


def processes(island):
    return [name for name in names(island.name) if name.startswith("step/")]


def is_waited_for(group):
    resources = (name for demand in waiting_demands() for name in demand.resources)
    return any(group.id.hex() in name for name in resources)


def fails(run, form):
    error = InvalidArgument if form == "detached" else TaskPlacementGroupRemoved
    with pytest.raises(error, match=r"placement group .* removed"):
        run.result(SOON_S)


@FORMS
def test_a_step_runs_in_a_group_and_fails_once_that_is_removed(start, form):
    group = placement_group([{"CPU": 1}])
    assert start(form, group, 0).result(SOON_S) == "done"
    remove_placement_group(group)
    fails(start(form, group), form)


@FORMS
def test_a_step_fails_if_the_group_is_removed_while_it_waits(start, form):
    group = placement_group([{"CPU": 1, "missing": 1}])
    run = start(form, group)
    until(lambda: is_waited_for(group))
    remove_placement_group(group)
    fails(run, form)


@FORMS
def test_a_step_fails_if_the_group_is_removed_while_it_runs(island, start, form, tmp_path):
    group = placement_group([{"CPU": 1}])
    run = start(form, group)
    until((tmp_path / "started").exists)
    remove_placement_group(group)
    fails(run, form)
    until(lambda: not processes(island))


def test_a_later_host_notices_the_removal(island, jobs, start):
    group = placement_group([{"CPU": 1, "missing": 1}])
    run = start("detached", group)
    until(lambda: is_waited_for(group))
    (host,) = jobs.status().hosts
    os.kill(host.pid, signal.SIGKILL)
    until(lambda: any(event.kind == "resume" for event in run.history().events))
    remove_placement_group(group)
    fails(run, "detached")
    until(lambda: not processes(island))


def test_the_group_of_a_task_is_found_in_its_decorator(cluster):
    group = placement_group([{"missing": 1}])
    task = ray.remote(scheduling_strategy=PlacementGroupSchedulingStrategy(group))(work)
    assert placement_group_in(task_options(task.remote)) == group
    assert (
        placement_group_in(task_options(task.options(scheduling_strategy="SPREAD").remote)) is None
    )
    assert not task_options(work)
    remove_placement_group(group)
