"""Bugs in the client code that upholds the session guarantees."""

import pytest

from paxos_ray.client.leader_calls import LeaderCalls
from paxos_ray.client.session import ClientSession
from tests.core.harness import plant
from tests.mutants.mutant import customers, mutant
from tests.mutants.sessions import WRONG


@mutant(*WRONG, run=customers)
def operations_numbered_anew(patch: pytest.MonkeyPatch) -> None:
    """Resent operations are given new sequence numbers."""
    plant(patch, ClientSession, "repeat", "Batch(self.unanswered[0].first,", "Batch(self._next,")


@mutant(*WRONG, run=customers)
def unknown_outcome_tried_again(patch: pytest.MonkeyPatch) -> None:
    """When a session ends, its unanswered operations are retried in the next session."""
    rule = "session.end(OutcomeUnknown(what))"
    instead = (
        "[self.waiting.append(each) for batch in session.unanswered if not batch.answered "
        "for each in zip(batch.operations, batch.responses)]"
    )
    plant(patch, LeaderCalls, "answered", rule, instead)
