"""Bugs in the rules that let a run's start and its first activation share a commit."""

import pytest

from paxos_ray.durable.host.runs import run_starts
from paxos_ray.durable.host.runs.run_starts import EarlyActivations
from paxos_ray.machines.actors.store import ActorStore
from tests.core.harness import plant
from tests.mutants.mutant import PROGRESS, mutant
from tests.simulator.workloads.admission_ledger import RUN_RATE, STOPPED
from tests.simulator.workloads.limit_ledger import MAX_RUNS
from tests.simulator.workloads.start_schedule import StartSchedule
from tests.simulator.workloads.workflow_ledger import COMMITTED, JOURNAL, SENT

BEYOND_A_LIMIT = MAX_RUNS, RUN_RATE, STOPPED


def starts(seed: int) -> str | None:
    """Run the seed's schedule with limits that are imposed while runs are starting."""
    return StartSchedule(seed).run().failure


@mutant(*BEYOND_A_LIMIT, run=starts)
def every_start_confirmed(patch: pytest.MonkeyPatch) -> None:
    """Confirmed starts: the store confirms the start of a run that has to wait."""
    plant(patch, ActorStore, "_has_begun_as_assumed", "run.state == RUNNING and", "True or")


@mutant(*BEYOND_A_LIMIT, JOURNAL, run=starts)
def overruled_activation_stored(patch: pytest.MonkeyPatch) -> None:
    """Confirmed starts: the store overrules a host but still applies its activation row."""
    plant(patch, ActorStore, "_commit", "if name in overruled and", "if False and")


@mutant(*BEYOND_A_LIMIT, COMMITTED, run=starts)
def overruled_host_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Confirmed starts: a host ignores being overruled by the store."""
    plant(patch, EarlyActivations, "_on_answer", "in early.batch.overruled", "in ()")


@mutant(*BEYOND_A_LIMIT, JOURNAL, run=starts)
def activation_follows_an_unconfirmed_start(patch: pytest.MonkeyPatch) -> None:
    """Confirmed starts: an activation that missed its start's commit joins the next commit without
    waiting for the response.
    """
    rule = " and self._store.is_open(turn.actor.slot, early.batch)"
    plant(patch, EarlyActivations, "hold", rule, "")


@mutant(SENT, run=starts)
def message_of_an_overruled_activation_leaves(patch: pytest.MonkeyPatch) -> None:
    """Confirmed starts: an activation that sends a message shares its start's commit."""
    plant(patch, run_starts, "_is_only_a_row", "outcome.messages or ", "")


@mutant(PROGRESS, run=starts)
def held_outcome_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Confirmed starts: a withheld outcome is not released after the confirmation."""
    plant(patch, EarlyActivations, "_on_answer", "early.outcome is not None", "False")
