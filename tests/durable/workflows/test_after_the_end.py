"""What comes after the end of a run, a step or an attempt neither piles up nor alters a replay."""

import pytest

import paxos_ray
from paxos_ray.durable.runtime import activations
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.machines.actors.runs import transitions
from tests.durable import outside
from tests.durable.ballast import fill
from tests.durable.runs import attempts, ignores_unheard_errors, reaches
from tests.durable.shops import LARGE, TWO_DAYS, ReplicatedShop
from tests.durable.snapshots import restore
from tests.support.soon import until

pytestmark = ignores_unheard_errors


class Ticker:
    def begin(self, run):
        paxos_ray.context().every(1_000, self.tick, run)

    def tick(self, run):
        run.signal("tick", bytes(100_000))


@pytest.mark.parametrize("body", ["return", "raise Declined"])
@pytest.mark.parametrize("kept", [0, 2], ids=["full island", "many signals"])
def test_signals_do_not_pile_up_in_a_finished_run(island, start, monkeypatch, body, kept):
    run = start(body)
    island.advance(0)
    island.actors("tickers", Ticker, hosts=1)["t"].begin(run)
    if kept:
        monkeypatch.setattr(transitions, "MAX_LATE_SIGNALS", kept)
    else:
        fill(island)
    island.advance(5_000)
    assert run.status().unread_signals == 5
    assert island.actors("orders").status().size_bytes // 100_000 == kept


@pytest.mark.parametrize("attempts", [1, 2])
def test_a_call_that_is_applied_after_its_step_leaves_no_result(island, start, has_room, attempts):
    shop = island.deploy("shop", ReplicatedShop)
    run = start(
        f"""
        def order():
            x.stock.options(delay_ms=1_000).send({LARGE})
            if context().attempt < {attempts}: raise Declined
        await step.options(attempts=2, pause_s=0)(order)
        await context().receive("end")
        """,
        shop,
    )
    island.advance(0)
    restore(island)
    island.advance(TWO_DAYS)
    assert shop.count() == 1
    assert has_room()
    run.signal("end")
    island.advance(0)
    assert "held keys" not in island._server._replica.snapshot()


def test_each_replay_gives_the_method_the_same_late_result():
    key = "book:digest:1"
    read = [
        Entry(journal.START, journal.seed_for(2, "ab")),
        Entry(journal.BEGIN, began=(key,)),
        Entry(journal.FAILED_ATTEMPT, key, began=(key,)),
        Entry(journal.ERROR, key),
        Entry(journal.LATE, key, b"first", number=1),
        Entry(journal.RETRY),
    ]
    used = History(map(Entry.pack, read)).late[key]
    # The second attempt ends between the read of the journal and the commit of the replay.
    added = [Entry(journal.LATE, key, b"second", number=2), used._replace(payload=b"")]
    assert History(map(Entry.pack, read + added)).entries[-1] == used


def test_late_results_count_toward_the_journal_limit(island, start, monkeypatch):
    monkeypatch.setattr(activations, "MAX_RUN_BYTES", LARGE)
    run = start(f"""
        def fetch():
            from tests.durable import outside
            outside.hold("fetch")
            return bytes({LARGE})
        task = asyncio.create_task(step(fetch))
        while True:
            await context().receive("cancel")
            task.cancel()
    """)
    outside.wait("fetch")
    run.signal("cancel")
    reaches(run, "waiting")
    outside.release("fetch")
    # `advance` does not wait for a step that was cancelled.
    until(lambda: any(is_late for step in attempts(run) for _, is_late in step))
    run.signal("cancel")
    island.advance(0)
    assert "TooLarge" in (run.status().error or "")
