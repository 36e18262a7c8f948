"""Schedules of durable actors: no firing is lost or doubled, and nothing but its actor stops
one."""

import asyncio
import pickle
import sys
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pytest

import paxos_ray
from paxos_ray import ActorContext, context, query, step, workflow
from paxos_ray.cli.commands.actor_output import inspection_lines
from paxos_ray.durable.data import cron
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.actors.runs import timer_runs
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_clock
from paxos_ray.testing import UnheardError
from tests.durable import outside
from tests.released.groups import save
from tests.support.soon import until

START = datetime(2027, 3, 26, 0, 30, tzinfo=UTC)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
HOURLY = "0 * * * *"


def note(what=None):
    """Note the scheduled hour, and fail if the test says so."""
    world = sys.modules["tests.durable.outside"]
    world.notes.append(what or context().scheduled_time.hour)
    if "fail" in world.faults:
        raise RuntimeError("it fails")


class Job:
    def __init__(self):
        self.fired = []

    def begin(self, expression, method, *args, **options):
        return context().cron(expression, method, *args, **options)

    def end(self, name):
        context().cancel(name)

    def daily(self, time):
        context().at(time, self.record, every_ms=DAY)

    def record(self, *_):
        self.fired.append((context().scheduled_time, context().now))

    def attempt(self):
        note()

    def move(self):
        note()
        context().cron("0 1,5 * * *", self.attempt, name="job")

    @query
    def read(self):
        return self.fired

    @workflow
    async def work(self, hours=0):
        await step(note)
        await asyncio.sleep(3_600 * hours)
        self.record()

    @workflow
    async def twice(self, is_last=False):
        await step(note)
        if not is_last:
            context().continue_as_new(is_last=True)
        await step.options(detached=True)(note)

    @workflow
    async def plan(self):
        context().cron(HOURLY, self.record)
        await asyncio.sleep(60)

    @workflow
    async def pause(self, seconds):
        await asyncio.sleep(seconds)

    @workflow
    async def last(self):
        await asyncio.sleep(2 * 3_600)
        self.record()
        context().cancel("job")


@pytest.fixture
def jobs(island):
    island._server._began_ms = int(START.timestamp() * 1000)
    return island.actors("jobs", Job, hosts=1, attempts=2)


def move_clock(island, by):
    """Move the wall clock without log time, as downtime does."""
    island._server._began_ms += by // timedelta(milliseconds=1)
    island._server.append(encode_clock(island._server._began_ms, bytes(16)))
    island.advance(0)


def hours(jobs):
    """The scheduled hour and the real one of each firing that has changed the actor."""
    return [(scheduled.hour, now.hour) for scheduled, now in jobs["a"].read()]


def due_hour(jobs):
    (timer,) = jobs.inspect("a").timers
    return timer.due.hour


@pytest.mark.parametrize("method", ["record", "work"])
@pytest.mark.parametrize(
    ("days", "expected"),
    [
        (0.5, ["27 02:30", "28 03:00", "29 02:30", "30 02:30"]),
        (216.5, ["29 02:30", "30 02:30", "31 02:30", "01 02:30"]),
    ],
)
def test_it_fires_once_a_night_when_clocks_change(island, jobs, method, days, expected):
    island.advance(days * DAY)
    jobs["a"].begin("30 2 * * *", method, zone="Europe/Berlin")
    island.advance(4 * DAY)
    fired = jobs["a"].read()
    assert all(scheduled == now for scheduled, now in fired)
    berlin = ZoneInfo("Europe/Berlin")
    assert [f"{now.astimezone(berlin):%d %H:%M}" for _, now in fired] == expected


def test_inspect_shows_the_expression_and_the_next_time(island, jobs):
    jobs["a"].begin("30 2 * * *", "record", zone="Europe/Berlin", name="job")
    island.advance(HOUR)  # to the very time of the firing
    found = jobs.inspect("a")
    due = START + DAY + HOUR
    assert found.timers == (
        paxos_ray.ActorTimer("job", "record", due, None, "30 2 * * *", "Europe/Berlin"),
    )
    line = "  timer 'job': record at 2027-03-27 01:30:00 UTC, cron '30 2 * * *' in Europe/Berlin"
    assert line in inspection_lines("jobs", found)


def test_other_calls_have_no_scheduled_time(island, jobs):
    jobs["a"].record()
    jobs["a"].record.send()
    jobs["a"].daily(START)
    jobs["a"].last.options(run_id="job-at5-1-2").start()
    island.advance(2 * HOUR)
    assert [scheduled for scheduled, _ in jobs["a"].read()] == [None] * 4


