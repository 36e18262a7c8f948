"""Bugs that violate the rules for limits."""

import pytest

from paxos_ray.durable.host.runs.journal_reads import JournalReads
from paxos_ray.durable.host.steps.permits import Permits
from paxos_ray.durable.host.steps.step_queue import StepQueue
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.workflows.execution import Execution
from paxos_ray.machines.actors.admission import AdmissionQueue, StepRequests
from paxos_ray.machines.actors.permits import ActorPermits
from paxos_ray.machines.actors.runs.records import ActorRuns
from paxos_ray.machines.actors.runs.steps import ActorSteps
from paxos_ray.machines.actors.store import ActorStore
from tests.core.harness import plant
from tests.mutants.mutant import PROGRESS, mutant, with_late_activations, with_patient_callers
from tests.simulator.workloads.admission_ledger import BY_PRIORITY, IN_TURN, RUN_RATE, STOPPED
from tests.simulator.workloads.admission_schedule import AdmissionSchedule
from tests.simulator.workloads.limit_ledger import AT_ONCE, MAX_RUNS, RATE
from tests.simulator.workloads.limit_schedule import LimitSchedule


def limits(seed: int) -> str | None:
    """Run the seed's schedule with limits."""
    return LimitSchedule(seed).run().failure


def admission(seed: int) -> str | None:
    """Run the seed's schedule with tenants and priorities."""
    return AdmissionSchedule(seed).run().failure


@mutant(AT_ONCE, RATE, run=limits)
def refused_attempt_begins(patch: pytest.MonkeyPatch) -> None:
    """Permit before attempt: a host starts an attempt whose commit was not granted a permit."""
    plant(patch, StepQueue, "add", "attempt.refusal is not None", "False")


@mutant(AT_ONCE, run=with_late_activations(limits))
def stopped_attempt_gives_its_permit_back(patch: pytest.MonkeyPatch) -> None:
    """Permits outlast slots: a cancelled or timed-out attempt no longer counts toward its limit."""
    plant(patch, StepQueue, "stop", "elif attempt.permit:", "if attempt.permit:")


@mutant(AT_ONCE, run=with_late_activations(limits))
def permits_freed_with_a_slot(patch: pytest.MonkeyPatch) -> None:
    """Permits outlast slots: a host's permits are released as soon as it is declared lost."""
    freed = "[self.free_permits(context, each) for each in self._departed_hosts()]"
    plant(patch, ActorStore, "apply", "return result", f"{freed}; return result")


@mutant(PROGRESS, run=with_late_activations(with_patient_callers(limits)))
def lost_report_not_repeated(patch: pytest.MonkeyPatch) -> None:
    """No permit leaks: the end of an attempt is not reported again if its commit was lost."""
    plant(patch, StoreClient, "_on_permits", "self.permits.ended += ended", "pass")


@mutant(PROGRESS, run=with_late_activations(limits))
def permit_of_a_stopped_attempt_leaks(patch: pytest.MonkeyPatch) -> None:
    """No permit leaks: an attempt stopped before its commit is acknowledged keeps its permit."""
    plant(patch, Permits, "on_answer", "if attempt.is_over", "if False")


@mutant(PROGRESS, run=limits)
def permit_of_a_lost_process_leaks(patch: pytest.MonkeyPatch) -> None:
    """No permit leaks: a detached attempt releases its permit only if it has an outcome."""
    rule = "record is None or record.state in (FINISHED, LOST)"
    plant(patch, ActorSteps, "_put", rule, "record and record.state == FINISHED")


@mutant(RATE, run=limits)
def start_counted_with_its_permit(patch: pytest.MonkeyPatch) -> None:
    """Starts counted late: an attempt's one-minute window opens at its commit, before it starts."""
    rule = "self._permits.give(owner, row.permit, lane)"
    plant(
        patch,
        StepRequests,
        "take",
        rule,
        f"{rule}; self._permits.note_begun(owner, row.permit, context)",
    )


@mutant(RATE, run=with_late_activations(limits))
def starts_of_a_dead_host_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Starts counted late: starts that a host did not report before it died are not counted."""
    plant(patch, ActorPermits, "free", "self.note_begun(host, name, context)", "pass")


@mutant(PROGRESS, run=with_late_activations(limits))
def early_offer_lost(patch: pytest.MonkeyPatch) -> None:
    """Nobody starves: an offer that arrives before its step's rejection is not repeated."""
    plant(patch, StepRequests, "wait", "._replace(is_offered=False)", "")


@mutant(PROGRESS, run=limits)
def offer_to_an_ended_run(patch: pytest.MonkeyPatch) -> None:
    """Nobody starves: a finished run's steps stay in their queue and receive offers."""
    plant(patch, ActorRuns, "_replace", "self.requests.withdraw_run(new.key, new.id)", "pass")


@mutant(PROGRESS, run=limits)
def replay_forgets_an_offer(patch: pytest.MonkeyPatch) -> None:
    """Nobody starves: a run that receives an offer leaves its step in the queue."""
    plant(patch, Execution, "_take_offers", "self._due.add(step)", "pass")


@mutant(MAX_RUNS, run=limits)
def held_run_begins(patch: pytest.MonkeyPatch) -> None:
    """A host calls the method of a run that is blocked by `max_runs`."""
    plant(patch, JournalReads, "_on_journal", "page.state == BLOCKED", "False")


@mutant(IN_TURN, run=with_late_activations(admission))
def served_tenant_keeps_its_turn(patch: pytest.MonkeyPatch) -> None:
    """Tenants in turn: a tenant stays first in the round-robin order after it is served."""
    plant(patch, AdmissionQueue, "left", "elif is_served", "elif False")


@mutant(BY_PRIORITY, run=with_late_activations(admission))
def worse_priority_passes(patch: pytest.MonkeyPatch) -> None:
    """Lowest priority first: a tenant is represented by the last of its lanes."""
    waiting = "self._waiting(limit, tenant)"
    plant(patch, AdmissionQueue, "_refresh_front", waiting, f"reversed(list({waiting}))")


@mutant(AT_ONCE, RATE, MAX_RUNS, RUN_RATE, run=admission)
def bound_of_a_tenant_ignored(patch: pytest.MonkeyPatch) -> None:
    """A step or run ignores its tenant's limit if the overall limit has capacity."""
    plant(patch, AdmissionQueue, "may_pass", " and self._has_room(lane.share)", "")


@mutant(PROGRESS, IN_TURN, BY_PRIORITY, run=admission)
def full_tenant_never_reopened(patch: pytest.MonkeyPatch) -> None:
    """Nobody starves: releasing a permit frees capacity in the limit but not for the tenant."""
    plant(patch, ActorPermits, "give_back", "lane_in(permit.lane).share", "lane_in(permit.lane)[0]")


@mutant(STOPPED, run=with_late_activations(admission))
def stopped_limit_admits(patch: pytest.MonkeyPatch) -> None:
    """A limit keeps admitting work after admission is stopped."""
    plant(patch, ActorPermits, "room", "if scope in self.stopped", "if False")


@mutant(PROGRESS, run=admission)
def idle_tenant_keeps_its_turn(patch: pytest.MonkeyPatch) -> None:
    """An idle tenant leaves nothing behind: a tenant keeps its turn after its lane empties."""
    plant(patch, AdmissionQueue, "left", "self._turns.pop(lane.key)", "pass")
