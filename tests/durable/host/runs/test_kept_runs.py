"""A changed `keep_runs_s` applies to runs that have already finished."""

import math
from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray.machines.actors.runs import expiry as run_expiry
from paxos_ray.machines.actors.runs.records import ActorRuns
from paxos_ray.machines.level import LEVEL, Feature
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.durable.shops import SHOP, Shop
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

DAY = timedelta(days=1)
CHARGE = "await step(note, 'charge')"


def charge(orders, id="order"):
    orders["a"].place.options(run_id=id).start().result(SOON_S)


def test_a_raised_time_keeps_an_id_from_charging_again(island, deploy):
    charge(deploy(CHARGE, keep_runs_s=3 * DAY))
    island.advance(DAY)
    orders = deploy(CHARGE, keep_runs_s=31 * DAY)
    island.advance(29 * DAY)
    charge(orders)
    assert outside.notes == ["charge"]
    island.advance(1.1 * DAY)
    assert orders.runs() == []


@pytest.mark.parametrize("former", [31 * DAY, math.inf])
def test_a_lowered_time_counts_from_the_end_of_each_run(island, deploy, former):
    orders = deploy(CHARGE, keep_runs_s=former)
    for id in ("old", "young"):
        charge(orders, id)
        island.advance(2 * DAY)
    deploy(CHARGE, keep_runs_s=3 * DAY)
    island.advance(0)
    assert [run.id for run in orders.runs()] == ["young"]
    island.advance(1.1 * DAY)
    assert orders.runs() == []


def test_a_lowered_time_frees_a_full_island(island, deploy):
    body = "return bytes(1 << 20)"
    orders = deploy(body)
    for id in "abc":
        charge(orders, id)
    island.set_quota(2 << 20)
    island.advance(60_000)
    with pytest.raises(paxos_ray.IslandFull):
        charge(orders)
    deploy(body, keep_runs_s=10)
    island.advance(0)
    charge(orders)


def test_a_child_that_has_outlived_its_time_gets_the_raised_one(island, start):
    shops = island.actors("shops", Shop, hosts=1, keep_runs_s=DAY)
    parent = start(f"{SHOP}.pay.start(); await context().receive('go')")
    island.advance(0)
    island.advance(2 * DAY)
    island.actors("shops", Shop, keep_runs_s=31 * DAY)
    parent.signal("go")
    island.advance(DAY)
    assert len(shops.runs()) == 1


def test_many_runs_are_swept_in_short_steps_that_a_snapshot_does_not_disturb(
    island, deploy, monkeypatch
):
    monkeypatch.setattr(Feature, "INLINE_PARTS", LEVEL + 1)
    monkeypatch.setattr(run_expiry, "SWEPT_PER_ENTRY", 2)
    orders = deploy("pass")
    for id in "abcde":
        charge(orders, id)
    island.advance(60_000)
    counts = []
    tick = ActorRuns.tick

    def tick_and_reload(runs, context):
        tick(runs, context)
        counts.append(runs.counts().get("completed", 0))
        snapshot = runs.snapshot()
        runs._expiry = run_expiry.RunExpiry(runs._tables, runs._hosts)
        runs._expiry.load(snapshot)

    monkeypatch.setattr(ActorRuns, "tick", tick_and_reload)
    deploy("pass", keep_runs_s=10)
    island.advance(0)
    assert counts == [3, 1, 0]


def test_an_earlier_level_keeps_the_first_times_until_the_upgrade(island, deploy, monkeypatch):
    monkeypatch.setattr(Feature, "INLINE_PARTS", LEVEL + 1)
    monkeypatch.setattr(Feature, "CHANGED_KEEPING", LEVEL + 1)
    orders = deploy(CHARGE, keep_runs_s=3 * DAY)
    for id in ("first", "second"):
        charge(orders, id)
        island.advance(DAY)
    deploy(CHARGE, keep_runs_s=10)
    island.advance(0)
    assert len(orders.runs()) == 2
    deploy(CHARGE, keep_runs_s=31 * DAY)
    island.advance(1.5 * DAY)
    assert [run.id for run in orders.runs()] == ["second"]
    monkeypatch.setattr(Feature, "CHANGED_KEEPING", LEVEL)
    restore(island)
    island.advance(20 * DAY)
    assert [run.id for run in orders.runs()] == ["second"]
