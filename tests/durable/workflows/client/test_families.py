"""Runs know their parents and children, and are cancelled as a tree."""

import pytest

import paxos_ray
from paxos_ray.machines.actors.runs import families
from tests.durable import outside
from tests.durable.families import (
    WAYS,
    Node,
)
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


@pytest.fixture
def parents(island):
    return island.actors("parents", Node, hosts=1, keep_runs_s=10)


@pytest.fixture
def children(island):
    return island.actors("children", Node, hosts=1)


def children_of(run, count=1):
    until(lambda: len(run.children()) == count)
    return run.children()


def states(island, *runs):
    island.advance(0, hanging="use")
    return [run.status().state for run in runs]


@pytest.mark.parametrize("way", WAYS)
def test_a_child_is_known_and_cancelled_however_it_was_started(parents, children, way):
    root = parents["a"].bear.start((children["b"], "bear"), way, (parents["c"], "wait"), "start")
    (child,) = children_of(root)
    (grandchild,) = children_of(child)
    assert (child.group, child.key, grandchild.key) == ("children", "b", "c")
    assert [run.parent() for run in (root, child, grandchild)] == [None, root, child]
    assert root.cancel(children=True)
    for run in (root, child, grandchild):
        reaches(run, "cancelled")


@pytest.mark.parametrize("way", WAYS)
def test_only_force_cancels_a_child_for_cleaning_up(island, parents, children, way):
    root = parents["a"].clean_up.start(children["b"], children["cleaner"], way)
    children_of(root)
    root.cancel(children=True)
    child, cleaner = children_of(root, 2)
    reaches(child, "cancelled")
    root.cancel(children=True)
    assert states(island, cleaner) == ["waiting"]
    root.cancel(children=True, force=True)
    reaches(cleaner, "cancelled")


@pytest.mark.parametrize("way", ["start", "send", "step calls"])
def test_a_child_behind_a_busy_actor_is_cancelled(island, parents, children, way):
    busy = children["b"].wait.start()
    root = parents["a"].bear.start((children["b"], "wait"), way)
    island.advance(0)
    root.cancel(children=True)
    assert states(island, root) == ["cancelled"]
    busy.signal("go")
    children["b"].plain()
    island.advance(0)
    assert {run.state for run in children.runs()} <= {"completed", "cancelled"}
    assert root._family().total == len(root.children()) == (way != "send")


def test_the_default_leaves_children_and_a_finished_run_leads_to_them(island, parents, children):
    root = parents["a"].bear.start((children["b"], "leave"), "start", parents["c"])
    (child,) = children_of(root)
    (grandchild,) = children_of(child)
    root.cancel()
    assert states(island, root, child, grandchild) == ["cancelled", "completed", "waiting"]
    assert not root.cancel(children=True)
    assert states(island, child, grandchild) == ["completed", "cancelled"]


def test_a_start_that_arrives_after_the_cancellation_is_cancelled(parents, children):
    root = parents["a"].bear_late.start(children["b"])
    outside.wait("late")
    root.cancel(children=True)
    reaches(root, "cancelled")
    outside.release("late")
    reaches(*children_of(root), "cancelled")


@pytest.mark.parametrize("is_due", [False, True])
def test_a_delayed_message_is_cancelled_unless_it_is_for_a_plain_method(
    island, parents, children, is_due
):
    root = parents["a"].remind.start(children["b"])
    island.advance(1_000 * is_due)
    assert len(root.children()) == is_due
    root.cancel(children=True)
    island.advance(0)
    assert children.waiting() == (not is_due)
    island.advance(1_000)
    assert [run.state for run in children.runs()] == ["cancelled"] * is_due
    assert children.waiting() == 0


def test_a_run_that_continues_keeps_its_children_and_can_have_more(island, parents, children):
    root = parents["a"].go_on.start(children)
    root.signal("go")
    children_of(root, 2)
    root.cancel(children=True)
    assert states(island, *children_of(root, 3)) == ["cancelled", "cancelled", "waiting"]


