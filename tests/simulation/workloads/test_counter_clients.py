"""Customers of a simulated island get right answers, and planted bugs are found."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.machines import Counter, Reply
from paxos_ray.machines.replica.sessions import Sessions
from paxos_ray.machines.replies import GAP, OK
from paxos_ray.simulation import Tally, run_customers
from paxos_ray.simulation.workloads import counter_schedule
from paxos_ray.simulation.workloads.client_network import Post
from paxos_ray.simulation.workloads.clients import Customer
from paxos_ray.simulation.workloads.counter_schedule import CustomerSchedule

Replace = Callable[[Any, str, Any], None]


def test_customers_calls_are_linearizable_and_applied_once() -> None:
    heard = unknown = sessions = again = 0
    for seed in range(40):
        schedule = CustomerSchedule(seed)
        summary = schedule.run()
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        assert not schedule.undecided
        attempts = schedule.customers.attempts()
        heard += sum(attempt.acknowledged for attempt in attempts)
        history = schedule.customers.recorder.operations()
        unknown += sum(o.returned is None and o.method != "value" for o in history)
        sessions += len({session for a in attempts for session, _ in a.places})
        bodies = [entry.body for entry in schedule.history.entries.values() if entry.position.entry]
        again += len(bodies) - len(set(bodies))
    assert heard > 1_000
    assert unknown > 20
    assert sessions > 60, "some expired"
    assert again > 20, "some were sent again"


def test_an_expired_session_is_not_opened_again_by_a_duplicate_answer() -> None:
    """Otherwise the client would use the sequence numbers of that session again for other
    operations."""
    assert run_customers(6152643).failure is None


def test_the_same_seed_is_the_same_run() -> None:
    assert run_customers(3) == run_customers(3)


def reads_without_confirm(replace: Replace) -> None:
    """A citizen that considers itself leader answers at once."""

    def read(self: Post, who: Any, floor: Any, heard: Any) -> None:
        if who.alive and who.stateful:
            heard(who, who.top)

    replace(Post, "read", read)


def lost_increment(replace: Replace) -> None:
    """Some increments are answered and then lost."""
    apply = Counter.apply

    def forgetful(self: Any, method: str, arguments: Any, context: Any) -> Any:
        before = self._value
        value = apply(self, method, arguments, context)
        if method == "increment" and context.position.entry % 5 == 0:
            self._value = before
        return value

    replace(Counter, "apply", forgetful)


def retried_in_a_new_session(replace: Replace) -> None:
    """Unanswered operations of an expired session are sent again in the next one."""

    def expired(self: Any) -> None:
        self._waiting = [w for w in self._unanswered.values() if not w.acknowledged] + self._waiting
        self._unanswered.clear()
        self.session = None

    replace(Customer, "_expired", expired)
    again = Customer.again

    def hasty(self: Any) -> None:
        expired(self) if self._random.random() < 0.3 else again(self)

    replace(Customer, "again", hasty)


def snapshot_without_sessions(replace: Replace) -> None:
    replace(Sessions, "snapshot", lambda self: {})


def gap_is_an_outcome(replace: Replace) -> None:
    """A client takes the answer `gap` for a result."""

    told = Customer._told

    def final(self: Any, session: Any, attempt: int, first: int, replies: list[Reply]) -> None:
        outcomes = [Reply(OK, 0) if reply.status is GAP else reply for reply in replies]
        told(self, session, attempt, first, outcomes)

    replace(Customer, "_told", final)


def test_a_history_too_costly_to_check_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(counter_schedule, "LIMIT", 1)
    summary = counter_schedule.run_customers(0)
    assert summary.failure is None
    assert summary.undecided
    tally = Tally()
    tally.add(summary)
    assert tally.undecided == 1


@pytest.mark.parametrize(
    ("plant", "found_by"),
    [
        (reads_without_confirm, {"linearizable"}),
        (lost_increment, {"exactly once"}),
        (retried_in_a_new_session, {"exactly once"}),
        (snapshot_without_sessions, {"exactly once", "one state"}),
        (gap_is_an_outcome, {"exactly once"}),
    ],
)
def test_a_planted_bug_is_found(
    plant: Callable[[Replace], None], found_by: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch.setattr)
    # Few schedules show a stale read. This begins shortly before the first one that does.
    for seed in range(130 if plant is reads_without_confirm else 0, 400):
        failure = run_customers(seed).failure
        if failure is not None:
            assert failure in found_by, f"seed {seed}: {failure}"
            return
    pytest.fail("nobody noticed")


def test_a_history_alone_shows_a_lost_increment(monkeypatch: pytest.MonkeyPatch) -> None:
    """That is, without the log."""
    lost_increment(monkeypatch.setattr)
    monkeypatch.setattr("paxos_ray.simulation.workloads.counter_schedule.faults", lambda *_: [])
    monkeypatch.setattr(CustomerSchedule, "_compare", lambda *_: None)
    assert "linearizable" in {run_customers(seed).failure for seed in range(20)}
