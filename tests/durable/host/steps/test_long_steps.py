"""A step that takes unusually long raises an alarm."""

import asyncio
import sys

import pytest

import paxos_ray
from paxos_ray import context, step
from paxos_ray.durable import activity
from paxos_ray.durable.host.steps import step_threads
from paxos_ray.durable.host.steps.step_threads import StepTimes
from tests.durable import outside
from tests.support.soon import SOON_S, until


def charge(hangs):
    if hangs:
        sys.modules["tests.durable.outside"].hold("charge")


def await_child():
    return context().actors["child"].await_signal.start().result()


class Shop:
    @paxos_ray.workflow
    async def hang_after(self, successes):
        for _ in range(successes):
            await step(charge, False)
        await step(charge, True)

    @paxos_ray.workflow
    async def take_long(self):
        await asyncio.gather(
            step.options(timeout_s=600)(charge, True),
            step(await_child),
            step(context().actors["other"].await_signal),
        )

    @paxos_ray.workflow
    async def await_signal(self):
        await context().receive("go")


@pytest.fixture
def shop(island, monkeypatch):
    monkeypatch.setattr(activity, "STALL_S", 0)
    return island.actors("shop", Shop, hosts=1)


def alarm_of(shop):
    alarms = activity.stall_alarms("shop", shop.activity().values())
    return "".join(alarm.text for alarm in alarms if "unusually long" in alarm.text)


def test_the_alarm_names_a_step_until_it_finishes(shop, monkeypatch):
    monkeypatch.setattr(step_threads, "MIN_RESULTS", 2)
    monkeypatch.setattr(step_threads, "FACTOR", 1)
    run = shop["ann"].hang_after.options(run_id="r").start(2)
    outside.wait("charge")
    assert "step charge of run 'r' of 'ann' is taking" in until(lambda: alarm_of(shop))
    with monkeypatch.context() as patch:
        patch.setattr(activity, "STALL_S", 600)
        assert not alarm_of(shop)
    outside.release("charge")
    run.result(SOON_S)
    assert not alarm_of(shop)


def test_limited_waiting_and_cancelled_steps_raise_no_alarm(island, shop, monkeypatch):
    monkeypatch.setattr(step_threads, "UNKNOWN_S", 0)
    shop["ann"].take_long.start()
    island.advance(0, hanging=charge)
    run = shop["bob"].hang_after.options(run_id="r").start(0)
    assert "'r' of 'bob' is taking unusually long: " in until(lambda: alarm_of(shop))
    run.cancel()
    until(lambda: not alarm_of(shop))
    (service,) = island._hosts._services.values()
    assert service.host.turns.runs.steps.stopped.deadlines


def test_what_is_unusual_depends_on_earlier_results():
    times = StepTimes()
    for _ in range(9):
        times.add("charge", 1)
    assert not times.is_unusual("charge", 3_599)
    assert times.is_unusual("charge", 3_600)
    times.add("charge", 5)
    assert not times.is_unusual("charge", 50)
    assert times.is_unusual("charge", 51)
    times.add("train", 1_000)
    assert not times.is_unusual("train", 10_000)


def test_a_host_forgets_the_times_of_the_steps_that_it_has_not_seen_for_longest():
    """A step's key is its name, so a program can have any number of names."""
    times = step_threads.StepTimes()
    for number in range(step_threads.MAX_NAMES + 1):
        times.add("usual", 1.0)
        times.add(f"file {number}", 1.0)
    assert len(times._results) == step_threads.MAX_NAMES
    assert times.is_unusual("usual", 11.0)
