"""The variables of a function are freed when it returns, without the garbage collector. That counts
objects, not bytes, so a few frames in a cycle can hold gigabytes."""

import asyncio
import gc
import weakref
from contextlib import suppress
from math import inf

import pytest

from paxos_ray import IslandShutDown, OperationFailed, query, replicated, step, testing, workflow
from paxos_ray.client.event_loop import in_thread
from paxos_ray.durable.host.runs import run_starts
from tests.durable import outside
from tests.support.garbage import without_gc
from tests.support.soon import SOON_S, until


def ballast():
    """A value that stands for a large one."""
    from tests.durable import outside

    made = asyncio.Event()
    outside.notes.append(weakref.ref(made))
    return made


def fail(*_):
    _large = ballast()
    raise ValueError("bad")


class Unpicklable:
    __reduce__ = fail


class Work:
    def hold(self):
        from tests.durable import outside

        _large = ballast()
        outside.hold("holding")

    def fail(self):
        fail()

    def return_unpicklable(self):
        return Unpicklable()


class Job:
    @workflow
    async def run(self):
        from tests.durable import outside

        outside.notes.append(weakref.ref(self))
        outside.notes.append(weakref.ref(asyncio.get_running_loop()))
        await asyncio.gather(step(abs, -1), step(asyncio.sleep, 0))


@replicated
class Refusing:
    @query
    def value(self):
        raise ValueError("bad")


@pytest.fixture(autouse=True)
def _no_collections():
    with without_gc():
        yield
    outside.reset()


def await_freed():
    assert outside.notes
    until(lambda: not any(reference() for reference in outside.notes))


def test_a_method_that_was_listed_as_running(island):
    group = island.actors("work", Work, hosts=1)
    response = group["a"].hold.remote()
    outside.wait("holding")
    (activity,) = group.activity().values()
    assert activity.turns[0].line.startswith("outside.py")
    outside.release("holding")
    response.result(SOON_S)
    await_freed()


@pytest.mark.parametrize("method", ["fail", "return_unpicklable"])
def test_a_method_that_has_failed(island, method):
    with pytest.raises((ValueError, OperationFailed)):
        getattr(island.actors("work", Work, hosts=1)["a"], method)()
    await_freed()


def test_work_that_has_failed_in_a_thread():
    async def catch():
        with suppress(ValueError):
            await in_thread(fail, ballast())

    asyncio.run(catch())
    await_freed()


def test_an_error_that_is_raised_again_keeps_only_its_last_caller():
    def catch(read):
        _large = ballast()
        with pytest.raises((ValueError, IslandShutDown)):
            read()

    def count_kept(read):
        outside.notes.clear()
        for _ in range(5):
            catch(read)
        gc.collect()
        return sum(reference() is not None for reference in outside.notes)

    with testing.island() as island:
        answer = island.deploy("refusing", Refusing).value.local_copy()
        assert count_kept(lambda: answer.value) <= 1
        prices = island.map("prices")
        copy = prices.local_copy()
    until(lambda: copy._follower.ended)
    for read in (lambda: prices.get("rope"), lambda: copy.get("rope"), lambda: answer.value):
        assert count_kept(read) <= 1


@pytest.mark.parametrize("wait_s", [0, inf], ids=["start alone", "start with its activation"])
def test_a_run_that_has_completed_is_freed_with_its_actor(monkeypatch, wait_s):
    monkeypatch.setattr(run_starts, "MAX_WAIT_S", wait_s)
    with testing.island(replay=False) as island:
        island.actors("jobs", Job)["a"].run()
        await_freed()
