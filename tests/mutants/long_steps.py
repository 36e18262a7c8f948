"""Bugs that violate the rules for detached steps and checkpoints."""

import pytest

from paxos_ray.durable.host.runs.runs import Runs
from paxos_ray.durable.runtime.detached.attempt_reports import AttemptReports
from paxos_ray.durable.runtime.detached.attempt_watch import AttemptWatch
from paxos_ray.durable.runtime.step_processes import ProcessSweeper
from paxos_ray.durable.workflows.replay import replay
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.machines.actors.runs.records import ActorRuns
from paxos_ray.machines.actors.runs.steps import ActorSteps
from tests.core.harness import plant
from tests.mutants.mutant import PROGRESS, mutant, with_late_activations
from tests.mutants.workflows import workflows
from tests.simulator.workloads.step_ledger import (
    ALONE,
    CHECKPOINTS,
    CLAIMS,
    FENCED,
    OUTCOMES,
    WATCHED,
)
from tests.simulator.workloads.workflow_ledger import LEFT, OUTPUT


@mutant(CLAIMS, run=with_late_activations(workflows))
def attempt_claimed_too_late(patch: pytest.MonkeyPatch) -> None:
    """Claimed attempts: a process claims an attempt that was already claimed or abandoned."""
    plant(patch, ActorSteps, "claim", " and record.state == ASKED", "")


@mutant(FENCED, run=with_late_activations(workflows))
def lost_process_still_reports(patch: pytest.MonkeyPatch) -> None:
    """Fenced reports: the store accepts reports from a process that was wrongly presumed dead."""
    rule = "(record.state, record.claimant) != (CLAIMED, claimant)"
    plant(patch, ActorSteps, "report", rule, "record.claimant != claimant")


@mutant(FENCED, run=with_late_activations(workflows))
def stopped_process_still_reports(patch: pytest.MonkeyPatch) -> None:
    """Fenced reports: the store accepts checkpoints and output from a stopped attempt."""
    plant(patch, ActorSteps, "report", "if record.stop_ms", "if False")


@mutant(FENCED, run=with_late_activations(workflows))
def report_applied_twice(patch: pytest.MonkeyPatch) -> None:
    """Fenced reports: the store applies a delayed duplicate of a report."""
    plant(patch, ActorSteps, "report", "number != record.reports + 1", "False")


@mutant(OUTCOMES, run=workflows)
def process_ends_before_its_outcome(patch: pytest.MonkeyPatch) -> None:
    """Outcomes without a host: a process exits as soon as its function returns."""
    rule = "self.is_island_full = view.is_island_full"
    bug = "self.must_end = any(entry.kind not in (OUTPUT, CHECKPOINT) for entry in self.entries)"
    plant(patch, AttemptReports, "answer", rule, bug)


@mutant(OUTCOMES, run=workflows)
def process_waits_for_a_host(patch: pytest.MonkeyPatch) -> None:
    """Outcomes without a host: a process lingers after its outcome until a host kills it."""
    rule = "not is_claimed_by(self._claimant, view)"
    plant(patch, AttemptReports, "answer", rule, "view.record.state == 'lost'")


@mutant(WATCHED, run=workflows)
def healthy_step_begins_again(patch: pytest.MonkeyPatch) -> None:
    """Watched processes: a replay assumes that a detached attempt was lost with its host."""
    patch.setattr(replay, "_adopt_detached", lambda *_: None)


@mutant(WATCHED, run=workflows)
def given_up_after_its_outcome(patch: pytest.MonkeyPatch) -> None:
    """Watched processes: an attempt with an outcome is marked lost when its process is gone."""
    plant(patch, ActorSteps, "give_up", "record.state != state or ", "")


@mutant(WATCHED, run=with_late_activations(workflows))
def note_hides_a_process(patch: pytest.MonkeyPatch) -> None:
    """Watched processes: a step that was once lost in a host is not adopted when it is detached."""
    plant(patch, History, "_add_note", "deaths + 1, time_ms, is_detached", "deaths + 1, time_ms")


@mutant(ALONE, run=with_late_activations(workflows))
def next_attempt_beside_the_former(patch: pytest.MonkeyPatch) -> None:
    """A new host starts an attempt's process during the previous attempt's grace period."""
    plant(patch, AttemptWatch, "_follow", "elif view.earlier", "elif False")


@mutant(PROGRESS, run=with_late_activations(workflows))
def unwanted_process_stays(patch: pytest.MonkeyPatch) -> None:
    """No process left behind: the supervisor does not kill a process that has no record."""
    plant(patch, ProcessSweeper, "sweep", "for process in unwanted", "for process in ()")


@mutant(PROGRESS, run=with_late_activations(workflows))
def record_outlives_its_process(patch: pytest.MonkeyPatch) -> None:
    """No process left behind: only a host removes the record of a stopped attempt."""
    plant(patch, ProcessSweeper, "sweep", "for operation in overdue", "for operation in ()")


@mutant(CHECKPOINTS, run=workflows)
def checkpoint_acknowledged_early(patch: pytest.MonkeyPatch) -> None:
    """A step running in a host continues before its checkpoint is committed."""
    rule = "actor.after_commits(partial(self.steps.note_saved, attempt))"
    plant(patch, Runs, "_note_attempts", rule, "self.steps.note_saved(attempt)")


@mutant(CHECKPOINTS, run=with_late_activations(workflows))
def failed_run_loses_its_checkpoints(patch: pytest.MonkeyPatch) -> None:
    """A failed run's checkpoints are deleted even though the run can be retried."""
    plant(patch, ActorRuns, "_replace", "keeps_checkpoints=True", "keeps_checkpoints=False")


@mutant(LEFT, run=with_late_activations(workflows))
def checkpoint_outlives_its_run(patch: pytest.MonkeyPatch) -> None:
    """A cancelled step's checkpoint remains in the store."""
    plant(patch, ActorRuns, "_close", "keeps_checkpoints=False", "keeps_checkpoints=True")


@mutant(OUTPUT, run=with_late_activations(workflows))
def output_of_a_lost_process_stays(patch: pytest.MonkeyPatch) -> None:
    """Followers are not told that a detached step starts over."""
    plant(patch, ActorSteps, "apply", "if progress.has_output and", "if False and")
