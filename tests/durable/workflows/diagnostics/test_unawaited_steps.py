"""A step that is never awaited causes a warning with its name and the user's line."""

import asyncio
import linecache
import re

import pytest

from paxos_ray import context, step, workflow
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")]


def mark_paid():
    return True


class Order:
    @workflow
    async def dropped(self):
        bool(step(mark_paid))  # forgotten
        bool(step.options(key="{ship}")(mark_paid))  # forgotten
        await context().receive("go")

    @workflow
    async def kept(self):
        is_paid = step(mark_paid)  # forgotten
        await step(int)
        return bool(is_paid)

    @workflow
    async def correct(self):
        later = step(mark_paid)
        step(mark_paid).close()
        asyncio.create_task(step(mark_paid)).cancel()
        await asyncio.gather(step(int), step(str))
        return await later

    @workflow
    async def interrupted(self):
        later = step(mark_paid)
        await step(int, "no number")
        await later


@pytest.fixture
def order(paxos_island):
    return paxos_island.actors("orders", Order)["ann"]


def reported_steps(caplog):
    found = re.findall(r"never awaited the step (\S+) at (\S+):(\d+)", caplog.text)
    assert all("# forgotten" in linecache.getline(file, int(line)) for _, file, line in found)
    return {name for name, _, _ in found}


def test_dropped_steps_are_reported_while_the_run_is_open(order, caplog):
    run = order.dropped.start()
    until(lambda: run.status().state == "waiting")
    assert reported_steps(caplog) == {"mark_paid", "{ship}"}


def test_a_step_in_a_variable_is_reported_when_the_method_returns(order, caplog):
    assert order.kept(timeout_s=SOON_S)
    assert reported_steps(caplog) == {"mark_paid"}


def test_late_closed_cancelled_and_interrupted_steps_are_not_reported(order, caplog):
    assert order.correct(timeout_s=SOON_S)
    with pytest.raises(ValueError, match="no number"):
        order.interrupted(timeout_s=SOON_S)
    assert not reported_steps(caplog)
