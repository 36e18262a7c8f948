"""Bugs that violate the rules for pinned runs."""

import pytest

from paxos_ray.durable.host.runs.run_mail import MovingRuns
from paxos_ray.durable.runtime.replay.version_choice import VersionChoice
from paxos_ray.machines.actors.runs.versions import RunVersions
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from tests.core.harness import plant
from tests.mutants.mutant import mutant, with_late_activations
from tests.simulator.workloads.pinned_schedule import PinnedSchedule
from tests.simulator.workloads.workflow_ledger import HANDOVER, KEPT, OLD_STATE, PINNED


def pinned(seed: int) -> str | None:
    """Run the seed's schedule with pinned runs."""
    return PinnedSchedule(seed).run().failure


@mutant(PINNED, run=pinned)
def pin_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """A new host replays a pinned run with the host's code instead of the run's."""
    plant(
        patch, VersionChoice, "activate", "recorded.is_pinned and not recorded.is_moving", "False"
    )


@mutant(PINNED, run=with_late_activations(pinned))
def migration_before_the_fit(patch: pytest.MonkeyPatch) -> None:
    """Fit comes first: a run's actor is migrated even though the run then pauses."""
    plant(patch, VersionChoice, "_activate_with_current_code", "migration is not None", "False")


@mutant(OLD_STATE, run=with_late_activations(pinned))
def old_code_gets_a_new_state(patch: pytest.MonkeyPatch) -> None:
    """Old code reads old states: a retry keeps its old code after newer code has run its actor."""
    plant(
        patch, VersionChoice, "_pinned_runner", "turn.actor.version > runner.code.generation", "0"
    )


@mutant(HANDOVER, run=with_late_activations(pinned))
def move_repeats_a_step(patch: pytest.MonkeyPatch) -> None:
    """Moves wait for steps: a run is replayed with the new code while its steps are running."""
    plant(patch, MovingRuns, "tick", "with_steps.get(actor)", "None")


@mutant(KEPT, run=pinned)
def code_of_a_host_is_dropped(patch: pytest.MonkeyPatch) -> None:
    """Kept deployments: a deployment is deleted with its last run, even though an outdated host can
    start another run.
    """
    plant(patch, ActorHosts, "_drop_unused", "self._hosts.values()", "()")


@mutant(KEPT, run=pinned)
def failed_run_loses_its_code(patch: pytest.MonkeyPatch) -> None:
    """Kept deployments: a pinned run is not counted while it is in the failed state."""
    plant(patch, RunVersions, "_count", "row.is_pinned and state not in FINAL", "False")
