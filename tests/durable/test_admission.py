"""Priorities, tenants, rates and stops in the queue of `max_runs` and of named limits."""

import math
import pickle
from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import Limit, context, step, workflow
from paxos_ray.durable import status
from paxos_ray.durable.host.steps.permits import CALLED_S, START_S, Permits
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.runs import blocked
from paxos_ray.machines.operations import encode_clock
from tests.durable import gated_jobs
from tests.durable.gated_jobs import gated, note, starts, use
from tests.support.soon import SOON_S, until


class Job(gated_jobs.Job):
    @workflow
    async def delegate(self, group, key, signal=None):
        if signal:
            await context().receive(signal)
        return await step(context().island.actors(group)[key].wait)

    @workflow
    async def produce(self):
        return bytes(100_000)

    @workflow
    async def leave_child(self, in_place):
        context().actors["child"].wait.options(in_parents_place=in_place).start()
        await context().receive("go")


def deploy(island, name, limit):
    if name == "max_runs":
        return island.actors("jobs", Job, max_runs=limit)
    return island.actors("jobs", Job, limits={name: limit})


def start(island, name, keys, **options):
    """One after the other. The first letter of each key is its tenant, unless it is a dash."""
    runs = []
    for key in keys.split():
        tenant = None if key[0] == "-" else key[0]
        method = island.actors("jobs")[key].perform.options(tenant=tenant, **options)
        runs.append(method.start(note, key, limit=None if name == "max_runs" else name))
        island.advance(0)
    return runs


def states(jobs):
    return {run.key: run.state for run in jobs.runs()}


def tables(island):
    return island._server._replica._objects.messages.stores["jobs"]._tables


both_kinds = pytest.mark.parametrize("name", ["max_runs", "model"])


@both_kinds
def test_the_order_is_by_priority_then_by_tenants_in_turn_then_by_arrival(island, name):
    jobs = deploy(island, name, Limit(at_once=1))
    jobs.stop_admission(name)
    runs = start(island, name, "a9", priority=1)
    runs += start(island, name, "-1 -2 a1 a2 a3 b1 b2")
    runs += start(island, name, "b0", priority=-1)
    assert starts(island) == []
    jobs.resume_admission(name)
    for run in runs:
        run.result(SOON_S)
    assert " ".join(starts(island)) == "b0 -1 a1 b1 -2 a2 b2 a3 a9"
    island.advance(0)
    left = tables(island)
    assert not any((left.lane_turns, left.fronts, left.begun_of_tenants, left.permits_per_share))


def test_each_tenant_has_its_bound_within_the_whole(island):
    jobs = deploy(island, "max_runs", Limit(at_once=3, each_tenant=Limit(at_once=1)))
    for key in ("a1", "a2", "-1", "-2", "b1", "c1"):
        jobs[key].wait.options(tenant=key[0].strip("-") or None).start()
        island.advance(0)
    assert starts(island) == ["a1", "-1", "b1"]
    island.actors("jobs", max_runs=Limit(each_tenant=Limit(at_once=2)))
    island.advance(0)
    assert "queued" not in jobs.status().runs


def test_a_tenant_at_its_bound_keeps_no_step_of_another_waiting(island):
    jobs = deploy(island, "model", Limit(at_once=3, each_tenant=Limit(at_once=1)))
    try:
        for key in ("a1", "a2"):
            jobs[key].perform.options(tenant="a").start(gated, key, limit="model")
        until(lambda: use(jobs) == (1, 1))
        assert jobs["b"].perform.options(tenant="b").start(abs, -1, limit="model").result(SOON_S)
        assert len(starts(island)) <= 1
    finally:
        island.map("gates").put("all", True)


@both_kinds
@pytest.mark.parametrize("period", [timedelta(seconds=20), timedelta(days=1)])
def test_a_rate_has_any_period_also_for_each_tenant(island, name, period):
    share = Limit(rate=2, period_s=period)
    jobs = deploy(island, name, Limit(rate=3, period_s=period, each_tenant=share))
    start(island, name, "a1 a2 a3 b1 b2")
    island.advance(period / 2)
    assert starts(island) == ["a1", "a2", "b1"]
    limit = jobs.status().limits[name]
    assert (limit.rate, limit.period_s, limit.in_period) == (3, period.total_seconds(), 3)
    assert (limit.per_minute, limit.each_tenant, limit.waiting) == (None, share, 2)
    island.advance(period * 0.6)
    assert len(starts(island)) == 5
    island.advance(period * 1.2)
    assert not (tables(island).starts or tables(island).oldest_starts)


