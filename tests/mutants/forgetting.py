"""Bugs in log replication, log trimming and starting without a log."""

from typing import Any

import pytest

from paxos_ray.core.census import Census
from paxos_ray.core.position import Position
from paxos_ray.core.state import State
from tests.core.harness import plant
from tests.mutants.mutant import ATTACHED, FORK, IN_CORE, PROGRESS, UNAPPLIED, mutant
from tests.scenarios.bugs import BUGS
from tests.simulator.world.random_world import RandomWorld


@mutant("minimum")
def minimum_of_the_leader_only(patch: pytest.MonkeyPatch) -> None:
    """The log is trimmed to the end of the leader's log, regardless of where the others end."""
    report = Census.report

    def naive(self: Census, top: Position, *arguments: Any) -> Any:
        return report(self, top, *arguments)._replace(minimum=top)

    patch.setattr(Census, "report", naive)


@mutant("minimum")
def minimum_too_high_after_a_change(patch: pytest.MonkeyPatch) -> None:
    """A citizen that has not reported under the new government does not delay trimming."""
    BUGS["the minimum jumps past the unheard"].plant(patch)


@mutant("minimum", load_ms=3_000, newcomer=3.0, crash=2.0)
def minimum_too_high_without_state(patch: pytest.MonkeyPatch) -> None:
    """A citizen that has the log, but not the application's state, counts as having both."""
    BUGS["a missing state is not reported"].plant(patch)


@mutant("minimum", witness="a_change_that_takes_long")
def minimum_moves_under_a_pending_change(patch: pytest.MonkeyPatch) -> None:
    """While a new government is being written, the log is trimmed past a citizen that it promotes
    to voter.
    """
    BUGS["the minimum moves while a government is written"].plant(patch)


@mutant("minimum", witness="false_words_of_death_before_it_leads")
def minimum_moves_past_the_majority(patch: pytest.MonkeyPatch) -> None:
    """A new leader trims the log past members of its majority that were reported dead."""
    BUGS["a member of the majority that is reported dead does not delay trimming"].plant(patch)


@mutant("minimum", "receipts", PROGRESS)
def yesterdays_reports_count(patch: pytest.MonkeyPatch) -> None:
    """A report made under an earlier government counts under the current one."""
    plant(patch, Census, "answered", "report[0] == self._number and ", "")
    forgotten = "contact.report, contact.in_flight, contact.due = None, None, now"
    plant(patch, Census, "__init__", forgotten, "contact.in_flight, contact.due = None, now")
    plant(patch, Census, "retarget", "contact.report = None", "pass")


@mutant(UNAPPLIED, "one log")
def let_go_before_it_is_applied(patch: pytest.MonkeyPatch) -> None:
    """Entries are trimmed in the call that commits them, before the application sees them."""
    BUGS["trimmed within the call that committed it"].plant(patch)


@mutant(UNAPPLIED, "one state", "no stale read", "one log", IN_CORE)
def state_kept_on_starting_anew(patch: pytest.MonkeyPatch) -> None:
    """A citizen keeps its old state when its log restarts at a much later position."""
    plant(patch, State, "restart", "self.stateful = False", "pass")


@mutant(*FORK)
def register_dropped_when_part_of_it_is_committed(patch: pytest.MonkeyPatch) -> None:
    """If only part of an accepted batch is committed during catch-up, the rest is dropped."""
    BUGS["a register dropped when its base moves"].plant(patch)


@mutant(*FORK, PROGRESS, ATTACHED)
def register_compared_instead_of_dropped(patch: pytest.MonkeyPatch) -> None:
    """Accepted entries are kept at positions where the committed log has different entries."""
    commit = State.commit

    def compare(self: State, entries: Any) -> None:
        register = self.register
        commit(self, entries)
        if register is not None and self.register is None and register.entries[-1] not in entries:
            self.register = register

    patch.setattr(State, "commit", compare)


@mutant(PROGRESS, ATTACHED, witness="recorded_where_another_chain_was_chosen")
def register_kept_that_the_log_has_left(patch: pytest.MonkeyPatch) -> None:
    """Accepted entries that no longer follow the log are kept until the log has passed them."""
    BUGS["a register stays that the log has left"].plant(patch)


@mutant("one state")
def snapshot_of_another_place(patch: pytest.MonkeyPatch) -> None:
    """A citizen labels a snapshot with a later position than the snapshot reflects."""
    snapshot = RandomWorld._snapshot

    def newer(self: RandomWorld, donor: Any) -> Any:
        state: Any = snapshot(self, donor)
        return state._replace(length=state.length + 1)

    patch.setattr(RandomWorld, "_snapshot", newer)


@mutant(PROGRESS, witness="attack_22_nobody_has_the_snapshot")
def state_asked_of_one_only(patch: pytest.MonkeyPatch) -> None:
    """A new citizen requests a snapshot only from its parent in the replication tree, even if the
    parent has none.
    """
    BUGS["one donor for ever"].plant(patch)


@mutant(PROGRESS)
def nothing_to_start_from(patch: pytest.MonkeyPatch) -> None:
    """A citizen that has fallen behind every other log is not told where those logs start."""
    BUGS["nobody is started anew"].plant(patch)


@mutant(PROGRESS)
def refused_without_saying_where_it_stands(patch: pytest.MonkeyPatch) -> None:
    """A citizen that rejects a request does not report where its log ends, so it receives nothing
    and never catches up.
    """
    BUGS["nobody notes where a refusal stands"].plant(patch)


@mutant(PROGRESS)
def constituency_of_the_dead_left_alone(patch: pytest.MonkeyPatch) -> None:
    """If a citizen dies, the log is not replicated to its children in the tree."""
    BUGS["the children of a dead citizen get no log"].plant(patch)