def test_it_fires_once_after_downtime(island, jobs):
    jobs["a"].begin(HOURLY, "work")
    move_clock(island, 5 * HOUR)
    jobs["a"].begin(HOURLY, "work")  # as a program does that has started again
    island.advance(HOUR)
    assert hours(jobs) == [(1, 5), (6, 6)]


def test_a_host_whose_clock_is_behind_repeats_no_time(island, jobs, monkeypatch):
    monkeypatch.setattr(ActorContext, "now", property(lambda _: START))
    jobs["a"].begin(HOURLY, "move", name="job")
    island.advance(5 * HOUR)
    assert outside.notes == [1, 5]


@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize(("method", "commits"), [("record", 2), ("work", 3)])
def test_a_host_can_lose_its_memory_at_each_commit(
    island, jobs, monkeypatch, method, commits, is_applied
):
    # Whether an early activation shares a commit depends on the threads, and this test counts them.
    monkeypatch.setattr(Feature, "EARLY_ACTIVATIONS", LEVEL + 1)
    monkeypatch.setattr(StoreClient, "load_admission", lambda _: None)
    rows_of = StoreClient._rows_of
    on_committed = StoreClient._on_committed
    left = 0
    doomed = []

    def count_commit(store, taken):
        nonlocal left
        left -= 1
        slots, fields = rows_of(store, taken)
        if left != 0:
            return slots, fields
        doomed.append(taken)
        return (slots if is_applied else []), fields

    def lose_answer(store, taken, answer, error):
        is_doomed = any(taken is each for each in doomed)
        on_committed(store, taken, None if is_doomed else answer, error)

    jobs["a"].begin(HOURLY, method)
    monkeypatch.setattr(StoreClient, "_rows_of", count_commit)
    monkeypatch.setattr(StoreClient, "_on_committed", lose_answer)
    for number in range(1, commits + 1):
        left = number
        island.advance(HOUR)
    island.advance(HOUR)
    assert len(doomed) == commits
    assert hours(jobs) == [(hour, hour) for hour in range(1, commits + 2)]


def test_only_one_firing_waits_behind_a_run(island, jobs):
    jobs["a"].begin(HOURLY, "work", 3.25)
    island.advance(3 * HOUR)
    assert len(jobs.runs()) == 1
    assert len(jobs.inspect("a").messages) == 1
    assert due_hour(jobs) == 2
    island.advance(4.25 * HOUR)
    assert hours(jobs) == [(1, 4), (2, 7)]
    assert outside.notes == [1, 2, 5]


def test_nothing_piles_up_behind_a_run_that_waits_for_a_limit(island, jobs):
    island.actors("jobs", Job, hosts=1, attempts=2, max_runs=1)
    jobs["b"].pause.start(4 * 3_600)
    jobs["a"].begin(HOURLY, "work")
    island.advance(3.75 * HOUR)
    assert len(jobs.runs("queued")) == 1
    island.advance(HOUR)
    assert hours(jobs) == [(1, 4), (2, 4), (5, 5)]


def test_setting_it_again_changes_nothing(island, jobs):
    assert jobs["a"].begin(HOURLY, "record") == jobs["a"].begin(HOURLY, "record")
    assert jobs["a"].begin(HOURLY, "record", 1) != jobs["a"].begin(HOURLY, "record", 2)
    assert len(jobs.inspect("a").timers) == 3


@pytest.mark.parametrize(("expression", "expected"), [(HOURLY, [1]), ("5 * * * *", [])])
def test_only_another_schedule_drops_a_waiting_firing(island, jobs, expression, expected):
    jobs["a"].begin(HOURLY, "attempt", name="job")
    jobs["a"].pause.start(3_600)
    jobs["a"].begin.send(expression, "attempt", name="job")
    island.advance(HOUR)
    assert outside.notes == expected


def test_a_dead_message_keeps_its_time_and_does_not_stop_the_schedule(island, jobs):
    jobs["a"].begin(HOURLY, "attempt")
    outside.faults.add("fail")
    with pytest.warns(UnheardError):
        island.advance(HOUR)
    outside.faults.clear()
    island.advance(HOUR)
    assert jobs.revive() == 1
    island.advance(HOUR)
    assert outside.notes == [1, 1, 2, 1, 3]


