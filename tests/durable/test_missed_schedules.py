"""Schedules after downtime, behind a busy actor, and after the clock is set back."""

import asyncio
import pickle
from datetime import UTC, datetime, timedelta
from itertools import takewhile

import pytest

import paxos_ray
from paxos_ray import ActorContext, context, query, workflow
from paxos_ray.cli.commands.actor_output import inspection_lines
from paxos_ray.durable.data.cron import Cron, latest_times
from paxos_ray.machines.actors.turns import mail
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_clock
from tests.released.groups import save
from tests.support.soon import until

pytestmark = pytest.mark.slow

START = datetime(2027, 3, 26, 0, 30, tzinfo=UTC)
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
HOURLY = "0 * * * *"


class Job:
    def __init__(self):
        self.times = []

    def schedule(self, expression, method="record", *args, replaces=None, **options):
        name = context().cron(expression, method, *args, **options)
        if replaces:
            context().cancel(replaces)
        return name

    def repeat(self, period):
        context().at(context().now + period, self.record, every_ms=period)

    def record(self, *_):
        self.times.append(context().scheduled_time or context().now)

    def flaky(self):
        if context().now < context().scheduled_time + 2 * MINUTE:
            raise RuntimeError("not yet")
        self.record()

    @workflow
    async def report(self):
        await asyncio.sleep(60)
        self.record()

    @workflow
    async def occupy(self, duration):
        await asyncio.sleep(duration.total_seconds())

    @query
    def read(self):
        return self.times


@pytest.fixture
def jobs(island):
    island._server._began_ms = int(START.timestamp() * 1000)
    return island.actors("jobs", Job, hosts=1, attempts=30)


def move_clock(island, by):
    """Move the wall clock without log time, as downtime or a correction does."""
    island._server._began_ms += by // timedelta(milliseconds=1)
    island._server.append(encode_clock(island._server._began_ms, bytes(16)))
    island.advance(0)


def hours(times):
    return [time.hour for time in times]


def timer_of(jobs, key="a"):
    (timer,) = jobs.inspect(key).timers
    return timer


@pytest.mark.parametrize("cause", ["downtime", "busy actor"])
@pytest.mark.parametrize("method", ["record", "report"])
@pytest.mark.parametrize(
    ("catch_up", "expected"), [(None, [1]), (0, []), (1, [5]), (3, [3, 4, 5]), (5, [1, 2, 3, 4, 5])]
)
def test_each_missed_time_runs_or_is_reported(island, jobs, cause, method, catch_up, expected):
    jobs["a"].schedule(HOURLY, method, catch_up=catch_up)
    if cause == "downtime":
        move_clock(island, 5 * HOUR)
    else:
        jobs["a"].occupy.start(5 * HOUR)
        island.advance(5 * HOUR)
    island.kill_hosts()
    jobs["a"].schedule.send(HOURLY, method, catch_up=catch_up)
    island.advance(HOUR)
    assert hours(jobs["a"].read()) == [*expected, 6]
    assert hours(timer_of(jobs).skipped) == [hour for hour in range(1, 6) if hour not in expected]


@pytest.mark.parametrize("cause", ["downtime", "busy actor"])
@pytest.mark.parametrize("method", ["record", "report"])
@pytest.mark.parametrize("catch_up", [None, 0, 7])
def test_a_replaced_schedule_reports_its_missed_times(
    island, jobs, caplog, cause, method, catch_up
):
    options = {"name": "nightly", "catch_up": catch_up}
    jobs["a"].schedule("0 2 * * *", method, **options)
    if cause == "downtime":
        jobs["a"].schedule.options(delay_ms=1).send("0 3 * * *", method, **options)
        jobs["a"].occupy.start(MINUTE)
        move_clock(island, 3 * DAY)
    else:
        jobs["a"].occupy.start(3 * DAY)
        jobs["a"].schedule.send("0 3 * * *", method, **options)
        island.advance(3 * DAY)
    island.advance(HOUR)
    skipped = timer_of(jobs).skipped
    assert sorted([*jobs["a"].read(), *skipped]) == [START + 1.5 * HOUR + n * DAY for n in range(3)]
    assert "2027-03-28 02:00 UTC because" in caplog.text
    assert timer_of(jobs).due == START + 2.5 * HOUR + 3 * DAY


def move_to_noon(job):
    context().cron("0 12 * * *", "record", name="job")


def test_a_migration_that_replaces_a_schedule_reports_its_missed_times(island, jobs):
    jobs["a"].schedule(HOURLY, name="job", catch_up=7)
    island.actors("jobs", Job, hosts=1, attempts=30, migrate=move_to_noon)
    move_clock(island, 3 * HOUR)
    assert not jobs["a"].read()
    assert hours(timer_of(jobs).skipped) == [1, 2, 3]


