"""`max_runs` and the limits on steps, on the test island."""

import math
from functools import partial

import pytest

import paxos_ray
from paxos_ray import Limit, LimitStatus, context
from paxos_ray.durable.host.runs.journal_reads import JournalReads
from paxos_ray.durable.host.runs.run_mail import RunMail
from paxos_ray.machines.actors.schema.run_rows import BLOCKED, RESUME_RUN
from tests.durable.gated_jobs import Job, gated, note, start_gated, starts, use
from tests.support.soon import until


def flaky(name):
    note(name)
    if context().attempt < 3:
        raise ConnectionError(name)
    return name


@pytest.fixture
def jobs(island):
    yield island.actors("jobs", Job, limits={"model": Limit(at_once=1)})
    island.map("gates").put("all", True)


@pytest.mark.parametrize("detached", [False, True])
def test_steps_wait_in_the_order_of_their_arrival(island, jobs, detached):
    runs = start_gated(jobs, "abcd", detached=detached)
    until(lambda: runs[-1].status().state == "waiting")
    assert runs[-1].status().waits_for == "the step gated, which waits for the limit 'model'"
    assert [each.state for each in runs[-1].steps()] == ["waiting"]
    assert jobs.status().limits == {"model": LimitStatus(1, None, 1, None, 3)}
    until(lambda: starts(island) == ["a"])
    island.map("gates").put("all", True)
    assert [run.result(10) for run in runs] == starts(island) == list("abcd")
    assert [len(each.attempts) for each in runs[-1].steps()] == [1]
    until(lambda: use(jobs) == (0, 0))


def test_steps_keep_their_places_through_a_kill(island, jobs):
    runs = start_gated(jobs, "abc")
    until(lambda: runs[-1].status().state == "waiting" and starts(island))
    island.kill_hosts()
    until(lambda: len(starts(island)) == 2 and use(jobs) == (1, 2))
    island.map("gates").put("all", True)
    assert [run.result(10) for run in runs] == list("abc")
    assert starts(island) in (list("aabc"), list("abac")), "the lost step waits behind nobody"


def test_the_wait_counts_toward_no_timeout(island, jobs):
    start_gated(jobs, "a")
    (second,) = start_gated(jobs, "b", timeout_s=1)
    island.advance(60_000, hanging=gated)
    island.map("gates").put("all", True)
    assert second.result(10) == "b"


def test_an_abandoned_attempt_keeps_its_permit_until_it_has_finished(island, jobs):
    first, second = start_gated(jobs, "ab", grace_s=1)
    until(lambda: starts(island))
    first.cancel()
    island.advance(60_000, hanging=gated)
    assert first.steps()[0].state == "abandoned"
    assert (use(jobs), starts(island)) == ((1, 1), ["a"])
    island.map("gates").put("all", True)
    assert second.result(10) == "b"


def test_a_cancelled_step_leaves_the_queue(island, jobs):
    _, second = start_gated(jobs, "ab")
    second.cancel()
    until(lambda: second.status().has_ended)
    assert use(jobs) == (1, 0)
    assert [each.state for each in second.steps()] == ["cancelled"]


def test_a_limit_can_change_while_steps_wait_and_replaces_no_host(island, jobs):
    hosts = jobs.status().hosts
    start_gated(jobs, "abcd")
    island.actors("jobs", limits={"model": Limit(at_once=3)})
    until(lambda: len(starts(island)) == 3)
    island.actors("jobs", Job, limits={"model": Limit(at_once=2)})
    island.map("gates").put("a", True)
    until(lambda: use(jobs) == (2, 1))
    island.advance(1_000, hanging=gated)
    assert len(starts(island)) == 3
    assert jobs.status().hosts == hosts


def test_a_program_that_restarts_does_not_undo_a_change(island, jobs):
    island.actors("jobs", max_runs=5, limits={"model": Limit(at_once=7)})
    island.actors("jobs", Job, limits={"model": Limit(at_once=1), "other": Limit()})
    bounds = {name: each.at_once for name, each in jobs.status().limits.items()}
    assert bounds == {"max_runs": 5, "model": 7, "other": None}
    island.actors("jobs", max_runs=math.inf, limits={"model": None})
    assert list(jobs.status().limits) == ["other"]


@pytest.mark.parametrize("detached", [False, True])
def test_a_rate_counts_each_retry(island, detached):
    jobs = island.actors("jobs", Job, limits={"model": Limit(per_minute=2)})
    run = jobs["a"].perform.start(flaky, "a", limit="model", attempts=3, detached=detached)
    island.advance(59_000)
    assert starts(island) == ["a", "a"]
    assert jobs.status().limits["model"] == LimitStatus(None, 2, 0, 2, 1)
    island.advance(2_000)
    assert run.result(10) == "a"


def test_the_minute_of_a_long_detached_step_starts_while_it_runs(island):
    jobs = island.actors("jobs", Job, limits={"model": Limit(per_minute=1)})
    start_gated(jobs, "ab", detached=True)

    def second_has_begun():
        island.advance(61_000, hanging=gated)
        return starts(island) == ["a", "b"]

    until(second_has_begun)
    island.map("gates").put("all", True)


def test_one_run_can_have_many_waiting_steps(jobs):
    assert jobs["a"].many(100) == sum(range(100))


