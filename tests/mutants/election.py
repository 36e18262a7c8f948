"""Bugs in elections: whom to ask, which entries to adopt, what to conclude and when to stop."""

from typing import Any

import pytest

from paxos_ray.core import changes
from paxos_ray.core.election import Proposer
from paxos_ray.core.government import Government
from tests.core.harness import plant
from tests.mutants.mutant import ATTACHED, FORK, INVALID, PROGRESS, mutant
from tests.scenarios.bugs import BUGS


@mutant(*FORK, INVALID)
def electorate_not_joint_with_the_new_parliament(patch: pytest.MonkeyPatch) -> None:
    """A majority of the committed government's voters can elect a leader, regardless of any pending
    government.
    """
    BUGS["an electorate of the old parliament only"].plant(patch)


@mutant(*FORK, INVALID)
def electorate_not_joint_with_the_old_parliament(patch: pytest.MonkeyPatch) -> None:
    """A majority of the pending government's voters can elect a leader, even though that government
    may never have formed.
    """
    BUGS["an electorate of the new parliament only"].plant(patch)


@mutant(*FORK, INVALID)
def half_a_parliament_elects(patch: pytest.MonkeyPatch) -> None:
    """A candidate wins an election one promise short of a strict majority."""
    plant(patch, Government, "covered_by", "self.quorum", "self.quorum - 1")


@mutant(*FORK)
def elected_before_all_accepted(patch: pytest.MonkeyPatch) -> None:
    """A candidate commits the chain after the first responses to its accept request."""
    plant(patch, Proposer, "sent", "elif not self._waiting:", "elif len(self._waiting) < 2:")


@mutant(*FORK)
def chain_dropped(patch: pytest.MonkeyPatch) -> None:
    """A new leader does not adopt the entries accepted before its election."""
    patch.setattr(Proposer, "_highest_register", lambda self: None)


@mutant(*FORK)
def chain_split(patch: pytest.MonkeyPatch) -> None:
    """A new leader adopts only the first entry of a batch accepted before its election."""
    plant(patch, Proposer, "_elect", "register.entries", "register.entries[:1]")


@mutant(*FORK)
def highest_ballot_not_chosen(patch: pytest.MonkeyPatch) -> None:
    """A candidate adopts the accepted entries with the lowest ballot instead of the highest."""

    def lowest(self: Proposer) -> Any:
        registers = [r for r in self._electorate.values() if r is not None]
        return min(registers, key=lambda r: r.ballot, default=None)

    patch.setattr(Proposer, "_highest_register", lowest)


@mutant(*FORK, "valid governments", INVALID)
def elected_upon_the_committed_government(patch: pytest.MonkeyPatch) -> None:
    """The new government is based on the committed one instead of the last one in the chain."""
    BUGS["elected upon the committed government"].plant(patch)


@mutant(*FORK, PROGRESS, ATTACHED)
def election_continued_after_the_top_moved(patch: pytest.MonkeyPatch) -> None:
    """An election continues after its candidate commits more entries, so it combines accepted
    entries that follow different positions.
    """
    BUGS["an election goes on though the top has moved"].plant(patch)


@mutant(*FORK, "promises are kept")
def candidate_does_not_count_itself(patch: pytest.MonkeyPatch) -> None:
    """A candidate continues with its ballot after promising another candidate a higher one."""
    BUGS["the candidate does not count itself"].plant(patch)


@mutant(*FORK, INVALID)
def same_number_twice(patch: pytest.MonkeyPatch) -> None:
    """A candidate continues with a ballot that has the same number as a pending government."""
    BUGS["a pending government of the ballot's own number"].plant(patch)


@mutant(*FORK, PROGRESS, "promises are kept")
def ballot_not_above_all_that_was_seen(patch: pytest.MonkeyPatch) -> None:
    """A candidate uses the committed government's number plus one, ignoring higher ballots."""
    stale = "Ballot(state.census.government.position.government + 1, state.id)"
    plant(patch, Proposer, "_prepare", "Ballot(state.highest_number + 1, state.id)", stale)


@mutant(*FORK, witness="nobody_else_takes_it_back")
def change_of_another_retracted(patch: pytest.MonkeyPatch) -> None:
    """A pending change that the electorate cannot complete is cancelled, even if others may have
    committed it."""
    patch.setattr(Proposer, "_may_retract", lambda self: True)


@mutant(*FORK, PROGRESS, witness="what_another_has_carried_on_stays")
def change_retracted_that_another_carried_on(patch: pytest.MonkeyPatch) -> None:
    """The leader that wrote a pending change cancels it, even if another leader has since proposed
    it again.
    """
    BUGS["a change is taken back though another has carried it on"].plant(patch)


@mutant(PROGRESS, witness="taking_back_a_change")
def change_never_retracted(patch: pytest.MonkeyPatch) -> None:
    """A change that dead citizens can no longer complete blocks the leader that wrote it."""
    BUGS["nobody takes a change back"].plant(patch)


@mutant("valid governments")
def elected_with_another_seat(patch: pytest.MonkeyPatch) -> None:
    """An election turns a constituent into a voter."""
    elect = changes.elect

    def elect_more(government: Government, *arguments: Any) -> Government:
        after = elect(government, *arguments)
        if not after.minority or not after.constituents:
            return after
        swapped = {
            "minority": (after.constituents[0], *after.minority[1:]),
            "constituents": (after.minority[0], *after.constituents[1:]),
        }
        return after.model_copy(update=swapped)

    patch.setattr(changes, "elect", elect_more)
