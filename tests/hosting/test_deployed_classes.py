"""Ray's tasks and actors get the classes of their own version of the code, from any host."""

import dataclasses
import enum

import pytest
import ray

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.chaos import kill
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]


def test_classes_keep_their_identity_through_a_kill_and_a_release(name):
    release = 1

    class Colour(enum.Enum):
        RED = 1

    @dataclasses.dataclass
    class Item:
        def release(self):
            return release

    @ray.remote(num_cpus=0)
    def check(item, colour):
        return release, item.release(), type(item) is Item and colour is Colour.RED

    @ray.remote(num_cpus=0)
    class Checker:
        def check(self, item, colour):
            return release, item.release(), type(item) is Item and colour is Colour.RED

    def start(name):
        return Checker.options(name=name, lifetime="detached", get_if_exists=True).remote()

    class Job:
        @workflow(pinned=True)
        async def work(self):
            checker = await step(start, context().run_id)
            found = [await step(check.remote, Item(), Colour.RED)]
            await context().receive("go")
            found.append(await step(check.remote, Item(), Colour.RED))
            found.append(await step(checker.check.remote, Item(), Colour.RED))
            await step(ray.kill, checker)
            return found

    def begin(key):
        run = jobs[key].work.start()
        until(lambda: run.status().state == "waiting")
        return run

    def finish(run):
        run.signal("go")
        return run.result(SOON_S)

    island = paxos_ray.launch(name, 1, parliament_floor=1)
    jobs = island.actors("jobs", Job, hosts=1)
    first, second = begin(1), begin(2)
    kill(jobs.status().hosts[0].pid)
    assert finish(first) == [(1, 1, True)] * 3

    # The program uses these functions itself, and deploys them again with another constant.
    ray.get([check.remote(Item(), None), Checker.remote().check.remote(Item(), None)])
    release = 2
    island.actors("jobs", Job)
    third = begin(3)
    assert [finish(second), finish(third)] == [[(1, 1, True)] * 3, [(2, 2, True)] * 3]
