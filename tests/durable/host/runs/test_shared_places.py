"""Children that start in their parent's place under `max_runs`, and the alarm about the others."""

import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.durable import status
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.machines.actors.methods import limit_methods
from tests.durable import outside
from tests.support.soon import SOON_S


def poll(run):
    while not run.status().has_ended:
        time.sleep(0.005)


def in_pool(run):
    with ThreadPoolExecutor() as pool:
        pool.submit(run.result).result()


def start_and_wait(method):
    method.start(bytes(MESSAGE_BYTES)).result()


def fail_once(name):
    from tests.durable import outside

    if name in outside.faults:
        outside.faults.remove(name)
        raise ValueError(name)


def own_run():
    return context().actors.run(context().key, context().run_id)


class Job:
    @workflow
    async def parent(self, wait):
        method = context().actors[f"child of {context().key}"].child.options(in_parents_place=True)
        if wait == "signal":
            method.start(parent=own_run())
            await context().receive("done")
        elif wait == "detached":
            await step.options(detached=True)(start_and_wait, method)
        else:
            await step(poll if wait == "polling" else in_pool, method.start())

    @workflow
    async def child(self, ballast=b"", parent=None):
        await step(fail_once, "child")
        if parent is not None:
            parent.signal("done")

    @workflow
    async def chain(self, *links):
        """Starts the next link, which is a group, a key and the option. Then waits for a signal."""
        if links:
            (group, key, in_place), *rest = links
            method = context().island.actors(group)[key].chain
            method.options(run_id="r", in_parents_place=in_place).start(*rest)
        await step(fail_once, context().key)
        await context().receive("go")

    @workflow
    async def hand_over(self):
        context().actors["next"].chain.options(run_id="r", in_parents_place=True).start()


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Job, max_runs=1)


def chain(island, key, *links):
    run = island.actors("jobs")[key].chain.options(run_id="r").start(*links)
    island.advance(0)
    return run


def states(jobs):
    return {run.key: run.state for run in jobs.runs()}


@pytest.fixture
def alarms(island, monkeypatch):
    """Returns the alarms as they will be after this many seconds."""

    def alarms(after_s=31):
        summary = island._server.query("jobs", "actors.summary")
        now_s = island._server.now_ms / 1000 + after_s
        monkeypatch.setattr(status, "time", type("Clock", (), {"time": lambda: now_s}))
        return [alarm.text for alarm in status.alarms_of("shop", "jobs", summary, 0.5)]

    return alarms


@pytest.mark.parametrize("wait", ["signal", "polling", "pool", "detached"])
def test_parents_that_fill_the_limit_get_their_children(island, jobs, wait):
    runs = [jobs[key].parent.start(wait) for key in "ab"]
    assert [run.result(SOON_S) for run in runs] == [None, None]
    island.advance(0)
    assert jobs.status().runs == {"completed": 4}
    assert (
        "shared places" not in island._server._replica._objects.messages.stores["jobs"].snapshot()
    )


def test_a_successor_waits_for_its_parent_to_finish(island, jobs):
    first = chain(island, "a", ("jobs", "b", False))
    assert states(jobs) == {"a": "waiting", "b": "queued"}
    first.signal("go")
    island.advance(0)
    assert states(jobs) == {"a": "completed", "b": "waiting"}


def test_a_finished_parent_has_no_place_to_share(island, jobs):
    first = chain(island, "a")
    jobs["parent"].hand_over.start()
    island.advance(0)
    chain(island, "b")
    first.signal("go")
    island.advance(0)
    assert states(jobs) == {
        "a": "completed",
        "parent": "completed",
        "b": "waiting",
        "next": "queued",
    }


def test_a_place_is_shared_through_another_group_but_not_with_it(island, jobs):
    others = island.actors("others", Job, max_runs=1)
    blocking = others["x"].chain.start()
    island.advance(0)
    chain(island, "a", ("others", "b", True), ("jobs", "c", True))
    assert states(others)["b"] == "queued"
    blocking.signal("go")
    island.advance(0)
    assert states(jobs) == {"a": "waiting", "c": "waiting"}


