"""The shortcuts that make hosts faster must not change what a program sees."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from paxos_ray import context, step, testing, workflow
from paxos_ray.durable.host.steps.step_queue import MANY_STEPS, StepQueue
from paxos_ray.durable.runtime import workers
from tests.support.soon import until

THREADS = 8
PATIENCE_S = 10


@pytest.fixture
def local():
    with testing.island() as local:
        yield local


def ask(key):
    until(context().island.counter("go").value)
    return context().island.actors("askers")[key].ping()


class Asker:
    def ping(self):
        return 1

    @workflow
    async def ask_all(self):
        return sum(await asyncio.gather(*(step(ask, n) for n in range(2 * THREADS))))


def test_steps_leave_a_thread_for_turns_when_the_system_has_no_more(local, monkeypatch):
    room = threading.Semaphore(THREADS)
    was_refused = threading.Event()

    class Scarce(threading.Thread):
        def start(self):
            if not room.acquire(blocking=False):
                was_refused.set()
                raise RuntimeError("can't start new thread")
            super().start()

    monkeypatch.setattr(workers, "threading", SimpleNamespace(Thread=Scarce, Lock=threading.Lock))
    run = local.actors("askers", Asker, hosts=1)["a"].ask_all.start()
    until(was_refused.is_set)
    local.counter("go").increment()

    assert run.result(timeout_s=PATIENCE_S) == 2 * THREADS


class Gate:
    @workflow
    async def wait(self):
        await context().receive("never")


def work(number):
    return number


def work_when_told():
    context().island.counter("begun").increment()
    until(context().island.counter("go").value)


class Parent:
    @workflow
    async def chain(self):
        waits = await self._begin_waits()
        total = sum([await step(work, n) for n in range(3)])
        for each in waits:
            each.cancel()
        return total

    @workflow
    async def race(self):
        waits = await self._begin_waits()
        result = asyncio.create_task(step(work_when_told))
        await context().receive("begin no step")
        signal = asyncio.create_task(context().receive("stop"))
        await asyncio.wait([result, signal], return_when=asyncio.FIRST_COMPLETED)
        winner = "result" if result.done() else "signal"
        for each in (*waits, result, signal):
            each.cancel()
        return winner

    async def _begin_waits(self):
        gates = context().island.actors("gates")
        waits = [asyncio.create_task(step(gates[n].wait)) for n in range(MANY_STEPS)]
        await context().receive("go")
        return waits


def start_without_ticks(local, monkeypatch, method):
    """A run with many long steps. It continues just after a tick, and no other tick comes."""
    gates = local.actors("gates", Gate)
    run = getattr(local.actors("parents", Parent, hosts=1)["a"], method).start()
    until(lambda: len(gates) == MANY_STEPS)
    monkeypatch.setattr(StepQueue, "tick", lambda steps, now: None)
    run.signal("go")
    return run


def test_steps_in_sequence_wait_for_no_tick_alongside_many_slow_ones(local, monkeypatch):
    run = start_without_ticks(local, monkeypatch, "chain")

    assert run.result(timeout_s=PATIENCE_S) == 3


def test_a_signal_does_not_overtake_a_result_that_came_while_the_run_was_idle(local, monkeypatch):
    has_result = threading.Event()
    real_report = StepQueue.report

    def report(steps, attempt, entry):
        real_report(steps, attempt, entry)
        if attempt.method == "work_when_told":
            has_result.set()

    monkeypatch.setattr(StepQueue, "report", report)
    run = start_without_ticks(local, monkeypatch, "race")
    until(local.counter("begun").value)
    run.signal("begin no step")
    until(lambda: "'stop'" in run.status().waits_for)
    local.counter("go").increment()
    until(has_result.is_set)
    run.signal("stop")

    assert run.result(timeout_s=PATIENCE_S) == "result"
