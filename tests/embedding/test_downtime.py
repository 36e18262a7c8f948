"""Schedules, joined starts and quotas on an embedded island, across restarts and clock changes."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from paxos_ray import Limit, TimedOut, context, query, workflow
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

NOON = datetime(2027, 3, 1, 12, tzinfo=UTC)
DAY = timedelta(days=1)


class Reports:
    def __init__(self):
        self.days = []

    def schedule(self, expression, catch_up=None):
        context().cron(expression, self.write, catch_up=catch_up)

    @workflow
    async def write(self):
        self.days.append(context().scheduled_time.day)

    @workflow
    async def sync(self):
        await context().receive("done")

    @query
    def written(self):
        return self.days


@pytest.fixture
def set_clock(monkeypatch):
    time_ns = time.time_ns

    def set_clock(now):
        offset_ns = int(now.timestamp()) * 10**9 - time_ns()
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + offset_ns)

    return set_clock


def test_a_daily_quota_survives_a_restart_and_refills_during_downtime(embed, set_clock):
    for now, left in ((NOON, 10), (NOON + DAY / 2, 3), (NOON + 2 * DAY, 10)):
        set_clock(now)
        island = embed()
        tokens = island.rate_limiter("llm", 10, period_s=DAY)
        assert tokens.available() == left
        tokens.acquire(min(left, 7), timeout_s=0)
        island.shutdown()


def test_three_nights_of_downtime(embed, set_clock):
    expected = {None: [2], 0: [], 1: [4], 7: [2, 3, 4]}
    set_clock(NOON)
    island = embed()
    reports = island.actors("reports", Reports)
    for catch_up in expected:
        reports[str(catch_up)].schedule("30 2 * * *", catch_up)
    island.shutdown()

    set_clock(NOON + 3 * DAY)
    reports = embed().actors("reports", Reports)
    for catch_up, days in expected.items():
        key = str(catch_up)
        until(lambda key=key: reports.inspect(key).timers[0].due.day == 5)
        until(lambda key=key, days=days: reports[key].written() == days)
        skipped = [time.day for time in reports.inspect(key).timers[0].skipped]
        assert sorted(days + skipped) == [2, 3, 4]


@pytest.mark.parametrize("restarts", [False, True])
def test_an_idle_island_notices_a_corrected_clock(embed, set_clock, restarts):
    set_clock(NOON + DAY)
    island = embed()
    reports = island.actors("reports", Reports)
    reports["sales"].schedule("* * * * *")
    if restarts:
        island.shutdown()
    set_clock(NOON)
    if restarts:
        reports = embed().actors("reports", Reports)
    until(lambda: reports.inspect("sales").timers[0].due < NOON + DAY)


def test_a_join_is_remembered_after_a_restart(embed):
    def join(island, run_id):
        sync = island.actors("reports", Reports)["sales"].sync
        return sync.options(if_open="join", run_id=run_id).start()

    island = embed()
    run = join(island, "first")
    assert join(island, "second") == run
    run.signal("done")
    run.result(SOON_S)
    island.shutdown()
    assert join(embed(), "second").id == "first"


def test_a_short_downtime_counts_in_full(embed, set_clock):
    for seconds in (0, 20, 40):
        set_clock(NOON + timedelta(seconds=seconds))
        island = embed()
        island.rate_limiter("llm", 3, period_s=10).acquire(3, timeout_s=0)
        island.shutdown()


def test_a_short_downtime_counts_in_full_for_a_limit(embed, set_clock):
    for seconds in (0, 59):
        set_clock(NOON + timedelta(seconds=seconds))
        island = embed()
        reports = island.actors("reports", Reports, max_runs=Limit(rate=1, period_s=45))
        assert reports.status().limits["max_runs"].in_period == 0
        run = reports["sales"].sync.start()
        until(lambda reports=reports: reports.status().limits["max_runs"].in_period == 1)
        run.cancel()  # a run that is cancelled before its admission does not count
        island.shutdown()


def test_a_short_jump_of_a_running_clock_does_not_count(embed, set_clock):
    set_clock(NOON)
    tokens = embed().rate_limiter("llm", 3, period_s=45)
    tokens.acquire(3)
    set_clock(NOON + timedelta(seconds=59))
    with pytest.raises(TimedOut):
        tokens.acquire(timeout_s=0)
