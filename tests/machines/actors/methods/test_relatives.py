"""What parents, children and holders mean for retries, cancellations and deletions."""

import pytest

from paxos_ray.machines.actors.runs.dependencies import RUN_HANDLE
from paxos_ray.machines.actors.runs.values import PLACEHOLDER, key_of_value
from paxos_ray.machines.actors.schema.dependency_rows import (
    CLEANING_UP,
    ERROR_DELIVERED,
    FAILED_BEFORE_UPGRADE,
    GIVEN_UP,
    PARENT_FIRST,
    RETAINED,
    WAS_CANCELLED,
    RunDependencies,
)
from paxos_ray.machines.actors.schema.retention_rows import (
    STEP,
    id_of_keyed_run,
    tag_of,
    with_holder,
)
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    CANCELLED,
    COMPLETED,
    CONTINUED,
    END_RUN,
    FAILED,
    NOTE,
    PAUSED,
    QUEUED,
    RUNNING,
    WAITING,
)
from paxos_ray.machines.actors.schema.search_rows import RunFilter
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import InvalidArguments, WrongRunState
from paxos_ray.machines.level import LEVEL, Feature
from tests.machines.actors.methods.played import Run


def retry_child(parent, child):
    return child.group.change("retry_child", parent.as_parent, *child.name)


def retry(run, may_move=True):
    run.to(FAILED).change("retry_for", None, may_move, None)
    run.begin()


def by_filter(run, method, *arguments, stage=()):
    return run.change("change_listed", stage, f"actors.{method}", (*run.name, *arguments))


@pytest.fixture
def parent(group):
    return group.begin("parent", attributes=("t", 3, (("a", "b"),)))


@pytest.fixture
def child(group, parent):
    return group.begin("child", parent=parent.as_parent)


def test_a_family_is_listed_in_pages_across_groups(new_group, group, parent, child):
    other = new_group("others")
    for owner, key in ((other, "b"), (other, "a"), (group, "z")):
        owner.start(key, parent=parent.as_parent)
    stranger = group.start("stranger")
    group.start("stranger", parent=parent.as_parent)
    group.change("adopt_run", stranger.as_parent, *stranger.name)
    group.change("adopt_run", stranger.as_parent, *child.name)
    assert stranger.ask("family", 1) == (None, [], 0, None)
    listed = []
    cursor = ()
    for _ in range(5):
        _, children, total, cursor = parent.ask("family", 1, *cursor)
        listed += [record[0] for _, record in children]
    assert (listed, total, cursor) == (["schild", "sz", "sb", "sa"], 4, None)
    assert child.ask("family", 1)[0] == ("jobs", parent.ask("run", False))
    assert child.dependencies == RunDependencies(may_go_on=True, ancestors=(1,))
    assert Run(other, "sa", "r").dependencies.ancestors == ()
    parent.to(COMPLETED).change("delete_run")
    group.start("parent")
    assert (child.ask("family", 1)[0], child.dependencies.ancestors) == (None, ())


@pytest.mark.parametrize("delay_ms", [0, 5])
@pytest.mark.parametrize("fate", ["begins", "is dropped", "is cancelled"])
def test_a_message_is_a_child_before_it_starts_its_run(group, parent, delay_ms, fate):
    size = group.summary("size")
    group.change("for_parent", parent.as_parent, "actors.post", ("sa", "work", b"", delay_ms, 9))
    assert parent.ask("family", 9)[1:3] == ([], 1)
    if fate == "is cancelled":
        parent.change("cancel_tree", False, False)
        group.take_mail(parent.key)
        group.wait()
        assert group.take_mail("sa") == ([] if delay_ms else ["work", CANCEL_RUN])
        assert parent.ask("family", 9)[2] == group.summary("bytes") == group.summary("timers") == 0
        return
    group.wait(delay_ms)
    (mail,) = group.mail("sa").values()
    if fate == "begins":
        child = Run(group, "sa", mail.id).begin()
        assert child.ask("run_with_version", False)[-1] == [("t", 3, ())]
        (found, _), _ = group.ask("find_runs", RunFilter(tenant="t").plain(), 9, 9, False)
        assert [key for key, *_ in found] == ["sa", parent.key]
        assert child.dependencies.ancestors == (1,)
        child.to(COMPLETED).change("delete_run")
    group.take_mail("sa")
    assert group.summary("size") == size


