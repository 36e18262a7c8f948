"""A journal records in which processes its attempts have run."""

import asyncio
import pickle
import time
from functools import partial
from itertools import count

import pytest

from paxos_ray import Limit, StepAttempt, context, step, testing, workflow
from paxos_ray.cli.ui import timeline
from paxos_ray.durable.calling.waiters import Blocking, finish
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.durable.workflows.reports import read_entries
from paxos_ray.island.run_logs import log_sources
from paxos_ray.local import hosts, processes
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord
from tests.support.soon import SOON_S, until

NODE = "ab" * 28


def hang():
    while context().attempt == 1 and not context().is_cancelled:
        time.sleep(0.005)


class Job:
    @workflow
    async def count(self):
        for number in range(3):
            await step(abs, number)
            await step(abs, number)
            await context().receive("go")

    @workflow
    async def train(self):
        await step.options(detached=True)(hang)

    @workflow
    async def queue(self):
        limited = step.options(limit="one", detached=True)
        await asyncio.gather(limited(abs, 1), limited(abs, 2))

    @workflow
    async def crowd(self):
        await asyncio.gather(*(step.options(limit="one")(hang) for _ in range(2)))


@pytest.fixture
def island(monkeypatch):
    """Its hosts have the pids from 1 on, and its detached attempts those from 101 on."""
    for module, pids in ((hosts, count(1)), (processes, count(101))):
        monkeypatch.setattr(
            module, "Process", lambda *_, pids=pids: Process("10.0.0.3", next(pids), NODE, "0a")
        )
    with testing.island() as island:
        yield island


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Job, hosts=1, limits={"one": Limit(at_once=1)})


def pids(run):
    return [attempt.pid for each in run.steps() for attempt in each.attempts]


def entries_of(run):
    ask = Blocking(run._client).reader(run.group)
    entries = []
    record = RunRecord._make(finish(ask(Store.run, encode_key(run.key), run.id, False)))
    finish(read_entries(ask, record, entries.append))
    return entries


def count_in_two_hosts(island, jobs, between=lambda: None):
    run = jobs["a"].count.start()
    until(lambda: run.status().state == "waiting")
    between()
    island.kill_hosts()
    for _ in range(3):
        run.signal("go")
    run.result(SOON_S)
    return run


def test_each_host_is_recorded_once(island, jobs):
    run = count_in_two_hosts(island, jobs)
    assert pids(run) == [1, 1, 2, 2, 2, 2]
    assert sum(each.process is not None for each in entries_of(run)) == 2
    attempt = run.steps()[0].attempts[0]
    assert (attempt.address, attempt.node_id) == ("10.0.0.3", NODE)
    found = log_sources(run)
    assert ([each.process.pid for each in found.sources], found.is_complete) == ([1, 2], True)
    page = timeline.page_of(timeline.rows_of(run.history()), "", "abs", 0, attempt.began)
    assert page["rows"][-1]["bars"][0]["process"] == "in process 2 on 10.0.0.3"


def test_attempts_of_an_earlier_release_are_not_ascribed_to_another_host(island, jobs, monkeypatch):
    monkeypatch.setattr(journal, "VERSION", 2)
    forget = partial(monkeypatch.setattr, Process, "pack", lambda _: None)
    run = count_in_two_hosts(island, jobs, forget)
    assert pids(run) == [1, 1, None, None, None, None]
    assert not log_sources(run).is_complete


def test_lost_and_cancelled_detached_attempts_keep_their_processes(island, jobs):
    run = jobs["a"].train.start()
    until(lambda: pids(run) == [101])
    island.kill_hosts()
    island.kill_detached_steps()
    until(lambda: pids(run) == [101, 102])
    run.cancel()
    until(lambda: run.status().has_ended and not run.steps()[0].attempts[-1].phase)
    attempts = run.steps()[0].attempts
    assert [(each.pid, each.node_id) for each in attempts] == [(101, NODE), (102, NODE)]
    sources = [(each.process.pid, each.attempt) for each in log_sources(run).sources]
    assert sorted(sources) == [(1, None), (2, None), (101, 1), (102, 2)]


def test_an_attempt_that_waits_for_its_limit_has_no_process(jobs):
    run = jobs["a"].crowd.start()
    until(lambda: any(each.is_waiting for each in run.steps()))
    assert pids(run) == [1, None]
    run.cancel()


def test_a_wait_for_a_limit_counts_as_no_attempt(jobs):
    run = jobs["a"].queue.start()
    run.result(SOON_S)
    assert journal.PUT_BACK in [each.kind for each in entries_of(run)]
    assert pids(run) == [101, 102]
    assert [each.attempt for each in log_sources(run).sources] == [None, 1, 1]


def test_data_stored_by_earlier_releases_has_no_ray_ids():
    record = AttemptRecord("step", "", 0, 0, claimant="0123abcd", node="10.0.0.3", pid=7)
    assert Process.of_claim(record) == Process("10.0.0.3", 7, node_id="", worker="")
    attempt = StepAttempt(None)
    del attempt.node_id
    assert pickle.loads(pickle.dumps(attempt)).node_id is None
