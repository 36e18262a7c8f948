"""Bugs that violate the workflow rules named in `paxos_ray/durable/workflows/__init__.py`."""

import pytest

from paxos_ray.durable.host.runs.run_mail import RunMail
from paxos_ray.durable.host.runs.run_starts import RunStarts
from paxos_ray.durable.host.runs.runs import Runs
from paxos_ray.durable.host.steps.step_queue import StepQueue
from paxos_ray.durable.host.steps.stopped_attempts import StoppedAttempts
from paxos_ray.durable.host.turns import outcomes
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.workflows import execution
from paxos_ray.durable.workflows.activation.inbox import Inbox
from paxos_ray.durable.workflows.attempts.step_attempts import StepAttempts
from paxos_ray.durable.workflows.execution import Execution
from paxos_ray.durable.workflows.replay import replay
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.machines.actors.runs.journals import Journals
from paxos_ray.machines.actors.runs.records import ActorRuns
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.replica.idempotency import IdempotencyKeys
from tests.core.harness import plant
from tests.mutants.mutant import PROGRESS, mutant, with_late_activations
from tests.simulator.workloads.actor_ledger import STATE
from tests.simulator.workloads.workflow_ledger import (
    ACCOUNTED,
    ATTEMPTS,
    CLEANUP,
    COMMITTED,
    HANDOVER,
    JOURNAL,
    LATE,
    LEFT,
    LIFETIMES,
    OUTPUT,
    OWN_RESULT,
    PATH,
    RECORDED,
    SENT,
    SIGNALS,
)
from tests.simulator.workloads.workflow_schedule import WorkflowSchedule


def workflows(seed: int) -> str | None:
    """Run the seed's schedule with workflows."""
    return WorkflowSchedule(seed).run().failure


def workflows_and_separate_reads(seed: int) -> str | None:
    """Run `workflows` with hosts that read an actor and its run sequentially."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Feature, "FEWER_READS", LEVEL + 1)
        patch.setattr(RunStarts, "can_look_ahead", lambda *_: False)
        return workflows(seed)


@mutant(PATH, run=with_late_activations(workflows))
def outcomes_reach_the_method_together(patch: pytest.MonkeyPatch) -> None:
    """Journal order: the method receives an activation's outcomes together, but one at a time on
    replay.
    """
    rule = "self._take_event("
    both = "[event.entry.kind for event in events] == ['result'] * 2"
    wanted = "all(event.attempt.step.attempt for event in events)"
    plant(patch, Execution, "activate", rule, f"self.waits = {both} and {wanted}; {rule}")
    plant(patch, Execution, "_apply", "loop.run()", "vars(self).pop('waits', 0) or loop.run()")


@mutant(COMMITTED, run=workflows)
def step_before_its_commit(patch: pytest.MonkeyPatch) -> None:
    """Commit before step: a step starts as soon as the method requests it."""
    rule = "actor.after_commits(partial(self.steps.add, new))"
    plant(patch, Runs, "on_recorded", rule, "self.steps.add(new)")


@mutant(PROGRESS, run=workflows)
def steps_under_way_not_stored(patch: pytest.MonkeyPatch) -> None:
    """Resumed steps: the store is told that a run is only waiting while its steps are running."""
    plant(patch, Activations, "_outcome", "if execution.attempts.under_way", "if False")


@mutant(SENT, run=with_late_activations(workflows))
def replay_sends_again(patch: pytest.MonkeyPatch) -> None:
    """Messages sent once: a replay resends the messages from the last journal entry."""
    plant(patch, replay, "_drop_repeated", "if seen[", "if recipient or seen[")


@mutant(PATH, SENT, run=workflows)
def signal_left_out_of_a_replay(patch: pytest.MonkeyPatch) -> None:
    """Recorded signals: a signal reaches the method when it arrives, but not on replay."""
    rule = "kind == journal.SIGNAL"
    plant(patch, Execution, "_apply", rule, f"{rule} and not self.is_replaying")


@mutant(PATH, SENT, run=with_late_activations(workflows))
def cancellation_left_out_of_a_replay(patch: pytest.MonkeyPatch) -> None:
    """Recorded signals: a cancellation reaches the method when it arrives, but not on replay."""
    rule = "kind == journal.CANCEL"
    plant(patch, Execution, "_apply", rule, f"{rule} and not self.is_replaying")


@mutant(SIGNALS, run=workflows)
def early_signal_dropped(patch: pytest.MonkeyPatch) -> None:
    """Recorded signals: a signal for a run that has not started is dropped."""
    plant(patch, RunMail, "_route_to_queued", "turn.method == SIGNAL_RUN", "False")


@mutant(ACCOUNTED, run=with_late_activations(workflows))
def signal_after_the_end_vanishes(patch: pytest.MonkeyPatch) -> None:
    """Signals accounted for: a signal that is in flight when its run ends is dropped."""
    plant(patch, ActorRuns, "keep_signal", "elif run.state in ENDED and", "elif False and")


@mutant(ACCOUNTED, run=workflows)
def left_task_swallows_a_signal(patch: pytest.MonkeyPatch) -> None:
    """Signals accounted for: a signal counts as received if an abandoned task consumed it."""
    plant(patch, Inbox, "deliver", "if task.is_left and", "if False and")


@mutant(ACCOUNTED, run=workflows)
def continuation_loses_signals(patch: pytest.MonkeyPatch) -> None:
    """Signals accounted for: a run continues as new without its unread signals."""
    plant(patch, Activations, "_continued", "in execution.inbox.unread()", "in ()")


@mutant(LATE, run=with_late_activations(workflows))
def late_outcome_dropped(patch: pytest.MonkeyPatch) -> None:
    """Late outcomes: a cancelled attempt's outcome is not recorded."""
    plant(patch, StoppedAttempts, "end", "if not attempt.has_noticed", "if False")


