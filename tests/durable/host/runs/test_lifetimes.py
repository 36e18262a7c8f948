"""Keys and children stay while a run needs them, and no longer."""

from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.machines.actors import holdings
from paxos_ray.machines.actors.runs import timer_runs
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica import idempotency
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.shops import LARGE, SHOP, TWO_DAYS, ReplicatedShop, Shop
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, ignores_unheard_errors]


FETCH = f"""
def fetch():
    {SHOP}.stock({LARGE})
    if x == "fails" or context().attempt == 1: raise Declined
"""


class Poller:
    def begin(self, *names):
        for name in names:
            paxos_ray.context().every(1_000, self.poll, name=name)

    def once(self):
        paxos_ray.context().after(1, self.poll)

    @paxos_ray.workflow
    async def poll(self):
        await paxos_ray.step(int, "no number")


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
    restore(island)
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
    restore(island)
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


def test_a_run_lets_go_in_short_steps_that_a_snapshot_does_not_disturb(
    island, shops, start, has_room, monkeypatch
):
    monkeypatch.setattr(holdings, "RELEASED_PER_STEP", 1)
    run = start(f"""
        for _ in range(20): {SHOP}.pay.start()
        await step(lambda: ([count() for _ in range(20)], {SHOP}.stock({LARGE}), 1 / 0))
    """)
    island.advance(TWO_DAYS)
    with island._server._lock:  # nothing else gets into the log
        server = island._server
        session = server.append(encode_open(60_000)).position
        deletion = "orders", "actors.delete_run", ("sa", run.id)
        server.append(encode_batch(session, 1, 0, [deletion]))
        assert len(server._replica.query("shops", "actors.runs", (["completed"], 99, 99))) == 20
        assert server._replica._objects.keys.size_bytes > LARGE
        restore(island)
    until(has_room)
    island.advance(1_000)
    assert shops.runs() == []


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


def test_a_message_whose_result_has_gone_is_not_delivered_again(island, start):
    shop = island.deploy("shop", ReplicatedShop)
    run = start(
        f"""
        def order():
            x.stock.options(delay_ms=1_000 * context().attempt).send({LARGE})
            if context().attempt == 1: raise Declined
        await step.options(attempts=2, pause_s=0)(order)
        """,
        shop,
    )
    run.result(SOON_S)
    island.advance(timedelta(hours=1))
    assert shop.count() == 1
    assert island.messages.dead() == []


def test_another_island_keeps_the_result_for_a_retry(start):
    with testing.island(name="other") as other:
        shop = other.actors("shops", Shop, hosts=1)["s"]
        body = f"""
            fetch = lambda: len(x.stock({LARGE})) / (context().attempt - 1)
            return await step.options(attempts=2, pause_s=0)(fetch)
        """
        assert start(body, shop).result(SOON_S) == LARGE
        assert shop.count() == 1


def test_the_child_of_a_parent_that_waits_can_be_deleted_or_retired(island, shops, start):
    parent = start(f"""
        await step(lambda: (note({SHOP}.pay.start().id), {SHOP}.pay(), hold("work")))
    """)
    outside.wait("work")
    shops.run("s", outside.notes[0]).delete(force=True)
    restore(island)
    island.retire("shops")
    outside.release("work")
    parent.result(SOON_S)
    restore(island)


def test_a_run_from_before_the_upgrade_keeps_its_keys(island, start, monkeypatch):
    outside.faults.add("paid")
    with monkeypatch.context() as patch:
        patch.setattr("paxos_ray.durable.workflows.journal.VERSION", 1)
        run = start("await step(lambda: (count(), note('paid')))")
        reaches(run, "failed")
    outside.faults.clear()
    run.retry()
    run.result(SOON_S)
    assert island.counter("sent").value() == 1


@pytest.fixture
def pollers(island, monkeypatch):
    monkeypatch.setattr(timer_runs, "MAX_FAILED_OF_TIMER", 2)
    return island.actors("pollers", Poller, hosts=1)


def failed_after(island, pollers, seconds):
    for _ in range(seconds):
        island.advance(1_000)
    return [run.id for run in pollers.runs("failed")]


def test_a_timer_keeps_only_its_latest_failed_runs(island, pollers):
    pollers["a"].begin("poll")
    second, first = failed_after(island, pollers, 2)
    restore(island)
    third, kept = failed_after(island, pollers, 1)
    assert kept == second
    assert third != first


def test_an_earlier_level_keeps_all_failed_runs(island, pollers, monkeypatch):
    monkeypatch.setattr(Feature, "JOURNALS_2", LEVEL + 1)
    pollers["a"].begin("poll")
    assert len(failed_after(island, pollers, 3)) == 3


def test_a_timer_removes_no_other_failed_run(island, pollers):
    pollers["a"].poll.start()
    for _ in range(3):
        pollers["a"].once()
        island.advance(1)
    pollers["a"].begin("one", "other")
    latest, *_ = failed_after(island, pollers, 1)
    pollers.run("a", latest).retry()
    assert len(failed_after(island, pollers, 4)) == 1 + 3 + 2 * 2


def test_the_failed_runs_of_all_timers_have_a_limit(island, pollers, monkeypatch):
    monkeypatch.setattr(timer_runs, "MAX_FAILED_OF_GROUP", 2)
    for key in "abc":
        pollers[key].begin("poll")
    assert len(failed_after(island, pollers, 3)) == 3, "the latest of each"


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_step_that_was_unloaded_in_a_queue_leaves_no_keys(
    island, deploy, monkeypatch, is_detached
):
    orders = deploy(
        f"""
        def pay():
            context().island.counter("paid").increment()
            if x: hold(x)
        await step.options(limit="model", detached={is_detached})(pay)
        """,
        limits={"model": paxos_ray.Limit(per_minute=1)},
    )
    orders["first"].place()
    run = orders["second"].place.start("paying")
    reaches(run, "waiting")
    island.kill_hosts()
    island.advance(70_000, hanging="pay")
    outside.wait("paying")
    if is_detached:  # another host adopts it
        island.kill_hosts()
    outside.release("paying")
    run.result(SOON_S)
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", 1)  # no room while any key is stored
    assert island.counter("paid").increment.options(idempotency_key="k")() == 3
