"""A start never joins a run that is being cancelled, and `"join_queued"` misses no change."""

import asyncio

import pytest

from paxos_ray import context, step, workflow
from paxos_ray.machines.level import LEVEL, Feature
from tests.durable.runs import reaches


class Index:
    def __init__(self):
        self.text = 0

    def edit(self, text):
        self.text = text

    @workflow
    async def import_text(self, text):
        self.text = text

    @workflow
    async def rebuild(self):
        try:
            order = await context().receive("order")
        except asyncio.CancelledError:
            if await context().receive("cleanup") == "continue":
                context().continue_as_new()
            raise
        if order == "fail":
            raise RuntimeError("the rebuild failed")
        return self.text

    @workflow
    async def start_children(self, keys):
        for key in keys:
            context().actors[key].rebuild.start()
        await context().receive("order")

    @workflow
    async def start_grandchildren(self, keys):
        context().actors["middle"].start_children.start(keys)
        await context().receive("order")

    @workflow
    async def repeat(self, is_first):
        if is_first:
            repeat = context().actors["docs"].repeat.options(if_open="join_queued")
            return await step(repeat.start, False)
        return None


@pytest.fixture
def indexes(island):
    return island.actors("indexes", Index, hosts=1)


def join(actor, if_open="join", **options):
    return actor.rebuild.options(if_open=if_open, **options).start()


def test_a_run_that_is_cleaning_up_is_followed_by_one_new_run(island, indexes):
    dying = join(indexes["docs"])
    reaches(dying, "waiting")
    dying.cancel()
    island.advance(0)
    new = join(indexes["docs"])
    assert new != dying
    assert join(indexes["docs"]) == new
    dying.signal("cleanup", "end")
    new.signal("order", "finish")
    new.result()
    assert dying.status().state == "cancelled"


def test_a_run_that_continues_as_new_after_its_cancellation_is_joined_again(island, indexes):
    run = join(indexes["docs"])
    reaches(run, "waiting")
    run.cancel()
    run.signal("cleanup", "continue")
    island.advance(0)
    assert join(indexes["docs"]) == run


def test_a_repeated_join_keeps_its_run_after_the_cancellation(indexes):
    run = join(indexes["docs"])
    reaches(run, "waiting")
    assert join(indexes["docs"], run_id="click") == run
    run.cancel()
    assert join(indexes["docs"], run_id="click") == run


def test_starts_during_a_run_cause_exactly_one_more(indexes):
    first = join(indexes["docs"], "join_queued")
    reaches(first, "waiting")
    (second,) = {join(indexes["docs"], "join_queued") for _ in range(8)}
    assert second != first
    assert join(indexes["docs"]) == first
    first.signal("order", "finish")
    reaches(second, "waiting")
    assert join(indexes["docs"], "join_queued") not in (first, second)
    assert len(indexes.runs()) == 3


@pytest.mark.parametrize("occupied", ["docs", "other"])
@pytest.mark.parametrize("way", ["message", "call", "run"])
def test_a_queued_run_is_not_joined_ahead_of_an_earlier_change(island, way, occupied):
    indexes = island.actors("indexes", Index, hosts=1, max_runs=1)
    docs = indexes["docs"]
    edit = {"message": docs.edit.send, "call": docs.edit.remote, "run": docs.import_text.start}[way]
    first = join(indexes[occupied])
    reaches(first, "waiting")
    runs = [join(docs, "join_queued")]
    for text in (1, 2):
        island.advance(0)
        edit(text)
        runs.append(join(docs, "join_queued"))
        assert join(docs, "join_queued") == runs[-1]
    for run in (first, *runs):
        run.signal("order", "finish")
    assert [run.result() for run in runs] == [0, 1, 2]


def test_signals_and_delayed_messages_do_not_prevent_a_join(indexes):
    docs = indexes["docs"]
    reaches(join(docs), "waiting")
    queued = join(docs, "join_queued")
    queued.signal("order", "finish")
    docs.edit.options(delay_ms=60_000).send(1)
    assert join(docs, "join_queued") == queued


def test_a_run_that_waits_for_max_runs_has_not_started(island):
    indexes = island.actors("indexes", Index, hosts=1, max_runs=1)
    reaches(join(indexes["other"]), "waiting")
    blocked = join(indexes["docs"], "join_queued")
    island.advance(0)
    assert join(indexes["docs"], "join_queued") == blocked


@pytest.mark.parametrize("occupied", ["docs", "other"])
def test_a_retried_run_has_started_even_while_it_is_queued(island, occupied):
    indexes = island.actors("indexes", Index, hosts=1, max_runs=1)
    retried = join(indexes["docs"])
    retried.signal("order", "fail")
    reaches(retried, "failed")
    reaches(indexes[occupied].start_children.start([]), "waiting")
    retried.retry()
    island.advance(0)
    assert retried.status().state == "queued"
    assert join(indexes["docs"], "join_queued") != retried


def test_a_step_can_queue_a_successor_of_its_own_run(indexes):
    first = indexes["docs"].repeat.start(True)
    second = first.result()
    assert second != first
    assert second.result() is None


def test_a_start_in_an_old_log_joins_a_cancelled_run(indexes, monkeypatch):
    monkeypatch.setattr(Feature, "JOINABLE_RUNS", LEVEL + 1)
    run = join(indexes["docs"])
    reaches(run, "waiting")
    run.cancel()
    assert join(indexes["docs"]) == run
