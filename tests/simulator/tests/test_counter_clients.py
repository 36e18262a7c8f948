"""Simulated clients of counters get correct results, and planted bugs are found."""

from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.client.leader_calls import OPEN, LeaderCall, LeaderCalls
from paxos_ray.client.session import ClientSession, WriteBatch
from paxos_ray.machines.replica.sessions import Sessions
from paxos_ray.machines.replies import ACKNOWLEDGED, GAP, OK, Reply
from paxos_ray.machines.standard.counter import Counter
from tests.simulator.swarm import Tally
from tests.simulator.workloads import counter_schedule
from tests.simulator.workloads.client_network import ClientNetwork
from tests.simulator.workloads.counter_schedule import CounterSchedule, run_customers
from tests.simulator.workloads.replica_application import ReplicaApplication

Replace = Callable[[Any, str, Any], None]


@pytest.mark.slow
def test_the_calls_are_linearizable_and_applied_once() -> None:
    acknowledged = unknown = sessions = repeated = 0
    for seed in range(40):
        schedule = CounterSchedule(seed)
        summary = schedule.run()
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        assert not schedule.undecided
        attempts = schedule.clients.attempts()
        acknowledged += sum(attempt.acknowledged for attempt in attempts)
        history = schedule.clients.recorder.operations()
        unknown += sum(o.returned is None and o.method != "value" for o in history)
        sessions += len({session for a in attempts for session, _ in a.operation_ids})
        bodies = [
            entry.body for entry in schedule.global_log.entries.values() if entry.position.entry
        ]
        repeated += len(bodies) - len(set(bodies))
    assert acknowledged > 1_000
    assert unknown > 20
    assert sessions > 60, "some expired"
    assert repeated > 20, "some were sent again"


def test_a_duplicate_response_does_not_reopen_a_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the client would use the sequence numbers of that session again for other
    operations."""
    send = ClientNetwork.send

    def repeated_late(self: Any, action: Any, *arguments: Any) -> None:
        send(self, action, *arguments)
        if getattr(arguments[0], "method", None) == OPEN:  # an answer to that call
            self._world.clock.after(2 * self._profile.lifetime_ms, action, *arguments)
            self._world.clock.after(self._profile.retry_ms, action, *arguments)

    monkeypatch.setattr(ClientNetwork, "send", repeated_late)
    assert {run_customers(seed).failure for seed in range(10)} == {None}


@pytest.mark.slow
def test_the_network_repeats_old_batches_and_clients_leave_gaps() -> None:
    """Sessions are tested only if batches come out of order: after later ones, and too early."""
    outdated = gaps = 0
    for seed in range(20):
        schedule = CounterSchedule(seed)
        assert schedule.run().failure is None
        application = ReplicaApplication()
        application.apply(schedule.global_log.entries.values())
        statuses = [replies[-1].status for replies in application.replies.values() if replies]
        outdated += statuses.count(ACKNOWLEDGED)
        gaps += statuses.count(GAP)
    assert outdated > 20
    assert gaps > 20


def test_the_same_seed_is_the_same_run() -> None:
    assert run_customers(3) == run_customers(3)


def reads_without_confirm(replace: Replace) -> None:
    """A citizen that considers itself leader responds immediately."""

    def read(self: ClientNetwork, citizen: Any, floor: Any, on_outcome: Any) -> None:
        if citizen.alive and citizen.stateful:
            on_outcome(citizen, citizen.top)

    replace(ClientNetwork, "read", read)


def lost_increment(replace: Replace) -> None:
    """Some increments are acknowledged and then lost."""
    apply = Counter.apply

    def forgetful(self: Any, method: str, arguments: Any, context: Any) -> Any:
        before = self._value
        value = apply(self, method, arguments, context)
        if method == "increment" and context.position.entry % 5 == 0:
            self._value = before
        return value

    replace(Counter, "apply", forgetful)


def retried_in_a_new_session(replace: Replace) -> None:
    """After a failed call, the client leaves its session, and sends the pending operations again in
    the next one."""
    failed = LeaderCalls.failed

    def hasty(self: LeaderCalls, call: LeaderCall, *arguments: Any, **options: Any) -> None:
        failed(self, call, *arguments, **options)
        session = self.session
        if session is not None and session is call.session and not self.open:
            self.session = None
            for batch in reversed([batch for batch in session.unanswered if not batch.answered]):
                writes = zip(batch.operations, batch.responses, strict=True)
                self.waiting.extendleft(reversed(list(writes)))

    replace(LeaderCalls, "failed", hasty)


def snapshot_without_sessions(replace: Replace) -> None:
    replace(Sessions, "snapshot", lambda self: {})


def gap_is_an_outcome(replace: Replace) -> None:
    """A client mistakes the response `gap` for a result."""
    answer = ClientSession.answer

    def final(self: ClientSession, batch: WriteBatch, replies: list[Reply]) -> Any:
        outcomes = [Reply(OK, 0) if reply.status is GAP else reply for reply in replies]
        return answer(self, batch, outcomes)

    replace(ClientSession, "answer", final)


def test_a_history_too_costly_to_check_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(counter_schedule, "LIMIT", 1)
    summary = counter_schedule.run_customers(0)
    assert summary.failure is None
    assert summary.undecided
    tally = Tally()
    tally.add(summary)
    assert tally.undecided == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "found_by", "first_seed"),
    [
        (reads_without_confirm, {"linearizable"}, 25),  # few schedules show a stale read
        (lost_increment, {"exactly once"}, 1),  # with seed 0, only the final state shows it
        (retried_in_a_new_session, {"exactly once"}, 0),
        (snapshot_without_sessions, {"exactly once", "one state"}, 0),
        (gap_is_an_outcome, {"exactly once"}, 0),
    ],
)
def test_a_planted_bug_is_found(
    plant: Callable[[Replace], None],
    found_by: set[str],
    first_seed: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    plant(monkeypatch.setattr)
    for seed in range(first_seed, 400):
        failure = run_customers(seed).failure
        if failure is not None:
            assert failure in found_by, f"seed {seed}: {failure}"
            return
    pytest.fail("no schedule found the bug")


@pytest.mark.slow
def test_a_history_alone_shows_a_lost_increment(monkeypatch: pytest.MonkeyPatch) -> None:
    """That is, without the log."""
    lost_increment(monkeypatch.setattr)
    monkeypatch.setattr("tests.simulator.workloads.counter_schedule.find_violations", lambda *_: [])
    monkeypatch.setattr(CounterSchedule, "_compare", lambda *_: None)
    assert "linearizable" in (run_customers(seed).failure for seed in range(20))
