"""Bugs in the leader's two-phase commit: who must accept an entry, and what is reported."""

from typing import Any

import pytest

from paxos_ray.core.change_requests import Admission
from paxos_ray.core.leader import CommitRound, Leader
from paxos_ray.core.messages import Outcome
from paxos_ray.core.state import State
from tests.core.harness import plant
from tests.mutants.mutant import FORK, PROGRESS, mutant
from tests.scenarios.bugs import BUGS


@mutant(*FORK)
def lost_answer_taken_for_an_answer(patch: pytest.MonkeyPatch) -> None:
    """An entry is committed even though one member of the majority may not have accepted it."""
    rule = "isinstance(reply, Received)"
    plant(patch, Leader, "_on_reply", rule, "isinstance(reply, Received) or reply is None")


@mutant(*FORK)
def refusal_taken_for_an_answer(patch: pytest.MonkeyPatch) -> None:
    """Citizens that reject a batch count as having accepted it."""
    rule = "isinstance(reply, Received)"
    plant(patch, Leader, "_on_reply", rule, "isinstance(reply, Received | Refused)")


@mutant(*FORK)
def committed_before_all_answered(patch: pytest.MonkeyPatch) -> None:
    """A batch is committed before the last member of the majority responds."""
    plant(patch, Leader, "sent", "elif not round.waiting:", "elif len(round.waiting) < 2:")


@mutant(*FORK)
def written_to_one_short(patch: pytest.MonkeyPatch) -> None:
    """The last member of the majority is not sent the entries."""
    plant(patch, Leader, "lead", "government.majority[1:]", "government.majority[1:-1]")


@mutant(*FORK, PROGRESS)
def change_written_to_one_short(patch: pytest.MonkeyPatch) -> None:
    """A new government is sent to all members of the old and the new majority except the last."""
    rule = "[*self._peers, *(contact for contact in joining if contact not in self._peers)]"
    plant(patch, Leader, "_both_majorities", rule, f"{rule}[:-1]")


@mutant(*FORK, PROGRESS)
def change_not_written_to_the_new_majority(patch: pytest.MonkeyPatch) -> None:
    """A new government is not accepted by every member of its own majority."""
    BUGS["W without the new majority"].plant(patch)


@mutant(*FORK, PROGRESS)
def change_not_written_to_the_old_majority(patch: pytest.MonkeyPatch) -> None:
    """A new government is accepted only by its own majority, not by the previous majority."""
    BUGS["W without the old majority"].plant(patch)


@mutant("no acknowledged entry is lost")
def acknowledged_when_queued(patch: pytest.MonkeyPatch) -> None:
    """A write is acknowledged before any other citizen has accepted it."""
    begin = Leader._round

    def early(self: Leader, proposals: Any, tickets: Any, contacts: Any) -> CommitRound:
        self.state.outcomes.extend(map(Outcome, tickets, [p.position for p in proposals]))
        return begin(self, proposals, (), contacts)

    patch.setattr(Leader, "_round", early)


@mutant("nothing twice")
def written_twice(patch: pytest.MonkeyPatch) -> None:
    """Queued entries are written twice."""
    enqueue = Leader.enqueue

    def twice(self: Leader, body: Any) -> Admission:
        enqueue(self, body)
        return enqueue(self, body)

    patch.setattr(Leader, "enqueue", twice)


@mutant("nothing twice")
def settled_twice(patch: pytest.MonkeyPatch) -> None:
    """An outcome is reported twice."""
    settle = State.resolve

    def twice(self: State, ticket: int, position: Any) -> None:
        settle(self, ticket, position)
        settle(self, ticket, position)

    patch.setattr(State, "resolve", twice)


@mutant("stamps")
def stamped_by_the_clock(patch: pytest.MonkeyPatch) -> None:
    """Log time is read directly from the current leader's clock."""
    patch.setattr(Leader, "_next_stamp", lambda self: self.state.now)


@mutant("stamps")
def stamped_by_a_difference_of_clocks(patch: pytest.MonkeyPatch) -> None:
    """Log time advances by the difference between the leader's clock and the last stamp, which came
    from another leader's clock.
    """
    BUGS["stamps are made of two clocks"].plant(patch)


@mutant(*FORK, PROGRESS, witness="a_deposed_leader_is_not_stuck")
def deposed_and_stays_in_office(patch: pytest.MonkeyPatch) -> None:
    """A deposed leader remains the leader and waits for responses that never arrive."""
    BUGS["a deposed leader stays"].plant(patch)
