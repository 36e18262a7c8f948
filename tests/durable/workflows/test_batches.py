"""`start.remote` and `start.submit`, which do not wait for the log."""

import asyncio
import gc
import pickle
import weakref
from types import MethodType

import cloudpickle
import pytest

import paxos_ray
from paxos_ray import context, gather, step, workflow
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.handles import ActorMethod
from paxos_ray.durable.workflows import starting
from paxos_ray.durable.workflows.journal import VERSION
from paxos_ray.durable.workflows.replay.step_identity import digest_of, target_of
from paxos_ray.machines.classes.call_digest import call_digest, content_digest
from tests.support.soon import SOON_S, until


def start_twice(method):
    runs = gather(*(method.start.remote("a") for _ in range(2))).result()
    if context().attempt == 1:
        raise ValueError("the step runs again")
    return runs


class Job:
    def __init__(self):
        self.text = ""

    def plain(self, fails=False):
        run = context().actors["child"].add.start.remote("a").result()
        if fails:
            raise ValueError("the method fails")
        return run

    @workflow
    async def add(self, text):
        self.text += text[:1]
        return self.text

    @workflow
    async def store(self):
        return await step.options(by_reference=True)(bytes, MESSAGE_BYTES)

    @workflow
    async def parent(self, way):
        add = context().actors["child"].add
        if way == "method":
            runs = await gather(add.start.remote("a"), await add.start.submit("a"))
        elif way == "own steps":
            runs = [await step(add.start, "a"), await step(add.start.remote, "a")]
        else:
            runs = await step.options(attempts=2, pause_s=0)(start_twice, add)
        await context().receive("go")
        return runs


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Job)


def test_starts_have_their_options_and_keep_their_order(jobs):
    add = jobs[0].add.options(tenant="acme", priority=3, tags={"batch": "1"})
    texts = "a", "b" * (MESSAGE_BYTES + 1), "c", "a"
    starts = [add.options(run_id=text[0]).start.remote(text) for text in texts]
    assert jobs[0].add("d") == "abcd"
    runs = gather(*starts).result(SOON_S)
    assert runs == [jobs.run(0, id) for id in "abca"]
    status = runs[1].status()
    assert (status.tenant, status.priority, status.tags) == ("acme", 3, {"batch": "1"})


def test_pending_starts_are_bounded(island, jobs):
    add = jobs[0].add
    add.start("").result(SOON_S)
    flow_control = jobs._client.flow_control

    async def start_all():
        starts = []
        with island._server._lock:  # the island answers nothing meanwhile
            flow_control.set_limit(20_000)
            with pytest.raises(paxos_ray.Overloaded):
                starts.extend(add.start.remote("a") for _ in range(20))
            assert starts and not any(each.done() for each in starts)
            last = asyncio.ensure_future(add.start.submit("b"))
            await asyncio.sleep(0)
            assert not last.done()
        *_, run = await gather(*starts, await last)
        assert await run == "a" * len(starts) + "b"

    asyncio.run(start_all())
    until(lambda: flow_control.backlog.bytes == 0)


def test_each_start_fails_by_itself(jobs):
    add = jobs[0].add.options(run_id="id")
    with pytest.raises(paxos_ray.InvalidArguments):
        add.start.remote()
    with pytest.raises(paxos_ray.InvalidArgument, match=r"start\.remote"):
        add.remote("a")
    starts = jobs[0].plain.start.remote(), add.start.remote("a"), add.start.remote("b")
    outcomes = gather(*starts, return_exceptions=True).result(SOON_S)
    expected = [paxos_ray.UnknownMethod, paxos_ray.Run, paxos_ray.IdempotencyConflict]
    assert list(map(type, outcomes)) == expected


def test_a_large_start_with_a_stored_value_fails_by_itself(jobs):
    add = jobs[0].add.options(run_id="id")
    add.start("a")
    large = [jobs[0].store(), bytes(MESSAGE_BYTES)]
    assert isinstance(add.start.remote(large).error, paxos_ray.IdempotencyConflict)
    with pytest.raises(paxos_ray.IdempotencyConflict):
        add.start(large)


def test_only_unread_errors_are_logged_and_not_each_of_them(jobs, caplog, monkeypatch):
    monkeypatch.setattr(starting, "_next_warnings", {})
    monkeypatch.setattr(starting, "_WARNING_INTERVAL_S", 3_600)
    with pytest.raises(paxos_ray.UnknownMethod):
        jobs[0].plain.start.remote().result(SOON_S)
    add = jobs[0].add.options(run_id="id")
    paxos_ray.wait([add.start.remote(text) for text in "abc"], num_returns=3)
    jobs[0].add("")  # now the client is done with the earlier responses
    gc.collect()
    (warning,) = (each for each in caplog.messages if "was not read" in each)
    assert "Run('id' of jobs[0])" in warning and "IdempotencyConflict" in warning


def test_a_method_starts_runs_only_with_its_commit(jobs):
    with pytest.raises(ValueError, match="the method fails"):
        jobs[0].plain(fails=True)
    assert jobs[0].plain().result(SOON_S) == "a"


@pytest.mark.parametrize("way", ["method", "own steps", "repeated step"])
def test_children_are_started_once(island, jobs, way):
    parent = jobs[0].parent.start(way)
    until(lambda: "'go'" in (parent.status().waits_for or ""), parent.status)
    island.kill_hosts()
    parent.signal("go", None)
    assert parent.result(SOON_S) == parent.children()
    assert jobs["child"].add("") == "aa"


def test_start_counts_as_the_bound_method_of_earlier_releases(jobs):
    add = jobs[0].add
    released = MethodType(ActorMethod.start, add)
    assert {add.start} == {released}
    assert add.start.__qualname__ == released.__qualname__
    start = add.start
    assert weakref.ref(start)() is start
    assert pickle.dumps(add.start) == pickle.dumps(released)
    assert target_of(add.start) == target_of(released)
    assert digest_of(add.start, VERSION) == digest_of(released, VERSION)
    for digest in (call_digest, content_digest):
        assert digest("", ([], {}), (add.start,), {}) == digest("", ([], {}), (released,), {})
    stored = cloudpickle.dumps(released)
    assert b"CodeType" not in stored  # it has only the function's name
    assert pickle.loads(stored)("a").result(SOON_S) == "a"
