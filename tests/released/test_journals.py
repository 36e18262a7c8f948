"""Runs of earlier releases continue. `journal-1` has a group of release 0.9.0 and its source, with
one run that waits for its signal. `journals.py` wrote `journal-2`."""

from __future__ import annotations

import pickle
from datetime import timedelta

import pytest

from paxos_ray import Limit, check_runs, testing
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.processes import Process
from tests.released import batches, contents, outputs, pinned, trainings
from tests.released.groups import Placeholder, adopt, resume
from tests.released.journals import FOLDER, RESULTS
from tests.released.shop import HERE
from tests.support.soon import SOON_S, until


def test_a_run_is_replayed_without_repeating_anything(source_of):
    file = HERE / "journal-1" / "orders.pickle"
    with testing.island() as island:
        run = (
            resume(island, file, source_of(file).Order)["ann"]
            .place.options(run_id="first")
            .start("rope")
        )
        run.signal("go", 7)
        assert run.result(SOON_S) == ("rope", True, 7)
        assert [len(step.attempts) for step in run.steps()] == [1, 2, 1]
        assert (len(list(run.follow())), island.counter("sales").value()) == (1, 0)


def test_runs_of_version_2_are_replayed_without_repeating_anything(source_of):
    file = FOLDER / "orders.pickle"
    with testing.island() as island:
        orders = resume(island, file, source_of(file).Order)
        for name, result in RESULTS.items():
            run = orders.run(name, name)
            steps = run.steps()
            run.signal("go", None)
            assert run.result(SOON_S) == result
            assert run.steps() == steps
        island.advance(0)  # for any messages
        assert island.counter("sales").value() == 0


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("visits: int = 0", "visits: int = 7", ""),
        ('"tar", 2', '"tar", 3', "Cart.articles[1] in the argument `cart`"),
        ("1.5", "2.5", "SimpleNamespace.tags['b'] in"),
        ("arange(3)", "arange(4)", "Cart.weights in"),
        ('"sent"', '"kept"', "a message to"),
        ("price=5", "price=4", "it differs in the argument `price`"),
    ],
)
def test_runs_of_version_3_have_the_contents_that_they_had(source_of, old, new, error):
    with testing.island(replay=False) as island:
        orders = resume(island, contents.FILE, source_of(contents.FILE).Order)
        check = check_runs(orders, source_of(contents.FILE, old, new).Order)
        assert [error in run.error for run in check.problems] == ([True] if error else [])
        run = orders.run("a", "first")
        run.signal("go", None)
        assert run.result(SOON_S) == 11


@pytest.mark.parametrize(
    ("old", "new", "fits"),
    [
        ("SMS to", "text to", True),
        ("Sms, Mail", "Mail, Sms", False),
        ("Mail", "Letter", False),  # only its bytecode, of Python 3.11, would show that it moved
    ],
)
def test_runs_of_version_4_have_the_functions_that_they_had(source_of, old, new, fits):
    with testing.island() as island:
        notices = resume(island, contents.NOTICES, source_of(contents.NOTICES).Notice)
        changed = source_of(contents.NOTICES, old, new).Notice
        assert check_runs(notices, changed).has_passed == fits
        run = notices.run("a", "first")
        run.signal("go", None)
        assert run.result(SOON_S) == ["mail to ann", "SMS to ann", "mail to ann"]


def test_a_run_of_version_5_continues(source_of):
    with testing.island() as island:
        receipts = resume(island, contents.RECEIPTS, source_of(contents.RECEIPTS).Receipt)
        run = receipts.run("a", "first")
        run.signal("go", None)
        assert run.result(SOON_S) == ["1 at CET", {"text": "1 at"}]


def test_an_undo_of_version_3_keeps_waiting_for_its_child(source_of):
    with testing.island(replay=False) as island:
        trips = resume(island, contents.TRIPS, source_of(contents.TRIPS).Trip)
        run = trips.run("a", "first")
        with pytest.raises(TimeoutError):
            run.result(0.5)
        trips.run("hotel", "child").signal("go", None)
        assert run.result(SOON_S) == "completed"


@pytest.mark.parametrize("file", trainings.FILES, ids=lambda file: file.parent.name)
def test_steps_resume_from_their_checkpoints_and_outcomes(source_of, file):
    with testing.island() as island:
        group = resume(island, file, source_of(trainings.FILES[0]).Training)
        results = {name: group.run(name, name).result(SOON_S) for name in trainings.RESULTS}
        assert results == trainings.RESULTS
        assert island.counter("starts").value() == 0
        assert [item.value for item in group.run("detached", "detached").follow()] == ["begun"]


def test_output_and_checkpoints_say_which_values_still_count(source_of):
    with testing.island() as island:
        run = resume(island, outputs.FILE, source_of(outputs.FILE).Report).run("a", "first")
        assert [(each.value, each.keep) for each in run.follow(timeout_s=SOON_S)] == [
            ("page 1", None),
            ("draft", None),
            ("page 2", 1),
            ("draft", None),
            ("page 3", 2),
        ]


def test_runs_continue_with_their_limits_labels_children_and_schedules(source_of):
    with testing.island() as island:
        group = resume(island, batches.FILE, source_of(batches.FILE).Batch)
        parent, child = group.run("parent", "p"), group.run("child", "c")
        assert [each.waiting for each in group.status().limits.values()] == [1, 1]
        island.actors("batches", limits={"model": Limit()})
        assert (parent.result(SOON_S), child.result(SOON_S)) == ([1, 2], "child")
        assert [step.label for step in parent.steps()] == ["file 1", "file 2"]
        assert child.parent() == parent
        island.advance(timedelta(days=2))
        assert island.counter("nights").value() >= 1
        assert [timer.cron for timer in group.inspect("clock").timers] == ["30 2 * * *"]


def test_pinned_runs_finish_once_they_are_moved_to_their_code(source_of):
    """Their own versions are bytecode of Python 3.11."""
    with testing.island() as island:
        orders = adopt(island, "orders", pickle.loads(pinned.FILE.read_bytes()))
        assert [(run.version, bool(run.misfit)) for run in orders.runs()] == [(2, False), (1, True)]
        for release in (1, 2):
            module = source_of(pinned.FILE, "class Order", f"RELEASE = {release}\nclass Order")
            island.actors("orders", module.Order)
            assert orders.move_runs(release).moved == 1
            orders.run(release, "first").signal("go")
            assert orders.run(release, "first").result(SOON_S) == f"rope of release {release}"


def test_the_open_runs_of_earlier_releases_have_the_code_of_the_upgrade(source_of):
    file = FOLDER / "orders.pickle"
    with testing.island() as island:
        orders = adopt(island, "orders", pickle.loads(file.read_bytes()))
        waiting = orders.runs("waiting")
        (version,) = {run.version for run in waiting}
        assert orders.status().versions == {version: {"open": len(waiting), "failed": 0}}
        island.actors("orders", Placeholder)
        name, result = next(iter(RESULTS.items()))
        run = orders.run(name, name)
        run.signal("go", None)
        until(lambda: run.status().state == "paused")
        island.actors("orders", source_of(file).Order)
        assert run.result(SOON_S) == result
        assert orders.status().versions[version]["open"] == len(waiting) - 1


def test_a_process_is_stored_as_release_0_13_stores_it():
    fields = (*Entry("begin")[:25], ("10.0.0.3", 7, b"\xab\xcd", b"\x0a"))
    process = Process("10.0.0.3", 7, node_id="abcd", worker="0a")
    assert pickle.loads(Entry("begin", process=process.pack()).pack()) == fields
    assert Process.unpack(Entry.unpack(pickle.dumps(fields)).process) == process
