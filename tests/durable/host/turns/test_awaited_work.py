"""Work that a step or a method waits for gets a thread, and passes a handover."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, islice

import pytest

import paxos_ray
from paxos_ray import context, step
from paxos_ray.durable.host import handover
from paxos_ray.durable.host.steps import step_threads
from paxos_ray.durable.host.turns import scheduler
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from tests.durable import outside
from tests.support.soon import SOON_S, until


def world():
    return sys.modules["tests.durable.outside"]


def start_child(group, key, *args):
    return context().island.actors(group)[key].descend.start(*args)


def by_result(*child):
    return start_child(*child).result()


def by_call(group, key, *args):
    return context().island.actors(group)[key].descend(*args)


def by_following(*child):
    return next(start_child(*child).follow()).value


async def without_thread(*child):
    return await start_child(*child)


def after_release(*child):
    world().hold("parent")
    return by_result(*child)


class Family:
    @paxos_ray.workflow
    async def descend(self, *generations):
        """Each generation is a way to wait, and the group and the key of the child."""
        if generations:
            (wait, *child), *rest = generations
            depth = 1 + await step(wait, *child, *rest)
        else:
            depth = await step(int)
        context().emit(depth)
        return depth

    @paxos_ray.workflow
    async def await_with_limit(self, runs):
        return await asyncio.gather(*(step(run.result, 60) for run in runs))

    @paxos_ray.workflow
    async def await_signal(self):
        return await context().receive("go")

    def call_child(self, key):
        world().notes.append(key)
        world().wait("go")
        return context().actors[key].descend()

    def await_run(self, run):
        world().hold("parent")
        return run.result()

    def work(self, hold=None):
        return world().hold(hold) if hold else "quick"

    def recurse(self, depth):
        return depth and 1 + context().actors[context().key + 1].recurse(depth - 1)


def limit_steps(monkeypatch, threads, most):
    monkeypatch.setattr(step_threads, "MAX_STEP_THREADS", threads)
    monkeypatch.setattr(step_threads, "RESERVE", 0)
    monkeypatch.setattr(step_threads, "MAX_WITH_AWAITED", most)


def steps_of(actors):
    return sum(host.steps for host in actors.activity().values())


@pytest.mark.parametrize(
    "waits", [[by_result, by_result], [by_call], [by_following], [by_result, without_thread]]
)
def test_more_steps_than_threads_wait_for_children(island, monkeypatch, waits):
    limit_steps(monkeypatch, threads=2, most=4)
    family = island.actors("family", Family, hosts=1)
    runs = [
        family[key].descend.start(
            *((wait, "family", f"{key}.{depth}") for depth, wait in enumerate(waits))
        )
        for key in range(3)
    ]
    assert [run.result(SOON_S) for run in runs] == [len(waits)] * 3


def test_full_hosts_wait_for_each_other_even_after_a_kill(island, monkeypatch):
    limit_steps(monkeypatch, threads=1, most=2)
    runs = [
        island.actors(own, Family, hosts=1)["parent"].descend.start((after_release, other, "child"))
        for own, other in ("ab", "ba")
    ]
    island.advance(0, hanging=after_release)
    island.kill_hosts()
    island.advance(0, hanging=after_release)
    outside.release("parent")
    assert [run.result(SOON_S) for run in runs] == [1, 1]


def test_time_passes_only_after_the_steps_that_others_wait_for(island, monkeypatch):
    limit_steps(monkeypatch, threads=1, most=2)
    run = island.actors("family", Family, hosts=1)[0].descend.start((by_result, "family", 1))
    island.advance(0)
    assert run.status().state == "completed"


def test_a_chain_of_steps_that_needs_too_many_threads_fails(island, monkeypatch):
    limit_steps(monkeypatch, threads=1, most=2)
    family = island.actors("family", Family, hosts=1)
    run = family[0].descend.start((by_result, "family", 1), (by_result, "family", 2))
    with pytest.raises(paxos_ray.TurnCancelled, match="int was not run: 2 steps"):
        run.result(SOON_S)
    assert family[3].descend(timeout_s=SOON_S) == 0


def test_a_wait_with_a_timeout_counts_as_a_thread(island, monkeypatch):
    limit_steps(monkeypatch, threads=2, most=4)
    family = island.actors("family", Family, hosts=1)
    children = [family[key].await_signal.start() for key in range(5)]
    run = family["parent"].await_with_limit.start(children)
    island.advance(0)
    assert steps_of(family) == 2
    for child in children:
        child.signal("go", child.key)
    assert run.result(SOON_S) == [0, 1, 2, 3, 4]


def test_more_methods_than_threads_call_workflows(island, monkeypatch):
    monkeypatch.setattr(scheduler, "MAX_RUNNING", 2)
    monkeypatch.setattr(scheduler, "MAX_NESTED", 3)
    family = island.actors("family", Family, hosts=1)
    calls = [family[key].call_child.remote(f"{key}.0") for key in range(2)]
    until(lambda: len(outside.notes) == 2)
    outside.event("go").set()
    assert [call.result(SOON_S) for call in calls] == [0, 0]


def test_a_chain_of_calls_that_needs_too_many_threads_fails(island, monkeypatch):
    monkeypatch.setattr(scheduler, "MAX_RUNNING", 2)
    monkeypatch.setattr(scheduler, "MAX_NESTED", 4)
    monkeypatch.setattr(scheduler, "REFUSE_AFTER_S", 0.1)
    family = island.actors("family", Family, hosts=1)
    with pytest.raises(paxos_ray.TurnCancelled, match="recurse was not run: 4 methods"):
        family[0].recurse(4, timeout_s=SOON_S)
    assert family[0].recurse(3, timeout_s=SOON_S) == 3


def neighbours(number):
    """This many keys in one slot."""
    slot = slot_of(encode_key(0))
    return list(islice((key for key in count() if slot_of(encode_key(key)) == slot), number))


@contextmanager
def deployment(island, family):
    """Release the parent when only its slot is left in the old host, and wait for the new one."""
    outside.wait("parent")
    with ThreadPoolExecutor() as pool:
        deploying = pool.submit(island.actors, "family", Family, attempts=3, timeout_s=SOON_S)
        until(lambda: sorted(host.slots for host in family.status().hosts) == [1, 127])
        yield
        outside.release("parent")
        deploying.result()


def test_a_deployment_serves_the_runs_that_a_step_waits_for(island):
    family = island.actors("family", Family, hosts=1)
    parent, child, grandchild = neighbours(3)
    run = family[parent].descend.start(
        (after_release, "family", child), (without_thread, "family", grandchild)
    )
    with deployment(island, family):
        pass
    assert run.result(SOON_S) == 2
    assert [each.state for each in run.steps()[0].attempts] == ["completed"]


def test_a_deployment_serves_the_run_that_a_method_waits_for(island):
    family = island.actors("family", Family, hosts=1)
    parent, child = neighbours(2)
    run = family.run(child, "late")
    call = family[parent].await_run.remote(run)
    with deployment(island, family):
        family[child].descend.options(run_id="late").start()
    assert call.result(SOON_S) == 0


def test_a_deployment_serves_a_quick_call_of_a_method_that_was_slow(island, monkeypatch):
    monkeypatch.setattr(handover, "PATIENCE_S", 600)
    monkeypatch.setattr(handover, "QUICK_S", 0)
    family = island.actors("family", Family, hosts=1)
    parent, other = neighbours(2)
    family[parent].work.remote("parent")
    family[other].work.remote("other")
    outside.wait("other")
    with deployment(island, family):
        outside.release("other")
        assert family[other].work(timeout_s=SOON_S) == "quick"
