"""An embedded island follows the real clock. `pytest --embedded` stops that clock."""

import asyncio
import time

import pytest

import paxos_ray
from paxos_ray import context, step
from tests.support.soon import SOON_S, until


def fail_once():
    if context().attempt == 1:
        raise ConnectionError
    return context().attempt


def wait_for_cancellation():
    while not context().is_cancelled:
        time.sleep(0.01)


class Alarm:
    def __init__(self):
        self.time = None

    def schedule(self):
        context().cron("* * * * *", self.ring)

    def ring(self):
        self.time = context().scheduled_time

    def rung_at(self):
        return self.time

    @paxos_ray.workflow
    async def sleep(self):
        await asyncio.sleep(0.2)
        return context().now

    @paxos_ray.workflow
    async def retry(self):
        return await step.options(attempts=2, pause_s=0.05)(fail_once)

    @paxos_ray.workflow
    async def hang(self):
        try:
            await step.options(attempts=1, timeout_s=0.05)(wait_for_cancellation)
        except TimeoutError:
            return "timed out"


@pytest.fixture
def alarm(embed):
    return embed().actors("alarms", Alarm)["ann"]


def test_a_sleep_lasts_its_time_and_the_wall_clock_is_real(alarm):
    before = time.time()
    now = alarm.sleep.start().result(SOON_S).timestamp()
    assert before + 0.1 < now < time.time() + 0.1


def test_a_step_is_tried_again_after_its_pause(alarm):
    assert alarm.retry.start().result(SOON_S) == 2


def test_a_step_times_out(alarm):
    assert alarm.hang.start().result(SOON_S) == "timed out"


def test_a_schedule_fires_at_the_full_minute(alarm, monkeypatch):
    time_ns = time.time_ns
    ahead_ns = (59 * 10**9 - time_ns()) % (60 * 10**9)  # the wait is then a second
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + ahead_ns)
    alarm.schedule()
    until(alarm.rung_at)
    assert alarm.rung_at().second == 0


def test_a_key_expires(embed):
    prices = embed().map("prices")
    prices.put("tea", 1, ttl_ms=50)
    until(lambda: prices.get("tea") is None)
