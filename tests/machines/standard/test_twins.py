"""Each standard object agrees with its model, for any calls, session closures and restores."""

from collections.abc import Callable

import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test

from paxos_ray.core.position import Position
from paxos_ray.machines.standard.barrier import Barrier
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.standard.election import Election
from paxos_ray.machines.standard.list import List
from paxos_ray.machines.standard.lock import Lock
from paxos_ray.machines.standard.map import Map
from paxos_ray.machines.standard.permits import Grants
from paxos_ray.machines.standard.queue import Queue
from paxos_ray.machines.standard.semaphore import Semaphore
from paxos_ray.machines.standard.sequence import Sequence
from paxos_ray.machines.standard.set import Set
from tests.core.harness import plant
from tests.machines.standard.calls import CHANGES, QUERIES, calls
from tests.machines.standard.twins import SESSIONS, Twins
from tests.simulator.workloads.models import READS

KINDS = (Barrier, Election, List, Lock, Map, Queue, Semaphore, Sequence, Set)
EXAMPLES = 40
sessions = st.sampled_from(SESSIONS)


def driven(machine: type[Standard]) -> type[RuleBasedStateMachine]:
    """Return the state machine with which hypothesis tests that kind."""

    class Driven(RuleBasedStateMachine):
        def __init__(self) -> None:
            super().__init__()
            self.twins = Twins(machine)

        @rule(session=sessions, call=calls(CHANGES[machine.kind]), again=st.integers(1, 2))
        def call(self, session: Position, call: tuple, again: int) -> None:
            for _ in range(again):
                self.twins.call(session, *call)

        @rule(queries=st.lists(calls(QUERIES[machine.kind]), min_size=1, max_size=4))
        def ask(self, queries: list[tuple]) -> None:
            for query in queries:
                self.twins.ask(*query)

        @rule(span=st.integers(1, 40))
        def wait(self, span: int) -> None:
            self.twins.wait(span)

        @rule(session=sessions)
        def end(self, session: Position) -> None:
            self.twins.end(session)

        @rule()
        def restore(self) -> None:
            self.twins.restore()

        def teardown(self) -> None:
            self.twins.restore()

    return Driven


@pytest.mark.slow
@pytest.mark.parametrize("machine", KINDS, ids=lambda machine: machine.kind)
def test_a_machine_agrees_with_its_model(machine: type[Standard]) -> None:
    profile = settings(max_examples=EXAMPLES, stateful_step_count=30, deadline=None)
    run_state_machine_as_test(driven(machine), settings=profile)


def test_a_version_returned_by_a_transaction_is_never_used_again() -> None:
    twins = Twins(Map)
    put = ("transaction", [], [("put", "a", 0), ("delete", "a")])
    assert twins.call(SESSIONS[0], *put) == (True, [1, True])
    assert twins.ask("revision") == 1
    assert twins.call(SESSIONS[0], *put) == (True, [2, True])
    assert twins.call(SESSIONS[0], "put", "a", 0) == 3


@pytest.mark.parametrize("machine", KINDS, ids=lambda machine: machine.kind)
def test_all_methods_are_tested(machine: type[Standard]) -> None:
    offers = {"await_offer", "confirm_offer"}  # see `test_offers`
    assert set(CHANGES[machine.kind]) == set(machine.changes) - offers
    unmodelled = {"page"} if machine is Map else set()  # it counts bytes: see `test_paging`
    if machine.kind == "queue":
        unmodelled = {"delayed"}  # only the live page uses it
    assert set(QUERIES[machine.kind]) == set(machine.queries) - unmodelled == READS[machine.kind]


def transaction_is_not_undone(patch: pytest.MonkeyPatch) -> None:
    """The changes of a rejected transaction are not undone."""
    plant(patch, Map, "transaction", "for step in reversed(undo):", "for step in ():")
    patch.setattr(Map.changes["transaction"], "function", vars(Map)["transaction"])


def revision_counts_changes(patch: pytest.MonkeyPatch) -> None:
    """A transaction that changes two keys increases the revision by more than one."""
    plant(patch, Map, "_finish", "if self._undo is None:", "if True:")


def expiry_outlives_a_put(patch: pytest.MonkeyPatch) -> None:
    """A key that is put again still expires at its old time."""
    plant(patch, Map, "_store", "self._due.remove(old[3], key)", "pass")


def grant_is_not_published(patch: pytest.MonkeyPatch) -> None:
    """A waiting session is served, but no event is published."""
    rule = "context.publish((self._granted, number, waiter.label), number)"
    plant(patch, Grants, "serve", rule, "pass")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("planted", "machine"),
    [
        (revision_counts_changes, Map),
        (expiry_outlives_a_put, Map),
        (grant_is_not_published, Lock),
    ],
    ids=lambda each: each.__name__,
)
def test_a_planted_bug_is_found(
    planted: Callable[[pytest.MonkeyPatch], None],
    machine: type[Standard],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    planted(monkeypatch)
    profile = settings(
        max_examples=500,
        stateful_step_count=30,
        deadline=None,
        database=None,
        derandomize=True,
        phases=[Phase.generate],
        report_multiple_bugs=False,
    )
    with pytest.raises((AssertionError, LookupError, ValueError)):
        run_state_machine_as_test(driven(machine), settings=profile)


def refused_midway() -> None:
    """A transaction whose third call raises. Its keys have times to live and owning sessions."""
    twins = Twins(Map)
    twins.call(SESSIONS[0], "put", "a", "x", 30, True)
    twins.call(SESSIONS[0], "put", "b", 1, 20, True)
    calls = (("put", "c", 1), ("delete", "b"), ("put", "a", "y", 10), ("increment", "a"))
    twins.call(SESSIONS[1], "transaction", (), calls)
    twins.wait(25)
    twins.ask("range")
    twins.end(SESSIONS[0])
    twins.ask("range")


def test_a_transaction_that_is_rejected_midway_is_undone(monkeypatch: pytest.MonkeyPatch) -> None:
    refused_midway()
    transaction_is_not_undone(monkeypatch)
    with pytest.raises(AssertionError):
        refused_midway()
