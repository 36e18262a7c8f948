"""The idempotency key of a signal lasts as long as its run."""

from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray.machines.level import LEVEL, Feature
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

HOUR = timedelta(hours=1)
MONTH = timedelta(days=30)
COLLECT = """
    await context().receive("go")
    return context().receive_all("paid")
"""
ENDLESS = """
    await step(note, await context().receive("paid"))
    await context().continue_as_new()
"""


def pay(run, value=1, key="event"):
    run.signal("paid", value, idempotency_key=key)


def received(run):
    run.signal("go")
    return run.result(SOON_S)


class Webhook:
    def forward(self, run):
        pay(run)

    @paxos_ray.workflow
    async def forward_in_step(self, run):
        await paxos_ray.step(pay, run)


@pytest.mark.parametrize("size", [1, 5 << 20])
def test_a_signal_that_is_sent_again_after_a_month_is_received_once(island, start, size):
    run = start(COLLECT)
    pay(run, bytes(size))
    island.advance(MONTH)
    restore(island)
    island.kill_hosts()
    pay(run, bytes(size))
    with pytest.raises(paxos_ray.IdempotencyConflict):
        pay(run, 2)
    assert list(map(len, received(run))) == [size]


@pytest.mark.parametrize("method", ["forward", "forward_in_step"])
def test_methods_and_steps_share_the_keys_of_programs(island, start, method):
    run = start(COLLECT)
    getattr(island.actors("hooks", Webhook, hosts=1)["a"], method)(run)
    island.advance(MONTH)
    pay(run)
    assert received(run) == [1]


def test_a_key_outlasts_a_failure_a_retry_and_the_end(island, start):
    outside.faults.add("ship")
    run = start(f"    await context().receive('paid')\n    await step(note, 'ship'){COLLECT}")
    pay(run)
    island.advance(MONTH)
    pay(run)
    with pytest.raises(paxos_ray.WrongRunState):
        pay(run, 2, key="refused")
    outside.faults.clear()
    run.retry()
    pay(run)
    pay(run, 2, key="refused")
    assert received(run) == [2]
    island.advance(2 * HOUR)
    pay(run)
    assert run.status().unread_signals == 0


def test_a_new_run_with_the_same_id_has_no_keys(island, deploy):
    orders = deploy(COLLECT)
    for _ in range(2):
        run = orders["a"].place.options(run_id="order").start()
        pay(run)
        assert received(run) == [1]
        run.delete()
    pay(run)
    island.advance(2 * HOUR)
    with pytest.raises(paxos_ray.UnknownRun):
        pay(run)
    orders.delete("a")
    assert orders.status().size_bytes == 0


def test_a_key_outlasts_continuations(island, start):
    run = start(ENDLESS)
    for key in "abab":
        pay(run, key, key)
        island.advance(MONTH)
    assert outside.notes == ["a", "b"]


def test_a_run_with_too_many_keys_drops_the_oldest_after_a_day(island, start, monkeypatch):
    monkeypatch.setattr("paxos_ray.machines.actors.runs.journals.MAX_KEYS", 2)
    run = start(ENDLESS)
    for keys in ("abca", "dcb"):
        for key in keys:
            pay(run, key, key)
        island.advance(25 * HOUR)
    assert outside.notes == list("abcdb")


def test_a_full_island_rejects_only_new_keys(island, start):
    run = start(COLLECT, bytes(2 << 20))
    pay(run)
    island.advance(0)
    island.set_quota(1 << 20)
    island.advance(2 * HOUR)
    pay(run)
    with pytest.raises(paxos_ray.IslandFull):
        pay(run, 2, key="refused")
    island.set_quota(1 << 30)
    island.advance(HOUR)
    pay(run, 2, key="refused")
    assert received(run) == [1, 2]


def test_a_key_of_an_earlier_level_keeps_its_hour(island, start, monkeypatch):
    run = start(COLLECT)
    with monkeypatch.context() as earlier:
        earlier.setattr(Feature, "SIGNAL_KEYS", LEVEL + 1)
        pay(run)
        island.advance(2 * HOUR)
        pay(run)
    pay(run)
    assert received(run) == [1, 1]
