"""Bugs in government changes: which are allowed, for whom, and when they are reported."""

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
    """A change is acknowledged before every member of the new majority has committed it."""
    lead = Leader.lead

    def hasty(self: Leader) -> None:
        lead(self)
        self._resolve_changes()

    patch.setattr(Leader, "lead", hasty)


@mutant("valid governments")
def shrinks_below_the_floor(patch: pytest.MonkeyPatch) -> None:
    """The number of voters drops below its floor."""
    plant(patch, next_change, "_shrink", "> view.floor", "> 1")


@mutant("valid governments")
def two_depart_at_once(patch: pytest.MonkeyPatch) -> None:
    """Removing a citizen also removes a constituent."""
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
    """A new citizen becomes a voter before it installs the application's snapshot."""
    plant(patch, next_change, "_ready", "id in government.acclimated and ", "")


@mutant("minimum", witness="no_seat_without_the_state")
def seated_after_losing_its_state(patch: pytest.MonkeyPatch) -> None:
    """A citizen once listed as caught up becomes a voter even though it has since lost the
    state.
    """
    BUGS["a citizen listed as acclimated has the state for ever"].plant(patch)


@mutant("valid governments", INVALID)
def shrinks_out_of_an_even_parliament(patch: pytest.MonkeyPatch) -> None:
    """With an even number of voters, one is removed immediately, without contracting first."""
    BUGS["an even parliament lets a seat go"].plant(patch)


@mutant(PROGRESS)
def emigrants_are_moved_up(patch: pytest.MonkeyPatch) -> None:
    """Two citizens that are due for removal swap seats forever."""
    BUGS["a leaving citizen is moved up"].plant(patch)


@mutant(PROGRESS)
def the_dead_are_moved_up(patch: pytest.MonkeyPatch) -> None:
    """An unresponsive citizen is promoted to voter or into the majority."""
    BUGS["the dead are moved up"].plant(patch)


@mutant(PROGRESS)
def the_dead_are_not_replaced(patch: pytest.MonkeyPatch) -> None:
    """A dead voter keeps its seat even though another citizen could take it."""
    patch.setattr(next_change, "_replace", lambda government, view: ())


@mutant(PROGRESS, witness="attack_18_arrive_and_depart_for_ever")
def arrivals_and_departures_for_ever(patch: pytest.MonkeyPatch) -> None:
    """A new citizen that has yet to respond is treated as always silent and removed immediately."""
    BUGS["a newcomer has been silent since the beginning"].plant(patch)


@mutant(PROGRESS)
def nobody_stands(patch: pytest.MonkeyPatch) -> None:
    """A citizen never runs for election, no matter how long its leader is silent."""
    patch.setattr(Follower, "may_stand", lambda self: False)


@mutant(PROGRESS, ambush=0.5, crash=2.0, collapse=0.3)
def only_the_committed_majority_stands(patch: pytest.MonkeyPatch) -> None:
    """A citizen does not run for election if it is in the majority of a government that it has
    accepted but not committed.
    """
    BUGS["a government in the register entitles nobody to stand"].plant(patch)


@mutant("valid governments", hand_over=8.0)
def handed_over_to_a_newcomer(patch: pytest.MonkeyPatch) -> None:
    """Leadership is handed to a citizen that has not installed the application's snapshot."""
    having = "id in government.acclimated and id not in view.loading and "
    plant(patch, next_change, "_hand_over", having, "")


@mutant("valid governments", PROGRESS, hand_over=8.0)
def the_only_voter_hands_over(patch: pytest.MonkeyPatch) -> None:
    """The only voter hands leadership to a non-voter and loses its own vote."""
    BUGS["the only voter hands over and loses its vote"].plant(patch)