def test_an_unknown_limit_fails_the_step_before_it_runs(island, jobs):
    with pytest.raises(paxos_ray.InvalidArgument, match="no limit 'modle', but 'model'"):
        jobs["a"].perform(note, "a", limit="modle", attempts=3, detached=True)
    assert starts(island) == []


def test_removing_a_limit_fails_the_steps_that_wait_for_it(island, jobs):
    _, second = start_gated(jobs, "ab")
    island.actors("jobs", limits={"model": None})
    with pytest.raises(paxos_ray.InvalidArgument, match="no limit 'model'"):
        second.result(10)


@pytest.mark.parametrize(
    "options",
    [
        {"max_runs": 0},
        {"max_runs": -1},
        {"max_runs": 1.5},
        {"max_runs": True},
        {"limits": ["model"]},
        {"limits": {"model": 20}},
        {"limits": {"": Limit()}},
        {"limits": {"max_runs": Limit()}},
        {"limits": {"a\x1b[0m": Limit()}},
        {"limits": {str(number): Limit() for number in range(101)}},
    ],
)
def test_bad_limits_change_nothing(island, jobs, options):
    before = jobs.status()
    with pytest.raises(paxos_ray.InvalidArgument):
        island.actors("jobs", Job, **{"max_runs": 3, "hosts": 1, **options})
    assert jobs.status() == before


@pytest.mark.parametrize("bounds", [{"at_once": 0}, {"per_minute": -1}, {"at_once": "2"}])
def test_bad_bounds_are_rejected(bounds):
    with pytest.raises(paxos_ray.InvalidArgument, match=next(iter(bounds))):
        Limit(**bounds)


def test_runs_beyond_max_runs_are_queued_however_they_start(island):
    jobs = island.actors("jobs", Job, max_runs=1)
    first = jobs["a"].wait.start()
    island.advance(0)
    second = jobs["b"].wait.start()
    jobs["c"].wait.send()
    island.advance(0)
    answer = jobs["d"].wait.remote()
    until(lambda: use(jobs, "max_runs") == (1, 3))
    second.signal("go", "early")
    island.kill_hosts()
    island.advance(0)
    assert starts(island) == ["a"]
    assert jobs.status().runs == {"queued": 3, "waiting": 1}
    queued = {(each.state, each.waits_for) for each in jobs.runs("queued")}
    assert queued == {("queued", "the limit max_runs")}
    first.signal("go")
    assert second.result(10) == "early"
    island.advance(0)
    assert starts(island) == ["a", "b", "c"]
    island.actors("jobs", max_runs=math.inf)
    island.advance(0)
    jobs.run("d", jobs.runs()[0].id).signal("go", "last")
    assert answer.result(10) == "last"


@pytest.mark.parametrize("force", [False, True])
def test_a_queued_run_is_cancelled_without_beginning(island, force):
    jobs = island.actors("jobs", Job, max_runs=1)
    jobs["a"].wait.start()
    island.advance(0)
    second = jobs["b"].wait.start()
    island.advance(0)
    second.cancel(force=force)
    with pytest.raises(paxos_ray.RunCancelled):
        second.result(10)
    assert jobs["b"].ping() == "pong"
    assert (starts(island), use(jobs, "max_runs")) == (["a"], (1, 0))


def test_a_run_starts_if_it_is_admitted_while_its_host_reads_that_it_is_held(island, monkeypatch):
    on_journal, route, late = JournalReads._on_journal, RunMail.route, []

    def delay_answer(reads, actor, run, rows, committed, page):
        if page.state == BLOCKED:
            late.append(partial(on_journal, reads, actor, run, rows, committed, page))
        else:
            on_journal(reads, actor, run, rows, committed, page)

    def route_first(mail, turn):
        route(mail, turn)
        if late and turn.method == RESUME_RUN:
            late.pop()()

    monkeypatch.setattr(JournalReads, "_on_journal", delay_answer)
    monkeypatch.setattr(RunMail, "route", route_first)
    jobs = island.actors("jobs", Job, max_runs=1)
    jobs["a"].wait.start()
    island.advance(0)
    second = jobs["b"].perform.start(abs, -1)
    until(lambda: late)
    island.actors("jobs", max_runs=2)
    assert second.result(10) == 1


def test_a_retry_waits_for_max_runs(island):
    jobs = island.actors("jobs", Job, max_runs=1)
    failed = jobs["a"].perform.start(flaky, "a")
    island.advance(0)
    blocking = jobs["b"].wait.start()
    island.advance(0)
    failed.retry()
    island.advance(0)
    assert (failed.status().state, starts(island)) == ("queued", ["a", "b"])
    blocking.signal("go")
    island.advance(0)
    assert starts(island) == ["a", "b", "a"]


@pytest.mark.parametrize("by_handle", [False, True])
def test_a_child_that_its_parent_waits_for_starts_beyond_max_runs(island, by_handle):
    jobs = island.actors("jobs", Job, max_runs=1)
    runs = [jobs[key].parent.start("jobs", by_handle) for key in "ab"]
    island.advance(0)
    assert [run.status().state for run in runs] == ["completed"] * 2


def test_a_parent_in_another_group_does_not_lift_max_runs(island):
    limited = island.actors("limited", Job, max_runs=1)
    blocking = limited["a"].wait.start()
    island.advance(0)
    parent = island.actors("jobs", Job, max_runs=5)["a"].parent.start("limited", False)
    island.advance(1_000)
    assert use(limited, "max_runs") == (1, 1)
    blocking.signal("go")
    assert parent.result(10) == 1