@pytest.mark.parametrize("remove", ["drop", "drop unloaded", "cancel run", "end run"])
def test_it_continues_without_a_firing(island, jobs, remove):
    jobs["a"].begin(HOURLY, "work", 100)
    island.advance(2 * HOUR)
    (run,) = jobs.runs()
    if remove == "drop unloaded":
        island.kill_hosts()
    if remove.startswith("drop"):
        (message,) = jobs.inspect("a").messages
        assert jobs.drop_waiting("a", message.id)
    jobs.run("a", run.id).cancel(force=remove == "end run")
    island.advance(0)
    assert due_hour(jobs) == 3
    island.advance(HOUR)
    assert outside.notes == ([1, 3] if remove.startswith("drop") else [1, 2])


def test_failed_runs_are_limited_and_keep_their_times(island, jobs, monkeypatch):
    monkeypatch.setattr(timer_runs, "MAX_FAILED_OF_TIMER", 2)
    outside.faults.add("fail")
    jobs["a"].begin(HOURLY, "work")
    island.advance(4 * HOUR)
    _, third = jobs.runs("failed")
    outside.faults.clear()
    jobs.run("a", third.id).retry()
    island.advance(HOUR)
    assert hours(jobs) == [(3, 4), (5, 5)]


def test_replays_continuations_and_steps_have_the_time(island, jobs):
    jobs["a"].begin(HOURLY, "twice")
    with island.kill_at("note"):
        island.advance(HOUR)
    assert len(outside.notes) > 3 and set(outside.notes) == {1}
    assert [run.state for run in jobs.runs()] == ["completed"]


def test_a_run_can_start_a_schedule(island, jobs):
    jobs["a"].plan.start()
    island.advance(2 * HOUR)
    assert hours(jobs) == [(1, 1), (2, 2)]


def test_a_run_can_stop_its_schedule(island, jobs):
    jobs["a"].begin(HOURLY, "last", name="job")
    island.advance(DAY)
    assert hours(jobs) == [(1, 3)]
    assert jobs.status().timers == 0


@pytest.mark.parametrize("force", [False, True])
def test_deleting_the_actor_leaves_nothing(island, jobs, force):
    jobs["a"].begin(HOURLY, "work", 100 if force else 0)
    island.advance(2 * HOUR)
    jobs.delete("a", force=force)
    island.advance(DAY)
    status = jobs.status()
    assert (status.actors, status.timers, status.waiting) == (0, 0, 0)
    assert "cron timers" not in pickle.loads(save(island, "jobs"))


def test_a_migration_that_sets_it_again_keeps_the_firing(island, jobs):
    def plan_again(job):
        job.begin(HOURLY, "record", name="job")

    jobs["a"].begin(HOURLY, "record", name="job")
    island.actors("jobs", Job, hosts=1, attempts=2, migrate=plan_again)
    island.advance(2 * HOUR)
    assert hours(jobs) == [(1, 1), (2, 2)]


def test_a_node_without_time_zones_only_delays_it(island, jobs, monkeypatch):
    class MissingZone:
        def __init__(self, name):
            raise ZoneInfoNotFoundError(name)

    jobs["a"].begin(HOURLY, "record", zone="Europe/Berlin")
    with monkeypatch.context() as patch:
        patch.setattr(cron, "ZoneInfo", MissingZone)
        with pytest.raises(paxos_ray.InvalidArgument, match="tzdata"):
            jobs["b"].begin(HOURLY, "record", zone="Europe/Berlin")
        jobs["b"].begin(HOURLY, "record")
        island.advance(HOUR)
        (alarm,) = until(lambda: jobs.status().alarms)
        assert "tzdata" in alarm
        assert due_hour(jobs) == 1
        move_clock(island, 2 * HOUR)
    island.advance(HOUR)
    assert hours(jobs) == [(1, 1), (2, 3), (4, 4)]


def test_a_rejected_schedule_changes_nothing(island, jobs):
    for arguments, error in (
        (("0 0 30 2 *", "record"), paxos_ray.InvalidArgument),
        ((HOURLY, "missing"), paxos_ray.UnknownMethod),
        ((HOURLY, "attempt", 1), paxos_ray.InvalidArguments),
    ):
        with pytest.raises(error):
            jobs["a"].begin(*arguments)
    assert (jobs.status().actors, jobs.status().timers) == (0, 0)


def test_a_replicated_class_is_told_where_to_set_it(island):
    @paxos_ray.replicated
    class Planner:
        def begin(self):
            context().cron(HOURLY, self.begin)

    with pytest.raises(AttributeError, match="in a durable actor"):
        island.deploy("planner", Planner).begin()


def test_whole_days_warn_where_clocks_change(island, jobs, caplog):
    jobs["a"].daily(START + DAY)
    assert "cron" not in caplog.text
    jobs["a"].daily((START + DAY).astimezone(ZoneInfo("Europe/Berlin")))
    assert "Use context().cron" in caplog.text