def test_a_run_that_is_ahead_of_the_child_at_its_actor_starts_too(island, jobs):
    first = chain(island, "x")
    chain(island, "a", ("jobs", "b", True))
    ahead = jobs["b"].child.start()
    island.advance(0)
    first.signal("go")
    ahead.result(SOON_S)
    island.advance(0)
    assert jobs.run("b", "r").status().state == "waiting"


@pytest.mark.parametrize("is_parent_queued", [False, True])
def test_the_place_is_shared_after_retries_a_snapshot_and_a_kill(island, jobs, is_parent_queued):
    outside.faults.update("ab")
    chain(island, "a", ("jobs", "b", True))
    assert states(jobs) == {"a": "failed", "b": "failed"}
    with island._server._lock:
        replica = island._server._replica
        replica.restore(pickle.loads(pickle.dumps(replica.snapshot())))
    island.kill_hosts()
    blocking = chain(island, "x") if is_parent_queued else None
    for key in "ab":
        jobs.run(key, "r").retry()
        island.advance(0)
    if blocking is not None:
        blocking.signal("go")
    island.advance(0)
    assert "queued" not in jobs.status().runs


def test_the_option_needs_a_parent_and_a_start(island, jobs):
    method = jobs["a"].child.options(in_parents_place=True)
    with pytest.raises(paxos_ray.NoContext, match="no parent"):
        method.start()
    for call in (method, method.send):
        with pytest.raises(paxos_ray.InvalidArgument, match="applies only to start"):
            call()
    assert jobs.runs() == []


def test_there_is_no_alarm_while_another_run_can_free_capacity(island, jobs, alarms):
    island.actors("jobs", max_runs=2)
    chain(island, "x")
    chain(island, "a", ("jobs", "b", False))
    assert states(jobs)["b"] == "queued"
    assert alarms() == []


@pytest.mark.parametrize("between", [(), (("jobs", "m", True),), (("others", "m", False),)])
def test_an_alarm_names_parents_that_fill_the_limit(island, jobs, alarms, between):
    island.actors("others", Job)
    chain(island, "a", *between, ("jobs", "b", False))
    assert alarms(after_s=29) == []
    (line,) = alarms()
    assert "'r' of jobs['a'] has child 'r' of jobs['b']" in line
    assert "options(in_parents_place=True)" in line
    assert "`paxos-ray actors limit shop jobs max_runs --at-once N`" in line
    island.actors("jobs", max_runs=3)
    assert alarms() == []


@pytest.mark.parametrize("is_retried", [False, True])
def test_a_failed_child_lets_no_other_run_of_its_actor_pass(island, jobs, is_retried):
    outside.faults.add("b")
    chain(island, "a", ("jobs", "b", True))
    assert states(jobs) == {"a": "waiting", "b": "failed"}
    other = jobs["b"].child.start()
    island.advance(0)
    assert other.status().state == "queued"
    if is_retried:
        jobs.run("b", "r").retry()
        other.result(SOON_S)
        island.advance(0)
        assert jobs.run("b", "r").status().state == "waiting"


def test_the_search_for_the_alarm_stops_early_while_many_children_are_running(
    island, jobs, alarms, monkeypatch
):
    chain(island, "a", *(("jobs", key, True) for key in "bcde"))
    chain(island, "x")
    monkeypatch.setattr(limit_methods, "_SEARCHED_GUESTS", 1)
    searched = []

    def search(_, run):
        # The hosts' supervisor also reads summaries, in the event loop's thread.
        if threading.current_thread() is threading.main_thread():
            searched.append(run.key)

    monkeypatch.setattr(limit_methods.LimitMethods, "_blocked_descendant", search)
    assert alarms() == []
    assert searched == ["se", "sd"]