def test_a_schedule_that_is_replaced_in_time_reports_nothing(island, jobs, caplog):
    jobs["a"].schedule(HOURLY, name="job")
    island.advance(HOUR)
    jobs["a"].schedule("0 9 * * *", name="job")
    island.advance(HOUR)
    assert not timer_of(jobs).skipped
    assert "skipped" not in caplog.text


def test_a_replacement_keeps_the_times_that_were_already_skipped(island, jobs):
    jobs["a"].schedule(HOURLY, name="job", catch_up=0)
    move_clock(island, 2 * HOUR)
    jobs["a"].schedule("0 9 * * *", name="job")
    assert hours(timer_of(jobs).skipped) == [1, 2]


def test_a_long_gap_is_logged_and_its_end_is_listed(island, jobs, caplog):
    jobs["a"].schedule("* * * * *", name="poll")
    move_clock(island, 3_650 * DAY)
    assert (
        "'poll' (* * * * *) of jobs['a'] skipped all times from 2027-03-26 00:32 to "
        "2037-03-23 00:30 UTC"
    ) in caplog.text
    move_clock(island, 2 * MINUTE)
    assert [time.minute for time in timer_of(jobs).skipped] == [*range(12, 31), 32]
    lines = "\n".join(inspection_lines("jobs", jobs.inspect("a")))
    assert "recently skipped (UTC): 2037-03-23 00:12, " in lines
    assert "timer histories" in pickle.loads(save(island, "jobs"))
    jobs.erase("a")
    assert "timer histories" not in pickle.loads(save(island, "jobs"))


def test_warnings_about_many_schedules_are_limited(island, jobs, caplog):
    for key in range(22):
        jobs[key].schedule(HOURLY, catch_up=0)
    move_clock(island, HOUR)
    assert caplog.text.count("skipped 2027-03-26 01:00 UTC") == 20
    assert all(timer_of(jobs, key).skipped for key in range(22))


def test_a_slightly_late_time_is_not_missed(island, jobs):
    jobs["a"].schedule(HOURLY, catch_up=0)
    move_clock(island, 2 * HOUR + 30.5 * MINUTE)
    assert hours(jobs["a"].read()) == [3]


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_a_failed_firing_is_retried_however_late(island, jobs):
    jobs["a"].schedule(HOURLY, "flaky", catch_up=0)
    island.advance(HOUR)
    assert hours(jobs["a"].read()) == [1]


@pytest.mark.parametrize("expression", ["*/20 2 * * *", "0,30 1-3 * * *", "* 9 1 * *", "5 4 * * 1"])
@pytest.mark.parametrize("count", [1, 7, 100])
def test_the_search_for_the_latest_times_agrees_with_a_full_listing(expression, count):
    cron = Cron(expression, "Europe/Berlin")
    after_ms = int(START.timestamp() * 1000)
    for days in (2.1, 100, 219.05):  # the first and the last end at a daylight saving change
        until_ms = after_ms + int(days * 86_400_000)
        times = tuple(takewhile(until_ms.__ge__, cron.times_ms(after_ms)))
        assert list(times) == sorted(set(times))
        assert latest_times(cron, after_ms, until_ms, count) == times[-count:]


def test_adding_catch_up_replaces_an_unnamed_schedule(jobs):
    assert jobs["a"].schedule(HOURLY) == jobs["a"].schedule(HOURLY, catch_up=2)
    assert (timer_of(jobs).zone, timer_of(jobs).catch_up) == ("UTC", 2)


def test_a_wrong_catch_up_is_rejected(jobs):
    for catch_up in (-1, 1_001, True, "all"):
        with pytest.raises(paxos_ray.InvalidArgument, match="catch_up"):
            jobs["a"].schedule(HOURLY, catch_up=catch_up)


def test_a_schedule_from_an_earlier_level_gets_a_history(island, jobs, monkeypatch):
    monkeypatch.setattr(Feature, "MISSED_SCHEDULES", LEVEL + 1)
    jobs["a"].schedule(HOURLY)
    jobs["b"].repeat(HOUR)
    move_clock(island, 3 * HOUR)
    assert "timer histories" not in pickle.loads(save(island, "jobs"))
    monkeypatch.setattr(Feature, "MISSED_SCHEDULES", LEVEL)
    move_clock(island, 3 * HOUR)
    assert (hours(jobs["a"].read()), hours(timer_of(jobs).skipped)) == ([1, 4], [5, 6])


