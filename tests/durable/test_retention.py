"""`keep_idle_actors_s` and `keep_failed_runs_s`."""

import asyncio
import math
from contextlib import suppress

import pytest

import paxos_ray
from paxos_ray import DurableList, context, step, workflow
from paxos_ray.durable.host.cache import IdleWatch
from paxos_ray.durable.host.turns import turns
from paxos_ray.handles.map import Map
from paxos_ray.machines.actors.runs import expiry, idle_actors
from paxos_ray.wire.large_values import REFERENCES_MAP
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

KEEP_S = 1_000
KEEP_MS = 1_000 * KEEP_S
OVER_MS = KEEP_MS * 6 // 5
ALMOST_MS = KEEP_MS - 1


def check():
    from tests.durable import outside

    if "declined" in outside.faults:
        raise paxos_ray.DoNotRetry("declined")


class Job:
    def __init__(self):
        self.log = DurableList()

    def add(self, text="x"):
        self.log.append(text)

    def nothing(self):
        pass

    def refuse(self):
        raise paxos_ray.DoNotRetry("no")

    def remind(self, ms):
        context().after(ms, self.nothing)

    @paxos_ray.query
    def seen(self):
        return list(self.log)

    @paxos_ray.query(waits=False)
    def peek(self):
        return len(self.log)

    @workflow
    async def work(self, sleep_s=0, ballast=b""):
        await asyncio.sleep(sleep_s)
        await step(check)

    @workflow(on_failure="_later")
    async def patient(self):
        await step(check)

    @workflow
    async def _later(self, run, error):
        await asyncio.sleep(5_000)
        run.retry()


@pytest.fixture
def deploy(island):
    return lambda **options: island.actors("jobs", Job, hosts=1, **options)


def store_of(island):
    return island._server._replica._objects.messages.stores["jobs"]


def states(jobs):
    return {run.key: run.state for run in jobs.runs()}


def test_nothing_expires_by_default(island, deploy):
    jobs = deploy()
    outside.faults.add("declined")
    jobs["ann"].add()
    jobs["bob"].work.start()
    island.advance(1_000 * KEEP_MS)
    assert (list(jobs.keys()), states(jobs)) == (["ann", "bob"], {"bob": "failed"})
    assert not {"idle actors", "idle checks"} & set(store_of(island).snapshot())