@both_kinds
def test_downtime_counts_towards_the_period_of_a_rate(island, name):
    deploy(island, name, Limit(each_tenant=Limit(rate=1, period_s=timedelta(days=1))))
    _, second, _ = start(island, name, "a1 a2 a3")
    island.kill_hosts()
    island._server._began_ms += 10 * 86_400_000
    island._server.append(encode_clock(island._server._began_ms, bytes(16)))
    island.advance(0)
    assert second.status().state == "completed"
    island.advance(timedelta(hours=23))
    assert starts(island) == ["a1", "a2"]
    island.advance(timedelta(hours=2))
    assert starts(island) == ["a1", "a2", "a3"]


def test_the_starts_of_a_long_period_share_their_rows(island):
    jobs = deploy(island, "model", Limit(rate=10**6, period_s=86_400))
    jobs["a"].many(50)
    island.advance(1_000)
    assert jobs.status().limits["model"].in_period == 50
    assert len(tables(island).starts) <= 2


@both_kinds
def test_the_starts_of_a_long_period_do_not_outlast_a_shorter_one(island, name):
    deploy(island, name, Limit(rate=2, period_s=timedelta(days=366)))
    island.advance(1)
    start(island, name, "a1 a2 a3")
    deploy(island, name, Limit(rate=2, period_s=20))
    island.advance(timedelta(seconds=25))
    assert starts(island) == ["a1", "a2", "a3"]


@both_kinds
def test_an_earlier_release_leaves_the_bounds_that_it_cannot_see(island, name):
    def bounds():
        limit = jobs.status().limits[name]
        return limit.at_once, limit.rate, limit.each_tenant

    share = Limit(at_once=1)
    jobs = deploy(island, name, Limit(at_once=3, rate=100, period_s=86_400, each_tenant=share))
    given = (5, {}) if name == "max_runs" else (None, {name: (5, 0, 60_000)})
    jobs._write(Store.set_limits, *given, False)
    assert bounds() == (5, 100, share)
    deploy(island, name, Limit(at_once=4))
    assert bounds() == (4, None, None)


def test_a_long_attempt_is_reported_as_soon_as_it_is_known_to_be_called():
    permits = Permits()
    for name in ("called", "unsure"):
        permits.note_begun(Attempt(None, permit=name, is_called=name == "called"), 0)
    permits.tick(CALLED_S)
    assert permits.take_reports() == (["called"], [])
    permits.tick(START_S)
    assert permits.take_reports() == (["unsure"], [])


@both_kinds
def test_a_stop_is_shown_and_outlasts_a_deployment_and_a_kill(island, name, caplog):
    jobs = deploy(island, name, math.inf if name == "max_runs" else Limit())
    jobs.stop_admission(name)
    (run,) = start(island, name, "-1")
    deploy(island, name, Limit(at_once=5))
    island.kill_hosts()
    with pytest.raises(paxos_ray.TimedOut, match="admission is stopped"):
        run.result(0.3)
    assert "paused" not in caplog.text
    assert jobs.status().limits[name].is_stopped
    jobs.resume_admission(name)
    assert run.result(SOON_S) == "-1"
    assert not jobs.status().limits[name].is_stopped


@pytest.mark.parametrize("max_runs", [math.inf, 100])
def test_resuming_wakes_all_runs_without_another_write(island, max_runs, monkeypatch):
    monkeypatch.setattr(blocked, "_WOKEN_PER_ENTRY", 1)
    jobs = deploy(island, "max_runs", max_runs)
    jobs.stop_admission()
    runs = start(island, "max_runs", "-1 -2 -3 -4")
    jobs.resume_admission()
    assert "queued" not in jobs.status().runs
    assert [run.result(SOON_S) for run in runs] == ["-1", "-2", "-3", "-4"]


def test_lifting_the_only_limit_wakes_its_runs_without_another_write(island):
    jobs = deploy(island, "max_runs", Limit(per_minute=1))
    start(island, "max_runs", "-1 -2")
    island.actors("jobs", max_runs=math.inf)
    assert "queued" not in jobs.status().runs