def test_only_an_unnamed_duplicate_is_warned_about(jobs, caplog):
    old_name = jobs["a"].schedule("0 2 * * *")
    jobs["a"].schedule("0 3 * * *", "record", "other arguments")
    jobs["a"].schedule("0 4 * * *", "report")
    jobs["a"].schedule("0 5 * * *", replaces=old_name)
    jobs["a"].schedule("0 6 * * *", name="second")
    jobs["b"].schedule("0 2 * * *")
    jobs["b"].schedule("0 3 * * *")
    until(lambda: "jobs['b'] added the unnamed schedule '0 3 * * *'" in caplog.text)
    assert f"cancel({old_name!r})" in caplog.text
    assert "jobs['a']" not in caplog.text


@pytest.mark.parametrize("is_set_while_ahead", [False, True])
def test_schedules_resume_after_the_clock_is_corrected(
    island, jobs, monkeypatch, is_set_while_ahead
):
    monkeypatch.setattr(mail, "MAX_ENDED_PER_ENTRY", 1)
    policies = {"a": None, "b": 0, "c": 2}
    if is_set_while_ahead:
        move_clock(island, DAY)
    for key, catch_up in policies.items():
        jobs[key].schedule("* * * * *", catch_up=catch_up)
    if not is_set_while_ahead:
        move_clock(island, DAY)
        island.advance(MINUTE)
        move_clock(island, -MINUTE)
    move_clock(island, -DAY)
    island.advance(2 * MINUTE)
    for key in policies:
        assert jobs[key].read()[-2:] == [START + MINUTE, START + 2 * MINUTE]
        assert not timer_of(jobs, key).skipped


def test_a_schedule_resumes_if_its_firing_waited_during_the_correction(island, jobs):
    move_clock(island, DAY)
    jobs["a"].schedule("* * * * *")
    run = jobs["a"].occupy.start(HOUR)
    island.advance(MINUTE)
    move_clock(island, -DAY)
    run.cancel()
    island.advance(MINUTE)
    assert jobs["a"].read() == [START + DAY + MINUTE, START + 2 * MINUTE]


def test_a_schedule_set_by_a_host_that_is_ahead_follows_the_island(island, jobs, monkeypatch):
    monkeypatch.setattr(ActorContext, "now", property(lambda _: START + DAY))
    jobs["a"].schedule("* * * * *")
    island.advance(MINUTE)
    assert jobs["a"].read() == [START + MINUTE]


def test_a_fixed_period_resumes_too(island, jobs):
    jobs["a"].repeat(MINUTE)
    island.advance(MINUTE)
    move_clock(island, DAY)
    move_clock(island, -DAY)
    assert timer_of(jobs).due == START + 2 * MINUTE


def test_a_small_correction_repeats_nothing(island, jobs):
    jobs["a"].schedule("* * * * *")
    jobs["b"].repeat(MINUTE)
    island.advance(6 * MINUTE)
    move_clock(island, -5 * MINUTE)
    island.advance(6 * MINUTE)
    assert jobs["a"].read() == jobs["b"].read() == [START + n * MINUTE for n in range(1, 8)]


@pytest.mark.parametrize("catch_up", [None, 0])
def test_a_night_that_came_early_runs_exactly_once(island, jobs, catch_up):
    jobs["a"].schedule("30 2 * * *", catch_up=catch_up)
    move_clock(island, DAY)
    move_clock(island, -DAY)
    island.advance(2 * DAY)
    assert [time.day for time in jobs["a"].read()] == [26, 27]


@pytest.mark.parametrize("policy", [None, 7, "fixed period"])
@pytest.mark.parametrize("elapsed_hours", [0, 1])
def test_a_clock_that_was_briefly_behind_repeats_nothing(island, jobs, policy, elapsed_hours):
    if policy == "fixed period":
        jobs["a"].repeat(HOUR)
    else:
        jobs["a"].schedule(HOURLY, catch_up=policy)
    island.advance(5 * HOUR)
    for _ in range(2):
        move_clock(island, -DAY)
    move_clock(island, 2 * DAY + elapsed_hours * HOUR)
    island.advance((2 - elapsed_hours) * HOUR)
    assert hours(jobs["a"].read()) == [1, 2, 3, 4, 5, 6, 7]
    assert not timer_of(jobs).skipped


@pytest.mark.parametrize(
    ("old", "new", "expected"), [(7, 9, [1, 2, 3, 4, 5]), (None, 2, [4, 5]), (7, None, [1])]
)
def test_changing_catch_up_keeps_the_missed_times(island, jobs, old, new, expected):
    jobs["a"].schedule(HOURLY, catch_up=old)
    jobs["a"].occupy.start(5 * HOUR)
    jobs["a"].schedule.send(HOURLY, catch_up=new)
    island.advance(6 * HOUR)
    assert hours(jobs["a"].read()) == [*expected, 6]
    assert hours(timer_of(jobs).skipped) == [hour for hour in range(1, 6) if hour not in expected]
