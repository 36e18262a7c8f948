"""`Actors.runs` with filters, on an island in this process."""

import asyncio
import time
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.client.times import read_time
from paxos_ray.machines.actors.runs import search
from tests.cli.refunds import Refund, reaches
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")


class Agent:
    @paxos_ray.workflow
    async def answer(self, number: int) -> float:
        return 1 / number

    @paxos_ray.workflow
    async def answer_later(self, number: int) -> float:
        await asyncio.sleep(3_600)
        return 1 / number

    @paxos_ray.workflow
    async def delegate(self) -> None:
        agents = paxos_ray.context().island.actors("agents")
        agents["started"].answer.options(tags={"role": "child"}).start(1)
        agents["sent"].answer.send(1)
        await paxos_ray.step(agents["called"].answer, 1)


@pytest.fixture
def island() -> Iterator[Any]:
    with testing.island("shop") as island:
        yield island


@pytest.fixture
def agents(island: Any) -> Any:
    return island.actors("agents", Agent, hosts=1)


def keys(runs: list[paxos_ray.RunStatus]) -> list[Any]:
    return [run.key for run in runs]


def test_filters_combine_and_a_page_is_filled_by_several_queries(island, agents, monkeypatch):
    monkeypatch.setattr(search, "MAX_PROBES", 1)
    for key in range(8):
        options = {"tenant": "acme" if key % 2 else "zeta", "tags": {"order": str(key % 4)}}
        run = agents[key].answer.options(**options).start(key % 3)
        until(lambda: run.status().has_ended)  # noqa: B023
        island.advance(3_600_000)
    fourth = agents.runs(key=3)[0]
    assert (fourth.tenant, fourth.tags) == ("acme", {"order": "3"})
    assert keys(agents.runs("failed", tenant="zeta")) == [6, 0]
    assert keys(agents.runs("failed", tenant="zeta", since=fourth.created)) == [6]
    assert keys(agents.runs(tenant="acme", limit=3)) == [7, 5, 3]
    assert keys(agents.runs(tenant="acme", after=fourth)) == [1]
    assert keys(agents.runs(tags={"order": "3"}, since=fourth.created.isoformat())) == [7, 3]
    assert keys(agents.runs(method="answer", until=fourth.created)) == [2, 1, 0]
    assert keys(asyncio.run(agents.runs_async(key=4, tenant="zeta"))) == [4]
    assert agents.runs(key="3") == agents.runs(method="delegate") == agents.runs([], key=3) == []


def test_a_run_that_started_before_an_outage_is_found_by_its_end_time_and_its_id(island, agents):
    before = reaches(agents["ann"].answer.options(run_id="17").start(0), "failed")
    during = reaches(agents["bob"].answer_later.options(run_id="17").start(0), "waiting")
    island.advance(1_800_000)
    outage = reaches(agents["cy"].answer_later.start(0), "waiting").status().created
    island.advance(1_900_000)
    ended = reaches(during, "failed").status().changed
    assert agents.runs("failed", since=outage) == []
    assert keys(agents.runs(ended_since=outage)) == keys(agents.runs(ended_since=ended)) == ["bob"]
    assert keys(agents.runs(ended_until=ended)) == ["ann"]
    assert keys(agents.runs(id="17")) == ["bob", "ann"]
    assert keys(asyncio.run(agents.runs_async(id="17", ended_since=outage))) == ["bob"]
    before.retry()
    reaches(before, "failed")
    assert keys(agents.runs("failed", ended_since=outage)) == ["bob", "ann"]


def test_children_of_all_kinds_are_found_by_the_tenant_that_they_inherit(agents):
    parent = agents["parent"].delegate.options(tenant="acme", tags={"role": "parent"}).start()
    parent.result(SOON_S)
    until(lambda: len(agents.runs("completed")) == 4)
    assert sorted(keys(agents.runs(tenant="acme"))) == ["called", "parent", "sent", "started"]
    assert keys(agents.runs(tags={"role": "child"})) == ["started"]
    assert keys(agents.runs(tags={"role": "parent"})) == ["parent"]


def test_a_run_that_waits_for_max_runs_is_found_as_queued(island):
    refunds = island.actors("refunds", Refund, hosts=1, max_runs=1)
    reaches(refunds["ann"].request.options(tenant="acme").start(1), "waiting")
    blocked = refunds["bob"].request.options(tenant="acme").start(1)
    until(lambda: "max_runs" in (blocked.status().waits_for or ""))
    assert refunds.runs("queued", tenant="acme") == [blocked.status()]
    assert keys(refunds.runs(method="request")) == ["bob", "ann"]


def test_a_filter_that_cannot_be_read_is_rejected(agents):
    wrong = {
        "since": ("monday", "5/17", "", 17, timedelta(days=1), "0001-01-01T00:00+01:00"),
        "until": ("2026-13-01",),
        "ended_since": ("monday",),
        "ended_until": (17,),
        "id": ("", 1.5),
        "tenant": ("", 17),
        "tags": ("a=b", {"a": 1}),
        "method": ("", Agent.answer),
        "key": (1.5,),
    }
    for name, values in wrong.items():
        for value in values:
            with pytest.raises(paxos_ray.InvalidArgument, match=name.removesuffix("s")):
                agents.runs(**{name: value})


def test_a_time_without_a_zone_is_local(monkeypatch):
    midnight = datetime(2026, 1, 30, 22, tzinfo=UTC)
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "EET-2")
        time.tzset()
        local = [read_time(each) for each in ("2026-01-31", date(2026, 1, 31), "2026-01-31 00:00")]
        zoned = [read_time(each) for each in ("2026-01-30 22:00:00.000 UTC", "2026-01-30T22:00Z")]
    time.tzset()
    assert local + zoned == [midnight] * 5