def test_a_cancellation_is_pending_even_if_it_is_older_than_the_run(group, parent):
    group.change("for_parent", parent.as_parent, "actors.post", ("sa", "work", b"", 0, 9))
    (mail,) = group.mail("sa").values()
    parent.change("cancel_tree", False, False)
    for _ in range(3):
        parent.signal()
    assert parent.ask("pending", 2) == (True, 2)
    group.take_mail(parent.key)
    assert parent.ask("pending", 2) == (False, 0)
    group.wait()
    child = Run(group, "sa", mail.id).to(RUNNING, entries=(b"begun",))
    assert child.ask("pending", 2) == (True, 0)
    group.take_mail("sa")
    assert child.ask("pending", 2) == (False, 0)


@pytest.mark.parametrize("force", [False, True])
def test_a_cancellation_spares_cleanups_unless_it_has_force(group, parent, child, force):
    order = [(END_RUN if force else CANCEL_RUN, b"")]
    cleanup = group.begin("cleanup", parent=parent.cleaning_up)
    below = group.begin("below", parent=child.as_parent)
    child.to(COMPLETED)
    assert parent.change("cancel_tree", force, False)
    parent.change("cancel_tree", False, False)
    parent.to(CONTINUED)
    assert group.start("early", parent=parent.as_parent).mail[1:] == []
    group.take_mail(parent.key)
    assert group.start("late", parent=parent.as_parent).mail[1:] == order
    parent.to(CONTINUED)
    assert (below.mail, cleanup.mail) == (order, order * force)
    assert group.start("anew", parent=parent.as_parent).mail[1:] == []


def test_a_filter_cancels_parents_first(group, parent, child):
    cleanup = group.begin("cleanup", parent=child.cleaning_up)
    assert by_filter(cleanup, "cancel_tree", False, False) == CLEANING_UP
    assert by_filter(parent, "notify_run", CANCEL_RUN, b"", False) == [True]
    assert by_filter(cleanup, "cancel_tree", True, False) == PARENT_FIRST
    with pytest.raises(WrongRunState, match="left as it is"):
        child.change("if_unchanged", (), "actors.cancel_tree", (*child.name, False, False))
    with pytest.raises(InvalidArguments):
        by_filter(child, "cancel_tree")
    parent.to(PAUSED)
    assert by_filter(cleanup, "notify_run", END_RUN, b"", False) == [True]
    parent.begin()
    for stage in ((1, RUNNING), (2, WAITING)):
        assert by_filter(child, "cancel_tree", False, False, stage=stage) == []
    assert by_filter(child, "cancel_tree", False, False, stage=(2, RUNNING)) == [True]


@pytest.mark.parametrize("level", [Feature.RETRIED_CHILDREN, LEVEL])
def test_a_child_is_retried_once_for_each_retry_of_its_parent(new_group, level):
    group = new_group(level=level)
    parent, stranger = group.begin("parent"), group.begin("stranger")
    child = group.begin("child", parent=parent.as_parent)
    assert retry_child(parent, child)
    for retries in (1, 2, 1):
        child.begin(FAILED)
        assert not retry_child(parent, child)
        for run in [parent, stranger] * retries:
            run.begin(FAILED).change("retry_run")
        assert not retry_child(stranger, child)
        assert not group.ask("is_failed_child", parent.cleaning_up, *child.name)
        assert retry_child(parent, child) and child.state == QUEUED


def test_a_step_plans_the_retry_of_a_child(group, parent, child):
    def plan(is_wanted):
        group.change("plan_retry", parent.as_parent, *child.name, is_wanted)
        return child.dependencies.may_go_on

    child.to(FAILED)
    assert plan(True) and group.summary("delivered") == 1
    assert retry_child(parent, child)
    assert child.begin(FAILED).dependencies.retry_obstacle == ""
    assert plan(True)
    child.change("notify_run", CANCEL_RUN, b"", False)
    assert not (plan(True) or retry_child(parent, child))
    child.change("retry_run")
    child.begin(FAILED)
    assert not (plan(False) or plan(True))
    retry(parent)
    assert not retry_child(parent, child)


@pytest.mark.parametrize("case", ["allowed", "not allowed", "deployed since", "further attempt"])
def test_a_pinned_child_moves_only_to_code_that_its_parent_was_allowed(group, parent, child, case):
    child.change("pin_run")
    child.to(FAILED)
    assert not parent.to(PAUSED).dependencies.may_move
    group.upgrade()
    assert parent.dependencies.may_move
    retry(parent, may_move=case != "not allowed")
    if case == "deployed since":
        group.upgrade(workflows=[])
    elif case == "further attempt":
        group.change("plan_retry", parent.as_parent, *child.name, True)
    assert retry_child(parent, child)
    assert child.version.is_moving == (case == "allowed")


