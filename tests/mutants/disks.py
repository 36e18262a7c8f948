"""Bugs in restarts and in what a citizen must persist before others rely on it."""

from typing import Any

import pytest

from paxos_ray.core.state import State
from paxos_ray.storage.journal import Journal
from tests.core.harness import plant
from tests.mutants.mutant import FORK, PROGRESS, UNAPPLIED, mutant, with_late_activations
from tests.simulator.schedules.disks import ScheduleWithDisks, WorldWithDisks
from tests.simulator.world.file_contents import FileContents
from tests.simulator.world.random_world import RandomWorld

LOST = (*FORK, UNAPPLIED, PROGRESS, "minimum", "nothing twice", "one state", "no stale read")


def restarts(seed: int, **_: Any) -> str | None:
    """Run the seed's schedule with processes that exit and restart from their disks."""
    return ScheduleWithDisks(seed).run().failure


class _OftenSaved(ScheduleWithDisks):
    """A schedule in which each save replaces every citizen's checkpoint, not just one."""

    def _save(self) -> None:
        for citizen in list(self.world.living()):
            self.world.save(citizen, 0)
        super()._save()


def checkpoints(seed: int, **_: Any) -> str | None:
    """Run the seed's schedule with restarts and frequent checkpoints."""
    return _OftenSaved(seed).run().failure


@mutant(*LOST, run=restarts)
def reply_before_it_is_written(patch: pytest.MonkeyPatch) -> None:
    """A citizen acknowledges accepted entries or a promised ballot before persisting them."""
    patch.setattr(WorldWithDisks, "_deliver", RandomWorld._deliver)


@mutant(*LOST, run=restarts)
def leader_counts_itself_before_it_has_written(patch: pytest.MonkeyPatch) -> None:
    """A leader commits entries that the others have persisted but it has not."""
    patch.setattr(WorldWithDisks, "_give_back", RandomWorld._give_back)


@mutant(*LOST, run=restarts)
def candidate_forgets_its_ballot(patch: pytest.MonkeyPatch) -> None:
    """A candidate requests promises before persisting its ballot, and later reuses the ballot."""
    plant(patch, Journal, "follow", "if promised != self._promised:", "if False:")


@mutant(*LOST, run=restarts)
def committed_change_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Others learn that a government change is committed before the commit is on disk."""
    plant(patch, Journal, "follow", "_has_government(committed) or ", "")


@mutant(*LOST, run=restarts)
def log_trimmed_beyond_the_disk(patch: pytest.MonkeyPatch) -> None:
    """Citizens report the end of their in-memory logs, so others trim entries they may still
    lose.
    """
    plant(patch, State, "report", "stored is not None and stored < top", "False")


@mutant(*LOST, run=restarts)
def leads_again_after_a_restart(patch: pytest.MonkeyPatch) -> None:
    """A restarted leader continues with its old ballot."""
    plant(patch, State, "resume", "if self.census.government.leader == self.id:", "if False:")


@mutant(*LOST, run=restarts)
def state_reported_before_it_is_stored(patch: pytest.MonkeyPatch) -> None:
    """A citizen reports that it has the state before the state is on disk."""
    patch.setattr(WorldWithDisks, "_load", RandomWorld._load)


@mutant(*LOST, run=with_late_activations(checkpoints))
def checkpoint_drops_what_others_need(patch: pytest.MonkeyPatch) -> None:
    """A checkpoint deletes entries from disk that other citizens are missing."""
    plant(patch, FileContents, "save", "min(reflected, minimum)", "reflected")
