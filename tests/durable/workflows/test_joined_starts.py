"""`options(if_open="join")`: a start returns the actor's open run of that method."""

import asyncio
import pickle
import sys
from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.machines.actors.runs import search
from tests.durable import outside
from tests.durable.runs import reaches

slow = pytest.mark.slow


def joining(actor, **options):
    return actor.sync.options(if_open="join", **options)


def join_in_step(options):
    world = sys.modules["tests.durable.outside"]
    run = joining(context().actors["ann"], **options).start("from a step")
    world.notes.append(run.id)
    if "fail" in world.faults:
        raise RuntimeError("the step failed after its start")
    return run


class Mailbox:
    @workflow
    async def sync(self, folder="inbox"):
        order = await context().receive("order")
        if order == "continue":
            context().continue_as_new(folder)
        if order == "fail":
            raise RuntimeError("the sync failed")
        return folder

    @workflow
    async def export(self):
        await context().receive("order")

    @workflow
    async def parent(self, start_options, step_options):
        run = await step.options(attempts=1, **step_options)(join_in_step, start_options)
        return await step(run.result)

    @workflow
    async def direct_parent(self, **options):
        run = await step(joining(context().actors["ann"], **options).start)
        return await step(run.result)

    @workflow
    async def join_in_workflow(self):
        joining(context().actors["ann"]).start()

    @workflow
    async def join_itself(self):
        return await step(context().actors["ann"].join_itself.options(if_open="join").start)

    def join_in_method(self):
        joining(context().actors["ann"]).start()


@pytest.fixture
def boxes(island):
    return island.actors("boxes", Mailbox, hosts=1)


def finish(run):
    run.signal("order", "finish")
    return run.result()


def test_concurrent_starts_share_one_run_until_it_finishes(boxes):
    responses = [joining(boxes["ann"]).start.remote(f"click {n}") for n in range(8)]
    (run,) = {response.result() for response in responses}
    assert asyncio.run(joining(boxes["ann"]).start_async()) == run
    assert finish(run) == "click 0"
    assert finish(joining(boxes["ann"]).start("next day")) == "next day"
    assert len(boxes.runs()) == 2


@slow
def test_a_queued_run_is_found_among_other_actors_and_methods(island, boxes, monkeypatch):
    monkeypatch.setattr(search, "MAX_PROBES", 3)
    boxes["ann"].export.start()
    queued = joining(boxes["ann"]).start()
    for _ in range(4):
        boxes["ann"].export.start()
        boxes["bob"].sync.start()
    island.advance(0)
    assert (queued.status().method, queued.status().state) == ("sync", "queued")
    assert joining(boxes["ann"]).start() == queued


@slow
def test_the_running_run_is_preferred_even_after_it_continues_as_new(island, boxes):
    running = boxes["ann"].sync.start()
    assert joining(boxes["ann"]).options(if_open="queue").start() != running
    running.signal("order", "continue")
    island.advance(0)
    assert pickle.loads(pickle.dumps(joining(boxes["ann"]))).start() == running


@slow
def test_a_failed_run_is_open_only_after_a_retry(boxes):
    failed = boxes["ann"].sync.start()
    failed.signal("order", "fail")
    with pytest.raises(RuntimeError):
        failed.result()
    assert finish(joining(boxes["ann"]).start("new")) == "new"
    boxes["ann"].export.start()
    failed.retry()
    assert joining(boxes["ann"]).start() == failed


@slow
def test_a_delayed_message_is_joined_only_once_it_is_a_run(island, boxes):
    boxes["ann"].sync.options(delay_ms=60_000).send("delayed")
    assert finish(joining(boxes["ann"]).start("now")) == "now"
    island.advance(60_000)
    assert finish(joining(boxes["ann"]).start("later")) == "delayed"


@slow
def test_joining_changes_nothing_about_the_run(island, boxes):
    run = joining(boxes["ann"], tenant="acme", tags={"by": "ann"}).start()
    parent = boxes["bob"].direct_parent.start(tenant="bolt", priority=5, tags={"by": "bob"})
    assert joining(boxes["ann"]).start(bytes(5 << 20)) == run
    island.advance(0)
    parent.cancel(children=True)
    island.advance(0)
    status = run.status()
    assert (status.tenant, status.priority, status.tags) == ("acme", 0, {"by": "ann"})
    assert finish(run) == "inbox"
    assert len(boxes.runs()) == 2


