"""A few seeds of `drawn_workflows`, and faults that it must find."""

import pytest

from paxos_ray.durable.host.steps import stopped_attempts
from paxos_ray.durable.host.turns.turn_results import NOT_BEGUN
from paxos_ray.durable.runtime.state.run_copies import RunCopies
from paxos_ray.durable.workflows.activation.inbox import Inbox
from paxos_ray.durable.workflows.attempts.undo_steps import UndoSteps
from paxos_ray.durable.workflows.journal import LEFT, Entry
from tests.durable import drawn_workflows


@pytest.mark.parametrize("seed", [8, 55, 190])
def test_the_effects_of_a_random_workflow_agree_with_its_steps(seed):
    drawn_workflows.check(seed)


def take_all(undos):
    return [undos.waiting.pop(key) for key in list(undos.waiting)]


def failure_of(seed):
    try:
        drawn_workflows.check(seed)
    except AssertionError as error:
        return str(error)
    return ""


@pytest.mark.parametrize(
    ("owner", "name", "fault", "finding", "first_seed"),
    [
        (Inbox, "count_unread", lambda _: 0, "0 unread", 5),
        (stopped_attempts, "late_entry", lambda _: Entry(LEFT), "a result is missing", 27),
        (stopped_attempts.StoppedAttempts, "hold", lambda *_: False, "has overtaken", 4032),
        (UndoSteps, "take_ready", take_all, "has overtaken", 190),
        (RunCopies, "_replayed", lambda *_: NOT_BEGUN, "has gone back", 1),
    ],
    ids=[
        "a signal vanishes",
        "a late outcome is lost",
        "a cleanup does not wait",
        "an undo does not wait",
        "a live query misses a sleeping run",
    ],
)
@pytest.mark.slow
def test_a_planted_fault_is_found(monkeypatch, owner, name, fault, finding, first_seed):
    """The first seed finds it, unless the threads take an unusual order."""
    monkeypatch.setattr(owner, name, fault)
    monkeypatch.setattr(drawn_workflows, "AGREEMENT_TIMEOUT_S", 0.1)
    assert any(finding in failure_of(seed) for seed in range(first_seed, first_seed + 200))
