"""How a store passes a cancellation on to the children of a run."""

from __future__ import annotations

import pickle

import pytest

import paxos_ray
from paxos_ray.machines import value_of
from paxos_ray.machines.actors.runs.families import SWEPT_PER_ENTRY
from paxos_ray.machines.actors.schema.rows import FAILED, HANDLED
from paxos_ray.machines.actors.schema.run_rows import CANCELLED, PAUSED, WAITING, RunRow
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


def test_a_refused_cancellation_reaches_no_child() -> None:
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