def test_an_error_that_a_parent_received_raises_no_alarm_and_is_not_retried(group, parent):
    def alarm():
        return [key for key, *_ in group.summary("stuck")]

    first, second, last = (group.begin(key, parent=parent.as_parent).to(FAILED) for key in "abc")
    last.change("take_error", first.as_parent)
    assert (alarm(), group.summary("delivered")) == (["sc"], None)
    last.change("take_error", parent.as_parent)
    assert (alarm(), group.summary("delivered")) == (["sb"], 1)
    second.change("take_error", None)
    retry_child(parent, first)
    assert (alarm(), group.summary("delivered")) == ([], 3)
    assert by_filter(last, "retry_run") == ERROR_DELIVERED
    assert last.change("retry_for", None, True, ("jobs", "sc", "", False)) is None, "a timer"
    last.change("retry_for", None, True, None)
    first.change("retry_for", None, True, parent.as_parent)
    assert group.summary("delivered") == 1
    assert by_filter(last.begin(FAILED), "retry_run") == ERROR_DELIVERED
    assert by_filter(first.begin(FAILED), "retry_run") == [1]


def test_a_child_that_has_failed_before_the_upgrade_is_left_alone(new_group):
    group = new_group(level=Feature.DEPENDENT_RUNS - 1)
    parent = group.begin("parent")
    children = [group.begin(key, parent=parent.as_parent).to(FAILED) for key in "abc"]
    parent.to(FAILED)
    group.raise_level(LEVEL)
    children[0].change("take_error", None)
    assert by_filter(children[1], "retry_run") == FAILED_BEFORE_UPGRADE
    assert by_filter(parent, "retry_run") == [1]
    assert [key for key, *_ in group.summary("stuck")] == ["sb"]


@pytest.mark.parametrize("cause", ["undo", "cancelled", "cancelled after its failure"])
def test_work_stays_given_up_when_its_ancestors_are_deleted(group, parent, child, cause):
    below, sibling = (group.begin(key, parent=child.as_parent).to(FAILED) for key in "ab")
    cleanup = group.begin("cleanup", parent=child.cleaning_up).to(FAILED)
    assert below.dependencies.retry_obstacle == ""
    if cause == "undo":
        parent.change("give_up_children")
        later = group.begin("later", parent=parent.as_parent).to(FAILED)
        assert later.dependencies.retry_obstacle == ""
        later.change("delete_run")
        parent.to(COMPLETED)
    elif cause == "cancelled":
        parent.to(CANCELLED)
    else:
        parent.to(FAILED).change("notify_run", CANCEL_RUN, b"", False)
        assert parent.dependencies.retry_obstacle == WAS_CANCELLED
    for run in (parent, child.to(COMPLETED), sibling, below):
        assert [each.dependencies.retry_obstacle for each in (below, cleanup)] == [GIVEN_UP, ""]
        run.change("delete_run")
    cleanup.change("delete_run")
    assert group.summary("size") == 0


@pytest.mark.parametrize("end", [COMPLETED, CANCELLED, CONTINUED, "deleted"])
def test_a_run_expires_only_when_its_last_holder_has_let_go(new_group, end):
    group = new_group(keep_runs_s=1, keep_failed_runs_s=2)
    holders = group.begin("a"), group.begin("b")
    for holder in holders:
        runs = [group.start(state, holder=holder.holder) for state in (COMPLETED, FAILED)]
    runs[0].begin(COMPLETED)
    runs[1].begin(FAILED)
    for holder in holders:
        holder.to(CONTINUED, children=("r",))
        group.wait(5_000)
        assert [by_filter(run, "delete_run") for run in runs] == [RETAINED] * 2
        assert runs[0].ask("is_held_by_run")
        if end == "deleted":
            holder.to(FAILED).change("delete_run")
        else:
            holder.to(end)
    group.wait()
    assert not any(run.exists for run in runs)


def test_a_retained_run_is_deleted_by_its_holder_forcibly_or_later(group, parent):
    runs = [group.begin(key, holder=parent.holder).to(FAILED) for key in "abcde"]
    with pytest.raises(WrongRunState, match="was not deleted"):
        runs[0].change("delete_run")
    assert runs[0].change("delete_for", False, parent.as_parent)
    assert runs[1].change("delete_for", True, None)
    assert runs[2].change("delete_for", False, ("jobs", "sc", "", False)) is None
    runs[3].change("delete_if_ended")
    runs[4].change("delete_if_ended")
    runs[4].change("retry_run")
    assert not group.start("b").ask("is_held_by_run")
    group.change("set_retention", {"keep_runs_s": 50, "keep_failed_runs_s": 50})
    group.wait()
    assert [run.exists for run in runs] == [False, True, True, True, True]
    parent.to(COMPLETED)
    assert not group.start("late", holder=parent.holder).ask("is_held_by_run")
    assert [run.exists for run in runs] == [False, True, False, False, True]


