"""Bugs that violate the rules for retention and failure handlers."""

import pytest

from paxos_ray.durable.host.cache import IdleWatch
from paxos_ray.durable.host.runs.run_starts import RunStarts
from paxos_ray.machines.actors.runs.dependencies import Dependencies
from paxos_ray.machines.actors.runs.idle_actors import IdleActors
from paxos_ray.machines.actors.runs.records import ActorRuns
from paxos_ray.machines.level import LEVEL, Feature
from tests.core.harness import plant
from tests.mutants.mutant import mutant, with_late_activations, with_patient_callers
from tests.simulator.workloads.actor_ledger import QUERIES, STATE
from tests.simulator.workloads.retention_ledger import FAILED_KEPT, IN_USE, REPORTED
from tests.simulator.workloads.retention_schedule import RetentionSchedule


def retention(seed: int) -> str | None:
    """Run the seed's schedule with retention."""
    return RetentionSchedule(seed).run().failure


def retention_and_separate_reads(seed: int) -> str | None:
    """Run `retention` with hosts that read an actor and its run sequentially."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Feature, "FEWER_READS", LEVEL + 1)
        patch.setattr(RunStarts, "can_look_ahead", lambda *_: False)
        return retention(seed)


@mutant(IN_USE, run=retention)
def query_is_no_use(patch: pytest.MonkeyPatch) -> None:
    """Reported uses: a host does not report an actor's queries as activity."""
    patch.setattr(IdleWatch, "note_query", lambda *_: None)


@mutant(IN_USE, run=with_late_activations(retention))
def unwatched_time_counts(patch: pytest.MonkeyPatch) -> None:
    """Watched slots: time during which a host was not reporting activity counts as idle time."""
    plant(patch, IdleActors, "_check", "now < watch.ready", "False")


@mutant(IN_USE, run=with_late_activations(with_patient_callers(retention_and_separate_reads)))
def use_after_the_question_ignored(patch: pytest.MonkeyPatch) -> None:
    """The store decides: an actor is deleted despite being used after the store asked about it."""
    plant(patch, IdleActors, "_note_use", "self._asked.pop(key, None)", "pass")


@mutant(STATE, QUERIES, IN_USE, run=with_late_activations(retention))
def deleted_actor_stays_in_memory(patch: pytest.MonkeyPatch) -> None:
    """The store decides: the next turn sees the state from before the deletion."""
    plant(patch, IdleWatch, "answer", "self._cache.set_state(actor, None)", "pass")


@mutant(IN_USE, run=retention)
def failed_run_loses_its_actor(patch: pytest.MonkeyPatch) -> None:
    """An actor is deleted even though one of its runs can be retried."""
    plant(patch, IdleActors, "_check", "any(run.state not in FINAL for run in runs)", "False")


@mutant(FAILED_KEPT, run=retention)
def run_expires_before_its_handler(patch: pytest.MonkeyPatch) -> None:
    """A failed run is deleted while the message to its handler is pending."""
    patch.setattr(Dependencies, "awaits_handler", lambda *_: False)


@mutant(REPORTED, run=retention)
def failed_start_is_not_reported(patch: pytest.MonkeyPatch) -> None:
    """One message for each failure: no message is sent for a run that fails before it starts."""
    plant(patch, ActorRuns, "_replace", "context.level >= Feature.FAILURE_HANDLERS", "new.entries")