@mutant(LATE, run=with_late_activations(workflows))
def retry_ignores_late_results(patch: pytest.MonkeyPatch) -> None:
    """Late outcomes: a retry reruns a step that completed after the run failed."""
    plant(patch, replay, "_late_results", "if key in run._steps", "if False")


@mutant(LATE, run=with_late_activations(workflows_and_separate_reads))
def retry_overtakes_an_attempt(patch: pytest.MonkeyPatch) -> None:
    """Late outcomes: a retry does not wait for the attempts that the failure cancelled."""
    patch.setattr(StoppedAttempts, "hold_retry", lambda *_: False)


@mutant(CLEANUP, run=with_late_activations(workflows))
def cleanup_overtakes_an_attempt(patch: pytest.MonkeyPatch) -> None:
    """Cleanup waits: a step starts while a cancelled step is still running."""
    plant(patch, StoppedAttempts, "add", "if attempt.is_cleaned_up", "if False")


@mutant(OWN_RESULT, run=with_late_activations(workflows))
def step_known_by_its_position(patch: pytest.MonkeyPatch) -> None:
    """Step identity: a step's arguments are ignored, so only its position identifies it."""
    patch.setattr(execution, "digest_of", lambda *_: "")
    patch.setattr(execution, "digest_of_call", lambda *_: "")


@mutant(RECORDED, run=workflows)
def last_entry_not_replayed(patch: pytest.MonkeyPatch) -> None:
    """A replay leaves out a result at the end of the journal."""
    rule = "History(turn.journal.rows)"
    last = "Entry.unpack(turn.journal.rows[-1])"
    bug = f"History(turn.journal.rows[: -1 if {last}.kind == journal.RESULT else None])"
    plant(patch, Activations, "_replay", rule, bug)


@mutant(JOURNAL, run=workflows)
def entries_of_a_refused_commit_stored(patch: pytest.MonkeyPatch) -> None:
    """A host that lost its slot appends to a journal."""
    plant(patch, ActorStore, "_commit", "if run.slot in accepted:", "if True:")


