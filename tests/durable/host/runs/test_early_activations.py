"""A new run's method is called before the store has confirmed its start."""

import logging
from math import inf
from unittest.mock import Mock

import pytest

from paxos_ray import Limit, context, query, step, workflow
from paxos_ray.durable.data.protocol import CANCEL_TURN
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.host.runs import run_starts
from paxos_ray.durable.host.runs.run_starts import EarlyActivations
from paxos_ray.durable.host.turns.outcomes import OutcomeRecorder
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.machines.actors.schema.run_rows import PAUSED, RUNNING
from paxos_ray.machines.actors.store import ActorStore
from tests.durable import outside
from tests.durable.gated_jobs import note, starts
from tests.support.soon import SOON_S, until


class Job:
    def __init__(self):
        self.total = 0

    @workflow
    async def work(self, then):
        self.total += 1
        context().emit("begun")
        if then == "message":
            context().actors["other"].add.send()
        if then != "end":
            await step.options(limit="model" if then == "permit" else None)(note, "step")
        return self.total

    @workflow
    async def slow(self):
        from tests.durable import outside

        outside.hold("method")
        return await step(abs, -1)

    @workflow
    async def large(self, is_slow=False):
        from tests.durable import outside

        if is_slow:
            outside.hold("method")
        return bytes(MESSAGE_BYTES + 1)

    @workflow
    async def grow(self):
        self.padding = bytes(20_000)

    @workflow(pinned=True)
    async def pinned(self):
        await context().receive("go")

    @workflow
    async def parent(self, way):
        getattr(context().actors["child"].child, way)()

    @workflow
    async def child(self):
        logging.getLogger("children").info("it begins")

    def add(self):
        self.total += 1

    @query
    def read(self):
        return self.total


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Job, hosts=1, limits={"model": Limit(at_once=1)})


@pytest.fixture
def patient(monkeypatch):
    """The commit of a start waits for its activation, however slow the machine is."""
    monkeypatch.setattr(run_starts, "MAX_WAIT_S", inf)


@pytest.fixture
def overruled(monkeypatch):
    """The keys of the runs that the store has overruled. Hosts read that the group admits runs, as
    they do if its limit comes just after their read."""
    keys = []
    offer = EarlyActivations.offer
    unload_overruled = EarlyActivations._unload_overruled

    def offer_anyway(self, *arguments):
        self._store.admits_runs = True
        offer(self, *arguments)

    def noting(self, actor):
        unload_overruled(self, actor)
        keys.append(actor.key)

    monkeypatch.setattr(EarlyActivations, "offer", offer_anyway)
    monkeypatch.setattr(EarlyActivations, "_unload_overruled", noting)
    return keys


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("then", ["step", "message", "permit", "end"])
def test_only_the_start_counts_of_a_run_that_has_to_wait(island, jobs, overruled, then):
    jobs.stop_admission()
    run = jobs["a"].work.start(then)
    until(lambda: overruled)
    island.advance(0)
    assert run.status().state == "queued"
    assert (jobs["a"].read(), jobs["other"].read(), starts(island)) == (0, 0, [])
    assert jobs.status().limits["model"].running == 0
    jobs.resume_admission()
    assert run.result(SOON_S) == 1
    island.advance(0)
    assert [each.value for each in run.follow()] == ["begun"]
    assert starts(island) == ([] if then == "end" else ["step"])
    assert jobs["other"].read() == (then == "message")


def test_no_method_is_called_early_under_a_limit(island, jobs):
    jobs.stop_admission()
    run = jobs["a"].slow.start()
    until(lambda: "max_runs" in (run.status().waits_for or ""))
    assert not outside.event("method").is_set()


def test_a_start_does_not_wait_long_for_its_activation(jobs):
    run = jobs["a"].slow.start()
    outside.wait("method")
    until(lambda: run.status().state == "running")
    outside.release("method")
    assert run.result(SOON_S) == 1


@pytest.mark.usefixtures("patient")
def test_a_start_waits_for_no_activation_while_a_call_waits_for_its_commit(jobs):
    run = jobs["a"].slow.start()
    outside.wait("method")
    jobs["other"].add.remote().result(SOON_S)
    outside.release("method")
    assert run.result(SOON_S) == 1


def test_a_large_result_is_kept_for_a_run_that_a_call_creates(jobs, monkeypatch):
    known = []
    keep_value = ActorStore._keep_value

    def noting(store, context, name, *value):
        known.append(store._runs.get(*name) is not None)
        keep_value(store, context, name, *value)

    monkeypatch.setattr(ActorStore, "_keep_value", noting)
    monkeypatch.setattr(run_starts, "MAX_WAIT_S", 0.5)
    assert len(jobs["a"].large()) == MESSAGE_BYTES + 1
    assert known and all(known)


@pytest.mark.usefixtures("patient")
def test_a_pin_is_kept(jobs):
    run = jobs["a"].pinned.start()
    until(lambda: run.status().state == "waiting")
    assert run.status().is_pinned


@pytest.mark.parametrize("way", ["start", "send"])
def test_a_child_has_the_tenant_of_its_parent_from_its_first_line(island, jobs, caplog, way):
    caplog.set_level(logging.INFO, "children")
    jobs["a"].parent.options(tenant="acme").start(way).result(SOON_S)
    island.advance(0)
    records = [each for each in caplog.records if each.name == "children"]
    assert {each.paxos_tenant for each in records} == {"acme"}


@pytest.mark.usefixtures("patient")
def test_a_cancelled_activation_has_paused_its_run_when_the_caller_is_told(jobs, monkeypatch):
    states = []
    record = OutcomeRecorder.record

    def noting(recorder, turn, outcome):
        states.append(outcome.run.state if outcome.run else turn.method)
        record(recorder, turn, outcome)

    monkeypatch.setattr(OutcomeRecorder, "record", noting)
    run = jobs["a"].slow.start()
    outside.wait("method")
    assert jobs.cancel("a")
    assert states[:3] == [RUNNING, PAUSED, CANCEL_TURN]
    assert run.status().state == "paused"
    outside.release("method")


@pytest.mark.usefixtures("patient")
def test_an_overruled_activation_stores_no_large_result(jobs, overruled, monkeypatch):
    kept, dropped = [], []
    finish = Turns.finish

    def noting(turns, turn, *outcome):
        if turn.is_cancelled:
            dropped.append(turn.method)
        finish(turns, turn, *outcome)

    monkeypatch.setattr(Turns, "finish", noting)
    monkeypatch.setattr(ActorStore, "_keep_value", lambda *arguments: kept.append(arguments))
    jobs.stop_admission()
    jobs["a"].large.start(is_slow=True)
    outside.wait("method")
    jobs["other"].add.remote().result(SOON_S)  # its commit takes the start along
    until(lambda: overruled)
    outside.release("method")
    until(lambda: dropped)
    assert not kept


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_no_turn_starts_while_large_outcomes_wait_for_confirmation(jobs, monkeypatch):
    attempts_to_start = []
    hold = EarlyActivations.hold

    def try_next_turn(self, *arguments):
        is_held = hold(self, *arguments)
        with monkeypatch.context() as patch:
            start = Mock(return_value=None)
            patch.setattr(type(self._turns.scheduler), "start", start)
            self._turns.next()
        attempts_to_start.append(start.call_count)
        return is_held

    monkeypatch.setattr("paxos_ray.durable.host.turns.turns.MAX_UNSENT_BYTES", 10_000)
    monkeypatch.setattr(EarlyActivations, "hold", try_next_turn)
    for key in "abc":
        jobs[key].grow.start().result(SOON_S)
    assert set(attempts_to_start) == {0}