def test_an_idle_actor_goes_with_its_collections_and_leaves_the_host(island, deploy):
    jobs = deploy(keep_idle_actors_s=KEEP_S, idle_s=math.inf)
    jobs["ann"].add()
    island.advance(ALMOST_MS)
    restore(island)
    assert list(jobs.keys()) == ["ann"]
    island.advance(KEEP_MS // 10 + 10)
    assert jobs.status().size_bytes == 0
    (service,) = island._hosts._services.values()
    assert not any(slot.actors for slot in service.host.slots.values())
    assert jobs["ann"].seen() == []


@pytest.mark.parametrize("method", ["seen", "peek", "nothing", "refuse"])
def test_any_call_keeps_an_actor_even_if_its_host_dies(island, deploy, method):
    jobs = deploy(keep_idle_actors_s=KEEP_S)
    jobs["ann"].add()
    for pause_ms in (KEEP_MS // 25, ALMOST_MS, ALMOST_MS):
        island.advance(pause_ms)
        with suppress(paxos_ray.DoNotRetry):
            getattr(jobs["ann"], method)()
    island.kill_hosts()
    island.advance(ALMOST_MS)
    assert jobs["ann"].seen() == ["x"]


def test_repeated_queries_are_reported_once(island, deploy, monkeypatch):
    ann = deploy(keep_idle_actors_s=KEEP_S)["ann"]
    ann.add()
    island.advance(KEEP_MS // 2)
    reports = []
    add = IdleWatch._add
    monkeypatch.setattr(IdleWatch, "_add", lambda *each: reports.append(each) or add(*each))
    assert [ann.seen(), ann.seen(), ann.peek()] == [["x"], ["x"], 1]
    assert len(reports) == 1


def test_timers_messages_and_runs_keep_their_actors(island, deploy):
    jobs = deploy(keep_idle_actors_s=KEEP_S)
    outside.faults.add("declined")
    failed = jobs["failed"].work.start()
    asleep = jobs["asleep"].work.start(100 * KEEP_S)
    jobs["timer"].remind(10 * KEEP_MS)
    for key in ("delayed", "dead"):
        jobs[key].add()
    jobs["delayed"].nothing.options(delay_ms=10 * KEEP_MS).send()
    jobs["dead"].refuse.send()
    island.advance(9 * KEEP_MS)
    assert jobs.status().actors == 5
    failed.delete()
    asleep.cancel()
    jobs.drop()
    island.advance(KEEP_MS + OVER_MS)
    assert list(jobs.keys()) == []
    assert states(jobs) == {"asleep": "cancelled"}, "a run has its own time"


def test_a_failed_run_is_found_behind_many_others(island, deploy, monkeypatch):
    monkeypatch.setattr(idle_actors, "ROWS_PER_ENTRY", 2)
    jobs = deploy(keep_idle_actors_s=KEEP_S)
    for id in "abcdefg":
        jobs["ann"].work.options(run_id=id).start().result(SOON_S)
    outside.faults.add("declined")
    failed = jobs["ann"].work.options(run_id="h").start()
    island.advance(3 * KEEP_MS)
    assert list(jobs.keys()) == ["ann"]
    failed.delete()
    island.advance(OVER_MS)
    assert list(jobs.keys()) == []


def test_a_new_time_counts_from_the_change_for_all_actors(island, deploy, monkeypatch):
    monkeypatch.setattr(idle_actors, "ROWS_PER_ENTRY", 2)
    jobs = deploy()
    for key in range(7):
        jobs[key].add()
    size = jobs.status().size_bytes
    island.advance(10 * KEEP_MS)
    for keep_s in (KEEP_S, 100 * KEEP_S, math.inf):
        deploy(keep_idle_actors_s=keep_s)
        island.advance(ALMOST_MS)
    island.advance(1_000 * KEEP_MS)
    assert (jobs.status().actors, jobs.status().size_bytes) == (7, size)
    deploy(keep_idle_actors_s=100 * KEEP_S)
    deploy(keep_idle_actors_s=KEEP_S)
    island.advance(KEEP_MS // 2)
    deploy(attempts=3)  # other hosts do not begin the time anew
    island.advance(OVER_MS - KEEP_MS // 2)
    assert jobs.status().actors == 0


def test_the_questions_leave_space_for_messages(island, deploy):
    jobs = deploy(keep_idle_actors_s=KEEP_S, max_waiting=20)
    for key in range(12):
        jobs[key].add()
    store = store_of(island)
    waiting = []

    def settle():
        waiting.append(store.backlog()["waiting"])
        return island._hosts.settle()

    island._server.advance(OVER_MS, settle)
    assert max(waiting) <= 3 and jobs.status().actors == 0


def test_nothing_is_deleted_for_the_time_of_a_host_that_reports_no_uses(
    island, deploy, monkeypatch
):
    with monkeypatch.context() as as_release_0_12:
        as_release_0_12.setattr(turns, "keep_ms_of", lambda _: 0)
        jobs = deploy(keep_idle_actors_s=KEEP_S)
        jobs["ann"].add()
        island.advance(5 * KEEP_MS // 2)
        assert jobs["ann"].seen() == ["x"]
    island.kill_hosts()
    island.advance(ALMOST_MS)
    assert list(jobs.keys()) == ["ann"]
    island.advance(KEEP_MS)
    assert list(jobs.keys()) == []


def test_a_failed_run_expires_after_its_last_failure_and_then_its_actor(island, deploy):
    jobs = deploy(keep_failed_runs_s=KEEP_S, keep_idle_actors_s=10)
    outside.faults.add("declined")
    run = jobs["ann"].work.start(0, bytes(5 << 20))
    island.advance(KEEP_MS // 2)
    run.retry()
    island.advance(ALMOST_MS)
    assert states(jobs) == {"ann": "failed"} and Map(island._client, REFERENCES_MAP).count()
    island.advance(11_000)
    assert jobs.status().size_bytes == 0 and not Map(island._client, REFERENCES_MAP).count()


def test_a_retried_run_loses_the_time_of_its_failure(island, deploy):
    jobs = deploy(keep_failed_runs_s=KEEP_S, keep_runs_s=10)
    outside.faults.add("declined")
    run = jobs["ann"].work.start()
    island.advance(0)
    jobs["ann"].work.start(5 * KEEP_S)
    run.retry()
    island.advance(2 * KEEP_MS)
    assert run.status().state == "queued"


def test_the_time_of_failed_runs_applies_to_those_that_exist(island, deploy, monkeypatch):
    monkeypatch.setattr(expiry, "SWEPT_PER_ENTRY", 2)
    jobs = deploy()
    outside.faults.add("declined")
    for key in range(5):
        jobs[key].work.start()
    island.advance(KEEP_MS // 2)
    deploy(keep_failed_runs_s=KEEP_S)
    island.advance(0)
    deploy(keep_failed_runs_s=math.inf)
    island.advance(10 * KEEP_MS)
    jobs["young"].work.start()
    island.advance(0)
    assert len(states(jobs)) == 6
    deploy(keep_failed_runs_s=KEEP_S)
    island.advance(10)
    assert states(jobs) == {"young": "failed"}


def test_a_failed_child_stays_while_its_parent_can_retry_it(island, deploy):
    jobs = deploy(keep_failed_runs_s=10)
    parents = island.actors("parents", Parent, hosts=1, keep_failed_runs_s=KEEP_S)
    outside.faults.add("declined")
    parents["ann"].work.start()
    island.advance(ALMOST_MS)
    assert states(jobs) == {"child": "failed"}
    island.advance(10)
    assert states(jobs) == states(parents) == {}


class Parent:
    @workflow
    async def work(self):
        await step(context().island.actors("jobs")["child"].work)


def test_a_failed_run_stays_while_its_handler_may_retry_it(island, deploy):
    outside.faults.add("declined")
    run = deploy(keep_failed_runs_s=KEEP_S)["ann"].patient.start()
    island.advance(4 * KEEP_MS)
    outside.faults.clear()
    island.advance(KEEP_MS)
    assert run.status().state == "completed"


def test_a_failed_run_expires_although_its_actor_always_has_a_queue(island, deploy):
    jobs = deploy(keep_failed_runs_s=KEEP_S)
    outside.faults.add("declined")
    jobs["ann"].patient.start()
    island.advance(0)
    (handler,) = jobs.runs("waiting")
    jobs.run("ann", handler.id).cancel()
    island.advance(10)
    for _ in range(3):
        jobs["ann"].work.start(10 * KEEP_S)
    island.advance(OVER_MS)
    assert not list(jobs.runs("failed"))


@pytest.mark.parametrize("name", ["keep_idle_actors_s", "keep_failed_runs_s"])
@pytest.mark.parametrize("value", [0, 9.9, -1, math.nan, "1d", True])
def test_an_invalid_time_is_rejected(deploy, name, value):
    with pytest.raises(paxos_ray.InvalidArgument, match=name):
        deploy(**{name: value})
