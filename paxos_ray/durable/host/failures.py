"""Finds the runs that fail with the outcome of a turn, and the messages that die with it."""

from __future__ import annotations

from collections.abc import Iterator

from paxos_ray.durable.host.slots import CALLS, Failure, Outcome, Turn, TurnKind
from paxos_ray.machines.actors.schema.run_rows import FAILED


def failures_of(turn: Turn, outcome: Outcome, may_start_run: bool) -> Iterator[Failure]:
    """The failures in an outcome that has just been recorded. A call that fails is none, since its
    caller gets the error, and neither is a message that will be tried again."""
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
