"""A run that continues as new drops its oldest output when it must."""

import pickle

import pytest

import paxos_ray
from paxos_ray.durable.runtime import activations
from paxos_ray.island.viewer import Viewer
from paxos_ray.machines.actors.runs import journals
from paxos_ray.machines.level import LEVEL, Feature
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

LIMIT_BYTES = 100_000

# Each round emits two lines of 10 kB, and the last one waits for a signal.
ENDLESS = """
    done, rounds, where = x
    def talk():
        for line in (2 * done + 1, 2 * done + 2):
            context().emit((line, bytes(10_000)))
    if done == rounds:
        return await context().receive("end")
    if where == "method":
        talk()
    await step.options(detached=where == "detached")(str if where == "method" else talk)
    context().continue_as_new((done + 1, rounds, where))
"""


@pytest.fixture(autouse=True)
def small_limit(monkeypatch):
    for module in (activations, journals):
        monkeypatch.setattr(module, "MAX_RUN_BYTES", LIMIT_BYTES)


def ended(run):
    run.signal("end")
    run.result(SOON_S)
    return run


@pytest.mark.parametrize("where", ["method", "step", "detached"])
def test_offsets_stay_and_a_late_reader_learns_of_the_gap(island, start, caplog, where):
    run = ended(start(ENDLESS, (0, 12, where)))
    output = list(run.follow())
    assert [(each.offset, each.value[0]) for each in output] == [(n, n) for n in range(16, 25)]
    assert [each.dropped for each in output] == [15] + 8 * [0]
    assert caplog.text.count("skips offsets 1 to 15") == 1
    assert [next(run.follow(after)).dropped for after in (14, 15, 20)] == [1, 0, 0]
    assert (run.status().outputs, run.history().dropped_outputs) == (24, 15)
    assert island.actors("orders").status().size_bytes < 1.2 * LIMIT_BYTES


def test_nothing_is_dropped_while_it_fits(start):
    run = ended(start(ENDLESS, (0, 4, "method")))
    assert [each.offset for each in run.follow()] == list(range(1, 9))


def test_a_journal_displaces_old_output_after_a_snapshot_and_a_kill(island, start):
    run = start("""
        if not x:
            for _ in range(9): context().emit(bytes(10_000))
            context().continue_as_new(True)
        await context().receive("go")
        await step(bytes, 95_000)
        await context().receive("end")
    """)
    reaches(run, "waiting")
    with island._server._lock:
        replica = island._server._replica
        replica.restore(pickle.loads(pickle.dumps(replica.snapshot())))
    island.kill_hosts()
    run.signal("go")
    island.advance(0)
    assert [(each.offset, each.dropped) for each in ended(run).follow()] == [(9, 8)]
    run.delete()
    assert "old output" not in replica._objects.messages.stores["orders"].snapshot()


def test_the_output_since_the_last_continuation_is_never_dropped(start):
    run = start("""
        context().emit("old" if x is None else "new")
        if x is None: context().continue_as_new(True)
        while True:
            await step(lambda: context().emit(bytes(30_000)))
    """)
    with pytest.raises(paxos_ray.TooLarge):
        run.result(SOON_S)
    first = next(run.follow())
    assert (first.offset, first.value, first.dropped) == (2, "new", 1)


def test_a_reader_of_an_earlier_release_gets_no_wrong_offsets(island, start):
    run = ended(start(ENDLESS, (0, 12, "method")))
    with pytest.raises(paxos_ray.WrongRunState, match="after=15"):
        Viewer(island).read("orders", "actors.run_page", "sa", run.id, True, 14)
    *_, rows = Viewer(island).read("orders", "actors.run_page", "sa", run.id, True, 15)
    assert len(rows) == 9


def test_nothing_is_dropped_below_its_feature_level(start, monkeypatch):
    monkeypatch.setattr(Feature, "DROPPED_OUTPUT", LEVEL + 1)
    run = start(ENDLESS, (0, 12, "method"))
    with pytest.raises(paxos_ray.TooLarge):
        run.result(SOON_S)
    assert next(run.follow()).offset == 1