def test_a_run_that_has_started_gets_its_child_despite_a_stop_or_its_tenants_limit(island):
    jobs = deploy(island, "max_runs", Limit(each_tenant=Limit(at_once=1)))
    parent = jobs["a"].parent.options(tenant="a").start("jobs", False)
    assert parent.result(SOON_S) == 1
    jobs["b"].leave_child.options(tenant="b").start(True)
    island.advance(0)
    assert states(jobs)["child"] == "waiting"
    parent = jobs["c"].delegate.options(tenant="c").start("jobs", "late", "go")
    island.advance(0)
    jobs.stop_admission()
    parent.signal("go")
    until(lambda: states(jobs).get("late") == "waiting")


def test_a_called_child_in_another_group_is_admitted_under_its_parents_tenant(island):
    jobs = deploy(island, "max_runs", Limit(each_tenant=Limit(at_once=1)))
    parents = island.actors("parents", Job)
    for key in "xy":
        parents[key].delegate.options(tenant="a").start("jobs", key)
        until(lambda: states(jobs).get(key) in ("waiting", "queued"))  # noqa: B023
    until(lambda: use(jobs, "max_runs") == (1, 1))
    assert states(jobs) == {"x": "waiting", "y": "queued"}


@pytest.mark.parametrize("tenant", ["acme", None])
def test_an_alarm_names_parents_that_fill_the_bound_of_their_tenant(island, monkeypatch, tenant):
    jobs = deploy(island, "max_runs", Limit(at_once=9, each_tenant=Limit(at_once=1)))
    jobs["other"].wait.options(tenant="other").start()
    jobs["a"].leave_child.options(tenant=tenant).start(False)
    island.advance(0)
    monkeypatch.setattr(status, "STALL_S", -math.inf)
    summary = island._server.query("jobs", "actors.summary")
    ((_, _, line),) = status.alarms_of("shop", "jobs", summary, 1)
    assert ("the tenant 'acme'" if tenant else "runs without a tenant") in line
    assert "max_runs --each-tenant --at-once N`" in line


@pytest.mark.parametrize(
    "options",
    [
        {"rate": 1},
        {"period_s": 1},
        {"rate": 1, "period_s": 1, "per_minute": 1},
        {"rate": 0, "period_s": 1},
        *({"rate": 1, "period_s": each} for each in (0, math.inf, math.nan, "1")),
        {"each_tenant": 1},
        {"each_tenant": Limit(each_tenant=Limit())},
    ],
)
def test_an_invalid_limit_is_rejected(options):
    with pytest.raises(paxos_ray.InvalidArgument):
        Limit(**options)


def test_a_limit_of_an_earlier_release_gets_the_new_fields():
    limit = Limit.__new__(Limit)
    limit.__setstate__([2, 500])
    assert pickle.loads(pickle.dumps(limit)) == Limit(at_once=2, per_minute=500)


def test_a_stop_needs_a_known_limit(island):
    jobs = deploy(island, "model", Limit(at_once=1))
    with pytest.raises(
        paxos_ray.InvalidArgument, match=r"no limit 'modle'\. Available limits: 'max_runs', 'mod"
    ):
        jobs.stop_admission("modle")


def test_a_run_that_is_admitted_on_a_full_island_waits_for_space(island):
    jobs = island.actors("jobs", Job, hosts=1, max_runs=1)
    jobs.stop_admission()
    first, cancelled, last = (jobs[key].produce.start() for key in "aab")
    island.advance(0)
    island.map("ballast").put("a", bytes(3 << 20))
    island.set_quota(1 << 20)
    cancelled.cancel()  # its commit tells the host that the island is full
    island.advance(0)
    jobs.resume_admission()
    island.advance(0)
    assert "completed" not in jobs.status().runs
    assert all("the island is full" in run.status().waits_for for run in (first, last))
    island.set_quota(None)
    assert [len(run.result(SOON_S)) for run in (first, last)] == [100_000] * 2
    assert cancelled.status().state == "cancelled"


@both_kinds
def test_a_run_says_that_it_waits_for_its_tenants_bound(island, name):
    deploy(island, name, Limit(per_minute=2, each_tenant=Limit(per_minute=1)))
    _, bounded, _, other = start(island, name, "a1 a2 b1 c1")
    assert "its tenant has reached its own bound" in bounded.status().waits_for
    assert "tenant" not in other.status().waits_for