def test_a_run_that_returns_a_handle_leaves_its_runs_to_its_parent(group, parent, child):
    options = {"parent": child.as_parent, "holder": child.holder}
    early = group.begin("early", **options)
    called = Run(group, "scalled", "r").begin()
    group.change("adopt_run", child.as_parent, *called.name)
    child.to(COMPLETED, reply=RUN_HANDLE)
    runs = early, called, group.begin("late", **options)
    assert all(run.ask("is_held_by_run") for run in runs)
    parent.to(COMPLETED)
    group.wait()
    assert not any(run.ask("is_held_by_run") for run in runs)


@pytest.mark.parametrize("level", [Feature.JOURNALS_2 - 1, Feature.JOURNALS_2, LEVEL])
def test_a_step_retains_the_key_and_the_run_of_its_call(new_group, level):
    group = new_group(level=level, keep_runs_s=1)
    parent = group.begin("parent")
    tag = tag_of("step")
    key = with_holder("key", parent.holder + tag)
    called = Run(group, "sa", id_of_keyed_run(key, bytes(16)))
    group.commit("sa", [called.row(COMPLETED)], results=[(key, 10, bytes(16), b"reply")])
    group.wait(5_000)
    is_stored = group.fetch("result or quota", key) == (bytes(16), b"reply")
    assert called.exists == is_stored == (level >= Feature.JOURNALS_2)
    parent.to(RUNNING, spent=(("jobs", key), (STEP, tag)))
    group.wait()
    assert not called.exists and group.fetch("result or quota", key) is True


def test_a_step_that_has_let_go_retains_no_key_that_arrives_late(group, parent):
    def arrive(name):
        key = with_holder(name, parent.holder + tag)
        group.commit("sa", results=[(key, 10, bytes(16), b"reply")])
        return key

    tag = tag_of("step")
    key = arrive("key")
    child = group.start("a", holder=parent.holder + tag)
    assert parent.ask("held_keys", [tag]) == [(tag, "jobs", "2:sar"), (tag, "jobs", key)]
    late = with_holder("late", parent.holder + tag)
    parent.to(RUNNING, spent=(("jobs", late), ("jobs", key), (STEP, tag)))
    arrive("late")
    assert parent.ask("held_keys", [tag]) == [] and child.ask("is_held_by_run")


def test_a_large_value_stays_while_any_run_has_or_shares_it(group):
    def values():
        rows, _ = group.shop.replica.query("large values", "map.prefix", ("/",))
        return {reference for _, reference, _ in rows}

    def stored(name):
        return b"Stored" + key_of_value(owner.holder, name * 40).encode()

    value_of(*group.shop.send(("large values", "map.put", ("key", 1))))
    owner, other, third = (group.begin(key) for key in "abc")
    for name in "0123456":
        owner.change("keep_value", name * 40, name, "", ())
    Run(group, "sa", "gone").change("keep_value", "f" * 40, "f", "", ())
    owner.change("share_values", [key_of_value(owner.holder, "5" * 40)], "0" * 40)
    other.signal(stored("0"))
    other.to(RUNNING, entries=(stored("1"),)).to(NOTE, entries=(stored("2"),))
    owner.to(CONTINUED, children=("3" * 40,), entries=(PLACEHOLDER + b"4" * 40,))
    assert values() == set("012345")
    group.change("start_run", "sd", "r", "work", stored("3"), b"", True)
    owner.to(COMPLETED).change("delete_run")
    third.to(FAILED).signal(stored("1"), is_committed=True)
    other.begin().to(CONTINUED, entries=(stored("2"),))
    assert values() == set("123")
    third.change("delete_run")
    assert values() == set("23")


def test_a_run_shares_the_value_of_another_but_not_its_own(group):
    value_of(*group.shop.send(("large values", "map.put", ("key", 1))))
    runs = group.begin("a"), group.begin("b")
    for run in runs:
        run.change("keep_value", "0" * 40, "reference", "", ())
    for owners, count in ((runs, 0), (runs[::-1], 4)):
        for run, owner in zip(runs, owners, strict=True):
            run.change("share_values", [key_of_value(owner.holder, "0" * 40)], "")
        assert group.shop.replica.query("large values", "map.count", ("/shared",)) == count
