"""Bugs in sessions, which make a retry safe no matter which citizen handles it."""

from typing import Any

import pytest

from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replica.sessions import Sessions, SessionState
from tests.core.harness import plant
from tests.mutants.mutant import customers, mutant

WRONG = ("exactly once", "linearizable", "one state")
"""The checkers for an operation that is applied twice, not at all, or only by some citizens."""


@mutant(*WRONG, run=customers)
def sequence_reused(patch: pytest.MonkeyPatch) -> None:
    """An operation that was already applied is applied again when it is resent."""
    plant(patch, SessionState, "settled", "first == self.applied + 1", "first <= self.applied + 1")


@mutant(*WRONG, run=customers)
def session_table_lost_in_a_snapshot(patch: pytest.MonkeyPatch) -> None:
    """A snapshot includes the objects but not the sessions."""
    plant(patch, Replica, "_snapshot", "self._sessions.snapshot()", "{}")


@mutant(*WRONG, run=customers)
def gap_not_seen(patch: pytest.MonkeyPatch) -> None:
    """An operation is applied before its predecessor arrives."""
    plant(patch, SessionState, "settled", "return [Reply(GAP, None)] * count", "return []")


@mutant(*WRONG, run=customers)
def gap_taken_for_an_outcome(patch: pytest.MonkeyPatch) -> None:
    """The response that operations arrived too early is stored as the outcome of both those
    operations and the missing ones.
    """
    settled = SessionState.settled

    def final(self: SessionState, first: int, count: int) -> Any:
        replies = settled(self, first, count)
        if first > self.applied + 1:
            missing = [replies[0]] * (first - self.applied - 1)
            self.keep([*missing, *replies])
        return replies

    patch.setattr(SessionState, "settled", final)


@mutant(*WRONG, run=customers)
def session_opened_anew_by_a_late_copy(patch: pytest.MonkeyPatch) -> None:
    """The client names its own session, so a delayed duplicate request reopens the session at 0."""
    rule = "self._sessions.open(position,"
    plant(patch, Replica, "apply", rule, "self._sessions.open(Position(1, 1),")


@mutant(*WRONG, run=customers)
def reply_let_go_before_it_was_acknowledged(patch: pytest.MonkeyPatch) -> None:
    """A stored reply is deleted even though its client may not have received it."""
    plant(patch, SessionState, "acknowledge", "min(sequence, self.applied)", "self.applied")


@mutant(*WRONG, run=customers)
def session_in_use_expires(patch: pytest.MonkeyPatch) -> None:
    """A session expires a fixed time after it was opened, even if it is in use."""
    plant(patch, Sessions, "use", "session.used = stamp", "pass")


@mutant(*WRONG, run=customers)
def reply_of_another_operation(patch: pytest.MonkeyPatch) -> None:
    """A resent operation receives the next operation's reply."""
    rule = "start = first + dropped - self.acknowledged - 1"
    plant(patch, SessionState, "settled", rule, "start = first + dropped - self.acknowledged")
