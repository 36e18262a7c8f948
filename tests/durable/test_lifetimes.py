"""Keys and children stay while a run needs them, and no longer."""

# ruff: noqa: F811 - fixtures

from __future__ import annotations

from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray.machines.replica import idempotency
from tests.durable import outside
from tests.durable.test_workflows import deploy, pytestmark, reaches, start  # noqa: F401
from tests.support.soon import SOON_S, until

TWO_DAYS = timedelta(days=2)
LARGE = 100_000

SHOP = "context().island.actors('shops')['s']"

FETCH = f"""
def fetch():
    {SHOP}.stock({LARGE})
    if x == "fails" or context().attempt == 1: raise Declined
"""


class Shop:
    def __init__(self):
        self.calls = 0

    def stock(self, size):
        self.calls += 1
        return bytes(size)

    @paxos_ray.query
    def count(self):
        return self.calls

    @paxos_ray.workflow
    async def pay(self):
        self.calls += 1
        return self.calls


@pytest.fixture
def shops(island):
    return island.actors("shops", Shop, hosts=1)


@pytest.fixture
def has_room(island, monkeypatch):
    """One large result fills the room for keys."""
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", LARGE)

    def has_room():
        increment = island.counter("probes").increment
        try:
            increment.options(idempotency_key=str(island.counter("probes").value()))()
        except paxos_ray.TooManyKeys:
            return False
        return True

    return has_room


@pytest.mark.parametrize(
    "call",
    [
        f"{SHOP}.stock(1)",
        f"{SHOP}.stock.send(1)",
        f"{SHOP}.pay()",
        f"{SHOP}.pay.start().result()",
        "context().island.actors('shops')[1_000 * 's'].pay()",
        "context().island.counter('paid').increment()",
        "context().island.counter('paid').increment.send()",
    ],
)
def test_a_retry_after_days_repeats_no_call(island, shops, start, call):
    outside.faults.add("paid")
    run = start(f"await step(lambda: ({call}, note('paid')))")
    reaches(run, "failed")
    island.advance(TWO_DAYS)
    outside.faults.clear()
    run.retry()
    run.result(SOON_S)
    island.advance(0)
    counts = shops["s"].count(), shops[1_000 * "s"].count(), island.counter("paid").value()
    assert sum(counts) == 1


def test_a_child_that_completes_while_its_parent_is_paused_runs_once(island, deploy):
    body = """
        if x: await context().receive("go"); return await step(note, "paid")
        return await step(context().actors["b"].place, {})
    """
    orders = deploy(body.format(1))
    parent = orders["a"].place.start()
    until(lambda: len(orders.runs("waiting")) == 1)
    (child,) = orders.runs("waiting")
    deploy(body.format(2))
    reaches(parent, "paused")
    orders.run("b", child.id).signal("go")
    island.advance(TWO_DAYS)
    deploy(body.format(1), downgrade=True)
    assert parent.result(SOON_S) == "paid"
    assert outside.notes == ["paid"]


@pytest.mark.parametrize(
    "begin", [f"{SHOP}.pay.start()", f"await step(lambda: {SHOP}.pay.start())"]
)
@pytest.mark.parametrize("end", ["signal", "cancel", "delete", "retire"])
def test_a_child_stays_until_its_parent_cannot_ask_for_it(island, shops, start, begin, end):
    parent = start(f"""
        child = {begin}
        await asyncio.sleep(2 * 86_400)
        note(await step(child.result))
        1 / await context().receive("end")
    """)
    reaches(parent, "waiting")
    island.advance(TWO_DAYS)
    assert outside.notes[:1] == [1]
    if end == "signal":
        parent.signal("end", 1)
    elif end == "cancel":
        parent.cancel()
    elif end == "retire":
        island.retire("orders")
    else:
        parent.signal("end", 0)
        island.advance(1_000)
        assert len(shops.runs()) == 1, "a retry could ask for it"
        parent.delete()
    island.advance(1_000)
    assert shops.runs() == []


