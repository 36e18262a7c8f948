"""Builds the outcomes for turns that cannot succeed, and selects the failures to log.

A call or message that cannot run ends with a `failure`. A run is treated more carefully because its
steps have had side effects: it is `paused`, and can resume once the cause is fixed.
"""

from collections.abc import Iterator

from paxos_ray.durable.data.protocol import NO_RESULT, encode_error
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import CALLS, Failure, Outcome, RunUpdate, TurnKind
from paxos_ray.machines.actors.schema.rows import GET_OR_CREATE
from paxos_ray.machines.actors.schema.run_rows import (
    FAILED,
    NO_VERSION,
    PAUSED,
    RUNNING,
    RunVersion,
)
from paxos_ray.machines.errors import (
    ActorExists,
    MachineError,
    UnknownActor,
    UnknownMethod,
    format_error,
)


def failure(error: MachineError) -> Outcome:
    """Return the outcome of a turn that fails with this error and is not retried."""
    return Outcome(encode_error(error), format_error(error), retry=False)


def already_exists(creation: Turn) -> Outcome:
    """Return the outcome of a creation whose actor exists."""
    if creation.method == GET_OR_CREATE:
        return Outcome(NO_RESULT)
    why = "an actor with this key already exists. To use it as it is, pass get_if_exists=True"
    return failure(ActorExists(why))


def not_created_yet() -> Outcome:
    """Return the outcome of a call that would create its actor in place of a sent creation."""
    why = "the actor's creation failed and will be retried. Inspect the actor to see the error"
    return failure(UnknownActor(why))


def paused(error: str | None) -> Outcome:
    """Return the outcome of an activation that could not finish and consumed no messages."""
    return Outcome(NO_RESULT, run=RunUpdate(PAUSED, error or "its activation was cancelled"))


def aborted_activation(activation: Turn, error: str | None) -> Outcome:
    """Return the outcome that pauses a run whose activation was cancelled or killed its hosts.

    If the run was trying new code, the error is also stored as its *misfit*: the reason it cannot
    move to that code. A pinned run does not need to pause in that case, because it still has its
    own code.
    """
    outcome = paused(error)
    assert outcome.run is not None
    known = NO_VERSION if activation.journal is None else activation.journal.version
    if not known.is_moving:
        return outcome
    update = RunUpdate(RUNNING, is_put_off=True) if known.is_pinned else outcome.run
    return outcome._replace(run=update._replace(version=RunVersion(misfit=outcome.run.note)))


def with_misfit(activation: Turn, outcome: Outcome) -> Outcome:
    """Add a misfit to an outcome that pauses a run while it tries new code, ending the move.

    The store cannot infer this from the pause alone, because the activation may have started before
    the move was requested.
    """
    update = outcome.run
    if update is None or update.state != PAUSED or update.version is not None:
        return outcome
    if activation.journal is None or not activation.journal.version.is_moving:
        return outcome
    return outcome._replace(run=update._replace(version=RunVersion(misfit=update.note)))


def not_a_workflow(method: str) -> str:
    """Return the error for a queued run whose method is no longer a workflow."""
    why = f"{method} is not marked with @paxos_ray.workflow in the code of its host"
    return format_error(UnknownMethod(why))


def failures_of(turn: Turn, outcome: Outcome, may_start_run: bool) -> Iterator[Failure]:
    """Yield the failures to log for an outcome that was just recorded.

    This excludes a failed call, whose caller receives the error, and a message that will be
    retried.
    """
    actor = turn.actor
    if turn.kind is TurnKind.ACTIVATION:
        assert outcome.run is not None
        for error in outcome.run.unreadable.values():
            yield Failure(actor.key, "signal", error)
        if outcome.run.state == FAILED:
            note = outcome.run.note
            yield Failure(actor.key, turn.method, note, turn.run_id, actor.tenant, outcome.cause)
    elif turn.kind not in (*CALLS, TurnKind.RUN_MESSAGE) and outcome.error is not None:
        if turn not in (actor.paused or ()):
            run_id, tenant = (turn.run_id, actor.tenant) if may_start_run else ("", "")
            yield Failure(actor.key, turn.method, outcome.error, run_id, tenant, outcome.cause)