@mutant(ATTEMPTS, run=workflows)
def replay_forgets_failed_attempts(patch: pytest.MonkeyPatch) -> None:
    """Each replay resets a step's attempt count."""
    plant(patch, Execution, "_apply_outcome", "failures += 1", "failures += not self.is_replaying")


@mutant(OUTPUT, run=with_late_activations(workflows))
def output_of_a_lost_attempt_stays(patch: pytest.MonkeyPatch) -> None:
    """Followers are not told that a step is running again on another host."""
    plant(patch, StepAttempts, "restore", "history.with_output", "set()")


@mutant(HANDOVER, run=with_late_activations(workflows))
def handover_ignores_steps(patch: pytest.MonkeyPatch) -> None:
    """A slot moves off its host while steps are running."""
    plant(patch, StepQueue, "_begin", "attempt.actor.slot.steps[attempt] = None", "pass")


@mutant(PATH, run=with_late_activations(workflows))
def misfit_goes_on(patch: pytest.MonkeyPatch) -> None:
    """A replay skips the outcome of a step that the code does not request."""
    plant(patch, Execution, "_apply_outcome", "raise self._missing_step(entry.name)", "return")
    patch.setattr(replay, "_check_new_steps", lambda *_: None)


@mutant(PROGRESS, run=with_late_activations(workflows))
def paused_run_not_resumed(patch: pytest.MonkeyPatch) -> None:
    """A paused run is not retried with new code."""
    plant(patch, Tables, "_declare_runs", "in (RUNNING, PAUSED)", "== RUNNING")


@mutant(SIGNALS, PROGRESS, run=with_late_activations(workflows))
def pause_uses_up_a_signal(patch: pytest.MonkeyPatch) -> None:
    """A run's message is removed by an activation that only pauses or migrates the run."""
    plant(patch, outcomes, "_add_run", "FAILED if message in untaken else used_up", "used_up")


@mutant(PATH, run=with_late_activations(workflows))
def old_run_takes_the_patch(patch: pytest.MonkeyPatch) -> None:
    """`patched` returns true in a run that was already past that line."""
    plant(patch, Execution, "patched", "= not self.is_replaying", "= True")


@mutant(PATH, run=with_late_activations(workflows))
def retry_drops_a_compensated_error(patch: pytest.MonkeyPatch) -> None:
    """A retry drops an error that the method handled by running more steps."""
    plant(patch, History, "_add", "self._last_errors.clear()", "pass")


@mutant(STATE, run=with_late_activations(workflows))
def call_during_a_run(patch: pytest.MonkeyPatch) -> None:
    """A call changes an actor between two activations of its run."""
    bug = "or (actor.run and actor.queue[0].method != 'call') or"
    plant(patch, Turns, "advance", "or actor.run or", bug)


@mutant(LEFT, run=workflows)
def output_outlives_its_run(patch: pytest.MonkeyPatch) -> None:
    """A deleted run's output remains in the store."""
    plant(patch, Journals, "delete", "if run.outputs:", "if False:")


@mutant(LIFETIMES, run=workflows)
def key_expires_before_its_step(patch: pytest.MonkeyPatch) -> None:
    """A step's idempotency key expires while the step can still run again."""
    patch.setattr(IdempotencyKeys, "retain", lambda *_: None)


@mutant(LIFETIMES, run=workflows)
def key_goes_before_a_late_attempt(patch: pytest.MonkeyPatch) -> None:
    """A key is deleted with its step while an abandoned attempt is still running."""
    patch.setattr(IdempotencyKeys, "guard", lambda keys, name, key, _: keys.drop(name, key))


@mutant(LIFETIMES, run=workflows)
def key_outlives_its_run(patch: pytest.MonkeyPatch) -> None:
    """A run that has ended still retains the keys of its unfinished steps."""
    plant(
        patch,
        ActorRuns,
        "_close",
        "self.island.release(context, self.holder(run.key, run.id))",
        "pass",
    )
