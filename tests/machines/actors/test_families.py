"""How a store passes a cancellation on to the children of a run."""

import pickle

import pytest

import paxos_ray
from paxos_ray.machines.actors import calls
from paxos_ray.machines.actors.calls import change_of
from paxos_ray.machines.actors.runs.families import SWEPT_PER_ENTRY
from paxos_ray.machines.actors.schema.rows import DEAD, FAILED, HANDLED
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    CANCELLED,
    END_RUN,
    PAUSED,
    WAITING,
    RunRow,
)
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.operations import REGISTRY
from tests.machines.actors.group import KEY, NAME, SLOT, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

PARENT = NAME, KEY, "parent", False
CANCEL_NUMBER = 2  # of its message, which follows that of the parent's start


class Family:
    """A waiting parent, and this many queued children in another group."""

    def __init__(self, count: int) -> None:
        self.shop = Shop(ScriptedLog())
        self.store = Store(self.shop).start()
        self.count = count
        self.commits = 0
        deployment = {"class": "Child", "methods": {"add": ""}, "max_waiting": 1_000}
        self.shop.send(("children", "actors.deploy", ("c", 0, deployment, 1)))
        self.store.change("start_run", KEY, "parent", "add", b"", b"", True)
        self.commit(WAITING, (1, HANDLED))
        starts = (
            ("actors.start_run", (f"s{n}", "id", "add", b"", b"", True)) for n in range(count)
        )
        self.shop.send(*(("children", "actors.for_parent", (PARENT, *each)) for each in starts))

    def commit(self, state: str, *attempts: tuple[int, int]) -> None:
        self.commits += 1
        host, epoch = self.store.fetch("epoch", SLOT)
        handled = [(SLOT, *attempt, "") for attempt in attempts]
        commit = host, [(SLOT, epoch, self.commits)], [], [], handled, *[[]] * 4
        row = RunRow(SLOT, KEY, "parent", "add", state, entries=(b"entry",))
        self.store.change("commit_with_items", commit, [], [row.plain()])

    def cancel(self) -> None:
        self.store.change("cancel_tree", KEY, "parent", False, False)

    def cancelled_after_an_entry(self) -> int:
        self.store.wait(1)
        return self.shop.replica.query("children", "actors.backlog", ())["waiting"] - self.count


def test_an_entry_cancels_few_of_many_children_and_nothing_stops_the_rest() -> None:
    family = Family(10 * SWEPT_PER_ENTRY)
    family.cancel()
    family.commit(CANCELLED, (CANCEL_NUMBER, HANDLED))
    assert family.cancelled_after_an_entry() == SWEPT_PER_ENTRY
    replica = family.shop.replica
    digest = replica.digest()
    replica.restore(pickle.loads(pickle.dumps(replica.snapshot())))
    assert replica.digest() == digest
    family.store.change("delete_run", KEY, "parent")
    counts = [family.cancelled_after_an_entry() for _ in range(10)]
    assert counts == [SWEPT_PER_ENTRY * min(n, 10) for n in range(3, 13)]
    assert replica._objects.messages.stores["children"].due() is None


@pytest.mark.parametrize("event", ["handled", "ended", "paused", "retired"])
def test_children_are_cancelled_only_after_their_parent(event: str) -> None:
    family = Family(3)
    family.cancel()
    family.commit(WAITING, (CANCEL_NUMBER, FAILED))
    assert family.cancelled_after_an_entry() == 0
    if event == "handled":
        family.commit(WAITING, (CANCEL_NUMBER, HANDLED))
    elif event == "retired":
        value_of(*family.shop.send((REGISTRY, "retire", (NAME,))))
    else:
        family.commit(CANCELLED if event == "ended" else PAUSED)
    assert family.cancelled_after_an_entry() == 3


def test_a_rejected_cancellation_reaches_no_child() -> None:
    family = Family(1)
    family.commit(PAUSED)
    with pytest.raises(paxos_ray.WrongRunState):
        family.cancel()
    family.commit(CANCELLED)
    assert family.cancelled_after_an_entry() == 0


@pytest.mark.parametrize(
    "arguments",
    [
        (PARENT[:3], "actors.deliver", (KEY, "add", b"", 0, 0)),
        (PARENT, "actors.delete_run", (KEY, "parent")),
        (PARENT, "actors.deliver", ()),
    ],
)
def test_a_malformed_start_changes_nothing(arguments: tuple[object, ...]) -> None:
    family = Family(1)
    before = family.store.ask("summary")
    with pytest.raises(paxos_ray.InvalidArguments):
        family.store.change("for_parent", *arguments)
    assert family.store.ask("summary") == before


def is_joined(family: Family, group: str, key: str) -> bool:
    start = change_of(group, calls.Store.start_run, key, "new", "add", b"", b"", True, joins=True)
    _, id = value_of(*family.shop.send(start))
    return id != "new"


@pytest.mark.parametrize("order", [CANCEL_RUN, END_RUN])
@pytest.mark.parametrize("state", [WAITING, PAUSED])
def test_a_run_is_not_joined_while_its_cancellation_is_in_flight(order: str, state: str) -> None:
    family = Family(1)
    family.commit(state)
    for group, key, id in ((NAME, KEY, "parent"), ("children", "s0", "id")):  # the child is queued
        assert is_joined(family, group, key)
        family.shop.send((group, "actors.notify_run", (key, id, order, b"", True)))
        assert not is_joined(family, group, key)


@pytest.mark.parametrize("is_sweeping", [False, True])
def test_a_descendant_is_not_joined_before_the_cancellation_reaches_it(is_sweeping: bool) -> None:
    family = Family(5 * SWEPT_PER_ENTRY)
    last_child = f"s{family.count - 1}"
    for key, is_cleanup in (("sgrandchild", False), ("scleanup", True)):
        parent = "children", last_child, "id", is_cleanup
        start = "actors.start_run", (key, "id", "add", b"", b"", True)
        family.shop.send(("children", "actors.for_parent", (parent, *start)))
    family.cancel()
    if is_sweeping:
        family.commit(CANCELLED, (CANCEL_NUMBER, HANDLED))
    assert not is_joined(family, "children", "sgrandchild")
    assert not is_joined(family, "children", last_child)
    assert is_joined(family, "children", "scleanup")


def test_a_cancellation_that_a_failed_run_missed_does_not_outlast_its_retry() -> None:
    deployment = {"class": "Cart", "methods": {"add": ""}, "workflows": ["add"], "max_waiting": 9}
    family = Family(0)
    family.store.change("notify_run", KEY, "parent", CANCEL_RUN, b"", False)
    family.commit("failed", (CANCEL_NUMBER, DEAD))
    family.store.change("deploy", "h", 1, deployment, 1)
    family.store.change("retry_run", KEY, "parent")
    assert is_joined(family, NAME, KEY)