def test_a_run_that_is_retried_can_have_more_children(island, parents, children):
    outside.faults.add("fault")
    root = parents["a"].fail_once.start(children)
    reaches(root, "failed")
    root.cancel(children=True)
    outside.faults.clear()
    root.retry()
    assert states(island, *children_of(root, 2)) == ["cancelled", "waiting"]


def test_only_the_run_that_has_created_a_child_is_its_parent(island, parents, children):
    first, second = (parents[key].leave.options(run_id="p") for key in "ab")
    root = first.start(children["b"])
    (child,) = children_of(root)
    other = second.start(children["b"])
    other.result(SOON_S)
    other.cancel(children=True)
    assert (states(island, child), other.children(), child.parent()) == (["waiting"], [], root)

    child.cancel()
    reaches(child, "cancelled")
    child.delete()
    assert children["b"].wait.options(run_id="c").start() == child
    root.cancel(children=True)
    assert (states(island, child), root.children(), child.parent()) == (["waiting"], [], None)


@pytest.mark.parametrize("end", ["deleted", "expired", "retired"])
def test_a_later_run_with_the_names_of_a_parent_is_not_the_parent(island, parents, children, end):
    root = parents["a"].leave.options(run_id="p").start(children["b"])
    (child,) = children_of(root)
    if end == "deleted":
        root.delete()
    elif end == "expired":
        island.advance(11_000)
    else:
        island.retire("parents")
        parents = island.actors("parents", Node, hosts=1)
    assert child.parent() is None
    root = parents["a"].wait.options(run_id="p").start()
    root.cancel(children=True)
    assert (states(island, child), root.children(), child.parent()) == (["waiting"], [], None)


def test_the_children_of_a_retired_group_are_gone(island, parents, children):
    root = parents["a"].bear.start((children["b"], "wait"), "start")
    children_of(root)
    island.retire("children")
    assert root.children() == []
    root.cancel(children=True)
    reaches(root, "cancelled")


def test_a_plain_method_of_another_actor_starts_no_child(parents, children):
    root = parents["a"].ask.start(children["b"], children["c"])
    root.result(SOON_S)
    assert (len(children.runs()), root.children()) == (1, [])


def test_many_children_are_listed_and_cancelled_through_a_kill_and_a_snapshot(
    island, parents, children, monkeypatch
):
    monkeypatch.setattr(families, "SWEPT_PER_ENTRY", 2)
    monkeypatch.setattr("paxos_ray.durable.workflows.client.relatives.PAGE_ENTRIES", 4)
    root = parents["a"].bear_many.start(children, 12)
    found = children_of(root, 12)
    assert [run.key for run in found] == list(range(12))
    root.cancel(children=True)
    restore(island)
    island.kill_hosts()
    assert set(states(island, root, *found)) == {"cancelled"}


def test_a_workflow_cancels_a_tree_with_a_message(island, parents, children):
    root = parents["a"].bear.start((children["b"], "wait"), "start")
    (child,) = children_of(root)
    stopper = parents["stopper"].stop.start(root)
    reaches(child, "cancelled")
    island.kill_hosts()
    island.advance(1_000)
    assert stopper.result(SOON_S) is None


def test_a_circle_of_calls_is_found_while_a_run_cleans_up(island, parents, children):
    root = parents["x"].circle.start(children["y"], parents["x"])
    reaches(root, "waiting")
    root.cancel()
    with pytest.raises(paxos_ray.CircularCall):
        root.result(SOON_S)


def test_bad_input_changes_nothing(island, parents):
    root = parents["a"].wait.start()
    with pytest.raises(paxos_ray.InvalidArgument, match="children"):
        root.cancel(children="yes")
    unknown = parents.run("a", "unknown")
    for ask in (unknown.parent, unknown.children, lambda: unknown.cancel(children=True)):
        with pytest.raises(paxos_ray.UnknownRun):
            ask()
    assert states(island, root) == ["waiting"]


def test_children_that_wait_for_max_runs_are_cancelled(island, parents):
    children = island.actors("children", Node, hosts=1, max_runs=1)
    root = parents["a"].bear_many.start(children, 3)
    found = children_of(root, 3)
    assert sorted(states(island, *found)) == ["queued", "queued", "waiting"]
    root.cancel(children=True)
    assert states(island, *found) == ["cancelled"] * 3