@slow
@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize(
    "options", [{"run_id": "r"}, {"idempotency_key": "k"}, {"run_id": "r", "idempotency_key": "k"}]
)
def test_a_repeated_start_gets_the_same_run_until_it_is_erased(boxes, options, is_open):
    if is_open:
        boxes["ann"].sync.start()
    start = joining(boxes["ann"], **options).start
    first = start("sent")
    assert finish(first) == ("inbox" if is_open else "sent")
    assert start("sent") == first
    boxes["ann"].sync.start()
    assert start("sent") == first
    with pytest.raises(paxos_ray.IdempotencyConflict):
        start("drafts")
    boxes.erase("ann")
    with pytest.raises(paxos_ray.ActorErased):
        start("sent")
    assert not boxes.runs()


@slow
def test_an_id_is_free_once_the_joined_run_is_deleted(boxes):
    start_daily = boxes["ann"].sync.options(run_id="daily").start
    start_daily()
    run = joining(boxes["ann"], run_id="click").start()
    finish(run)
    run.delete()
    finish(start_daily())
    assert joining(boxes["ann"], run_id="click").start().id == "click"


@slow
@pytest.mark.parametrize(
    ("start_options", "step_options"),
    [({}, {}), ({"run_id": "r"}, {}), ({}, {"idempotency_keys": False}), ({}, {"detached": True})],
)
def test_a_step_retried_weeks_later_gets_the_same_run(island, boxes, start_options, step_options):
    run = boxes["ann"].sync.start()
    outside.faults.add("fail")
    parent = boxes["bob"].parent.start(start_options, step_options)
    with pytest.raises(RuntimeError):
        parent.result()
    finish(run)
    island.advance(timedelta(weeks=2))
    outside.faults.clear()
    parent.retry()
    island.advance(0)
    assert outside.notes == [run.id, run.id]
    assert parent.result() == "inbox"
    island.advance(timedelta(days=3))
    assert not boxes.runs()


@slow
def test_a_step_can_lend_its_place_to_a_blocked_run(island):
    boxes = island.actors("boxes", Mailbox, hosts=1, max_runs=1)
    occupant = boxes["cy"].export.start()
    island.advance(0)
    parent = boxes["bob"].direct_parent.start(in_parents_place=True)
    island.advance(0)
    blocked = boxes["ann"].sync.start("blocked")
    island.advance(0)
    finish(occupant)
    island.advance(0)
    assert blocked.status().state == "waiting"
    assert finish(blocked) == parent.result() == "blocked"


@slow
def test_a_step_that_joins_its_own_run_is_warned(boxes, caplog):
    run = boxes["ann"].join_itself.start()
    assert run.result() == run
    assert "its own run" in caplog.text


@slow
def test_joining_needs_no_message_capacity(island):
    boxes = island.actors("boxes", Mailbox, hosts=1, max_waiting=1)
    run = boxes["ann"].sync.start()
    island.advance(0)
    boxes["ann"].export.start()
    with pytest.raises(paxos_ray.TooManyMessages):
        joining(boxes["bob"]).start()
    assert joining(boxes["ann"]).start() == run


@slow
def test_the_option_is_rejected_where_it_cannot_work(boxes):
    for method in (boxes["bob"].join_in_method, boxes["bob"].join_in_workflow):
        with pytest.raises(paxos_ray.InvalidArgument, match="from a step"):
            method()
    for call in (joining(boxes["ann"]), joining(boxes["ann"]).send):
        with pytest.raises(paxos_ray.InvalidArgument, match="if_open applies only to start"):
            call()
    with pytest.raises(paxos_ray.InvalidArgument, match="'queue', 'join' or 'join_queued'"):
        boxes["ann"].sync.options(if_open=True)
    assert not boxes.runs(key="ann")


class Lender(Mailbox):
    @workflow
    async def lend(self):
        await step(joining(context().actors["ann"], in_parents_place=True).start)
        await context().receive("order")


@slow
def test_a_joined_run_stays_in_its_own_parents_place(island):
    boxes = island.actors("boxes", Lender, hosts=1)
    parent = boxes["parent"].lend.start()
    reaches(parent, "waiting")
    finish(boxes["joiner"].lend.start())
    island.actors("boxes", max_runs=1)
    child = joining(boxes["ann"]).start()
    child.signal("order", "fail")
    reaches(child, "failed")
    child.retry()
    island.advance(0)
    assert child.status().state == "failed"  # it ran again although its parent fills the limit


@slow
def test_an_id_that_joined_is_remembered_for_a_day_despite_shorter_retention(island):
    boxes = island.actors("boxes", Mailbox, hosts=1, keep_runs_s=60)
    boxes["ann"].export.start()
    joined = boxes["ann"].sync.start()
    start = joining(boxes["ann"], run_id="click").start
    assert start() == joined
    newer = boxes["ann"].sync.start()  # which a start without a receipt joins
    island.advance(timedelta(hours=23, minutes=59))
    assert start() == joined
    island.advance(timedelta(minutes=2))
    assert start() == newer
