"""The checks of the workflows pass for correct runs, and find each kind of damage."""

from datetime import datetime

import pytest

from paxos_ray import testing
from paxos_ray.chaos import accounts, reviews
from paxos_ray.chaos.reviews import Note, ReviewedAccount, messages_once, runs_finished, steps_once
from paxos_ray.durable.workflows.reports import RunStep, StepAttempt

RESULTS = [(1,), (1, 2), (1, 2, 3)]
ATTEMPTS = [Note("a", "attempt", marks) for marks in RESULTS]
MESSAGES = [Note("a", "message", marks) for marks in RESULTS]
APPROVAL = Note("a", "approval", RESULTS[-1])
AGAIN = Note("a", "attempt", (7,))


@pytest.mark.parametrize(
    ("extra", "states", "good"),
    [
        (AGAIN, ["lost", "completed"], True),
        (AGAIN, ["completed"], False),
        (AGAIN, ["completed", "completed"], False),
        (Note("a", "attempt", (7, 8)), ["lost", "completed"], False),
        (APPROVAL, ["lost", "completed"], False),
    ],
)
def test_only_a_step_without_a_result_may_run_again(extra, states, good):
    first = RunStep("", "", [StepAttempt(datetime.min, state=state) for state in states])
    assert steps_once({"a": [*ATTEMPTS, APPROVAL, extra]}, lambda _: [first]).good == good


@pytest.mark.parametrize("delivered", [MESSAGES[1:], MESSAGES * 2, MESSAGES[::-1]])
def test_lost_doubled_and_reordered_messages_are_found(delivered):
    assert messages_once({"a": [*MESSAGES, APPROVAL]}).good
    assert not messages_once({"a": [*delivered, APPROVAL]}).good


def test_a_missing_run_is_found():
    assert runs_finished(["a"], []).wrong == ("run a is missing",)


class Silent(ReviewedAccount):
    def approve(self, id, marks):
        pass


def audit(cls, monkeypatch, limit_s):
    monkeypatch.setattr(accounts, "ACCOUNTS", 5)
    monkeypatch.setattr(reviews, "LARGE_AMOUNT", 1)
    monkeypatch.setattr(reviews, "_WORK_S", 0)
    with testing.island() as island:
        group = island.actors("accounts", cls)
        transfers = list(accounts.Teller("ann", seed=1).transfer(group))
        island.kill_hosts()
        return {check.name: check for check in reviews.audit(group, transfers, limit_s)}


def test_an_audit_of_real_runs(monkeypatch):
    checks = audit(ReviewedAccount, monkeypatch, 30)
    assert all(check.good for check in checks.values()), checks
    assert checks["messages once"].says == "9 messages of runs"


def test_runs_that_never_finish_are_reported(monkeypatch):
    assert audit(Silent, monkeypatch, 0.2)["runs finished"].wrong[0].startswith("run ann/")
