"""Changes of government: which are allowed, for which citizens, and when they are reported."""

from __future__ import annotations

import pytest

from paxos_ray.core import changes as changes_module
from paxos_ray.core import next_change
from paxos_ray.core.follower import Follower
from paxos_ray.core.government import Government
from paxos_ray.core.leader import Leader
from tests.core.harness import plant
from tests.mutants.mutant import INVALID, PROGRESS, mutant
from tests.scenarios.bugs import BUGS

MAY_SEAT = "id in view.reached and id not in view.away and id not in view.emigrants"


@mutant("receipts")
def change_told_when_committed(patch: pytest.MonkeyPatch) -> None:
    """A change is acknowledged before all of the new majority have committed it."""
    lead = Leader.lead

    def hasty(self: Leader) -> None:
        lead(self)
        self._resolve_changes()

    patch.setattr(Leader, "lead", hasty)


@mutant("valid governments")
def shrinks_below_the_floor(patch: pytest.MonkeyPatch) -> None:
    """The number of voters goes below its floor."""
    plant(patch, next_change, "_shrink", "> view.floor", "> 1")


@mutant("valid governments")
def two_depart_at_once(patch: pytest.MonkeyPatch) -> None:
    """The removal of a citizen also removes a constituent."""
    depart = changes_module.depart

    def depart_together(government: Government, id: str) -> Government:
        after = depart(government, id)
        if not after.constituents:
            return after
        again = depart(after, after.constituents[-1])
        return again.model_copy(update={"position": after.position})

    patch.setattr(changes_module, "depart", depart_together)


@mutant("valid governments")
def seated_without_its_state(patch: pytest.MonkeyPatch) -> None:
    """A newcomer gets a vote before it has installed the application's snapshot."""
    plant(patch, next_change, "_ready", "id in government.acclimated and ", "")


@mutant("minimum", witness="no_seat_without_the_state")
def seated_after_losing_its_state(patch: pytest.MonkeyPatch) -> None:
    """A citizen that was once listed as caught up gets a vote, although it has lost the state
    since."""
    BUGS["a citizen listed as acclimated has the state for ever"].plant(patch)


@mutant("valid governments", INVALID)
def shrinks_out_of_an_even_parliament(patch: pytest.MonkeyPatch) -> None:
    """With an even number of voters, one is removed at once, without contracting first."""
    BUGS["an even parliament lets a seat go"].plant(patch)


@mutant(PROGRESS)
def emigrants_are_moved_up(patch: pytest.MonkeyPatch) -> None:
    """Two citizens that are to be removed swap seats with each other for ever."""
    BUGS["a leaving citizen is moved up"].plant(patch)


@mutant(PROGRESS)
def the_dead_are_moved_up(patch: pytest.MonkeyPatch) -> None:
    """A citizen that does not answer gets a vote, or a seat in the majority."""
    BUGS["the dead are moved up"].plant(patch)


@mutant(PROGRESS)
def the_dead_are_not_replaced(patch: pytest.MonkeyPatch) -> None:
    """A dead voter keeps its seat, although another citizen could take it."""
    patch.setattr(next_change, "_replace", lambda government, view: ())


@mutant(PROGRESS, witness="attack_18_arrive_and_depart_for_ever")
def arrivals_and_departures_for_ever(patch: pytest.MonkeyPatch) -> None:
    """A newcomer that has not answered yet counts as silent for ever, and is removed at once."""
    BUGS["a newcomer has been silent since the beginning"].plant(patch)


@mutant(PROGRESS)
def nobody_stands(patch: pytest.MonkeyPatch) -> None:
    """A citizen never runs for election, however long it hears nothing from its leader."""
    patch.setattr(Follower, "may_stand", lambda self: False)


@mutant(PROGRESS, ambush=0.5, crash=2.0, collapse=0.3)
def only_the_committed_majority_stands(patch: pytest.MonkeyPatch) -> None:
    """A member of the majority of a government that it has accepted, but not committed, does not
    run for election."""
    BUGS["a government in the register entitles nobody to stand"].plant(patch)


@mutant("valid governments", hand_over=8.0)
def handed_over_to_a_newcomer(patch: pytest.MonkeyPatch) -> None:
    """A citizen is handed the leadership before it has installed the application's snapshot."""
    having = "id in government.acclimated and id not in view.loading and "
    plant(patch, next_change, "_hand_over", having, "")


@mutant("valid governments", PROGRESS, hand_over=8.0)
def the_only_voter_hands_over(patch: pytest.MonkeyPatch) -> None:
    """The only voter hands over to a citizen without a vote, and loses its own."""
    BUGS["the only voter hands over and loses its vote"].plant(patch)