def test_a_child_stays_for_the_last_of_its_parents(island, shops, deploy):
    orders = deploy(f"{SHOP}.pay.options(run_id='c').start(); await context().receive('end')")
    for parent in [orders[key].place.start() for key in "ab"]:
        island.advance(TWO_DAYS)
        assert len(shops.runs()) == 1
        parent.signal("end")
    island.advance(1_000)
    assert shops.runs() == []


@pytest.mark.parametrize("place", ["x", "self.child"])
def test_a_continuation_keeps_the_children_whose_handles_it_gets(island, shops, start, place):
    parent = start(f"""
        if not self.log:
            self.log.append("begun")
            {place}, other = {SHOP}.pay.start(), {SHOP}.pay.start()
            await asyncio.sleep(1)
            context().continue_as_new(x)
        await context().receive("go")
        return await step({place}.result)
    """)
    island.advance(TWO_DAYS)
    assert len(shops.runs()) == 1
    parent.signal("go")
    assert parent.result(SOON_S) == 1


def test_a_child_is_kept_as_long_as_any_run(island, shops, start):
    start(f"await step({SHOP}.pay)").result(SOON_S)
    island.advance(timedelta(hours=23))
    assert len(shops.runs()) == 1


@pytest.mark.parametrize("attempts", [1, 2])
def test_the_child_of_a_recorded_step_does_not_wait_for_its_parent(island, shops, start, attempts):
    parent = start(f"""
        pay = lambda: {SHOP}.pay() / (context().attempt == {attempts})
        await step.options(attempts=2)(pay)
        await context().receive("end")
    """)
    island.advance(TWO_DAYS)
    assert parent.status().steps == 1
    assert shops.runs() == []


@pytest.mark.parametrize("end", ["await context().receive('end')", "return"])
def test_the_results_for_a_step_go_when_its_own_is_recorded(island, shops, start, has_room, end):
    run = start(f"{FETCH}\nawait step.options(attempts=2, pause_s=0)(fetch)\n{end}")
    until(lambda: run.status().steps == 1)
    assert has_room()
    assert shops["s"].count() == 1


@pytest.mark.parametrize("end", ["complete", "continue", "cancel", "delete", "retire"])
def test_the_results_for_a_failed_step_stay_until_it_cannot_be_retried(
    island, shops, start, has_room, end
):
    body = f"""{FETCH}
if x == "fails":
    try: await step.options(attempts=2, pause_s=0)(fetch)
    except Declined: pass
end = await context().receive("end")
if end == "continue": context().continue_as_new()
assert end == "complete"
"""
    run = start(body, "fails")
    island.advance(TWO_DAYS)
    with pytest.raises(paxos_ray.TooManyKeys, match="1 of them stay"):
        island.counter("other").increment.options(idempotency_key="k")()
    if end == "cancel":
        run.cancel()
    elif end == "retire":
        island.retire("orders")
    else:
        run.signal("end", end)
    island.advance(0)
    if end == "delete":
        assert not has_room()
        run.delete()
    assert has_room()


def test_a_late_attempt_does_not_repeat_a_call_whose_result_has_gone(island, shops, start):
    run = start(f"""
        def fetch():
            from tests.durable import outside
            if context().attempt > 1: return len({SHOP}.stock({LARGE}))
            outside.hold("late")
            try: {SHOP}.stock({LARGE})
            except Exception as error: note(type(error))
        await step.options(timeout_s=100, attempts=2)(fetch)
    """)
    outside.wait("late")
    island.advance(100_000, hanging="fetch")
    island.advance(1_000)
    run.result(SOON_S)
    outside.release("late")
    until(lambda: outside.notes)
    assert outside.notes == [paxos_ray.TurnCancelled]
    assert shops["s"].count() == 1


def test_the_only_attempt_leaves_no_result_after_the_end_of_its_run(shops, start, has_room):
    run = start(f"await step(lambda: (hold('late'), note(len({SHOP}.stock({LARGE})))))")
    outside.wait("late")
    run.cancel()
    reaches(run, "cancelled")
    outside.release("late")
    until(lambda: outside.notes == [LARGE])
    assert has_room()
