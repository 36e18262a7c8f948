"""The calls that act on an actor's other turns, and so do not wait behind them. Their effects are
outcomes like any other: they count with their commit."""

from __future__ import annotations

import pickle

from paxos_ray.durable.host.slots import Actor, Outcome, Turn
from paxos_ray.durable.host.turns import Turns, failure
from paxos_ray.durable.protocol import (
    CANCEL_TURN,
    DELETE,
    DROP_MESSAGE,
    FORCE_DELETE,
    NO_RESULT,
    RESTART_STEP,
)
from paxos_ray.machines.errors import TurnCancelled

_DELETIONS = DELETE, FORCE_DELETE


def stop(turns: Turns, call: Turn) -> None:
    """Carry out a call of one of the methods in `STOPPING`."""
    actor = call.actor
    if call.method == CANCEL_TURN:
        found: int = _cancel(turns, actor)
    elif call.method == DROP_MESSAGE:
        (id,), _ = pickle.loads(call.payload)
        found = _drop(turns, actor, id)
    elif call.method == RESTART_STEP:
        id, name = pickle.loads(call.payload)
        found = turns.runs.steps.restart(actor.run, name) if actor.run and actor.run.id == id else 0
    else:
        _clear(turns, actor)
        turns.enqueue(call)
        return
    turns.record(call, Outcome(pickle.dumps(found, 5)))


def _cancel(turns: Turns, actor: Actor) -> bool:
    """Cancel the turn that runs or is about to, or else the queries that run on copies."""

    def cancelled(turn: Turn) -> Outcome:
        return failure(TurnCancelled(f"{turn.method} was cancelled, and was undone"))

    is_next = not (actor.turn or actor.run or turns.items.holds_back(actor.key))
    if is_next and actor.queue and actor.queue[0].method not in _DELETIONS:
        return turns.discard(actor, {actor.queue[0]: cancelled(actor.queue[0])}.get)
    copies = (turn for turn in actor.slot.running if turn.actor.key == actor.key)
    chosen = list(copies) if actor.turn is None else [actor.turn]
    for turn in chosen:
        turns.abort(turn, cancelled(turn))
    return bool(chosen)


def _drop(turns: Turns, actor: Actor, id: str) -> bool:
    turn = actor.turn
    if turn is not None and turn.message_id == id and turn not in turns.scheduler.running:
        turns.abort(turn, Outcome(NO_RESULT))
        return True
    return turns.discard(actor, lambda each: Outcome(NO_RESULT) if each.message_id == id else None)


def _clear(turns: Turns, actor: Actor) -> None:
    def outcome_of(turn: Turn) -> Outcome:
        if turn.stream is None:
            return Outcome(NO_RESULT)
        return failure(TurnCancelled(f"{turn.method} was cancelled: its actor was deleted"))

    turns.discard(actor, lambda turn: None if turn.method in _DELETIONS else outcome_of(turn))
    if actor.run is not None:
        turns.runs.end(actor, "its actor was deleted")
    if actor.turn is not None:
        turns.abort(actor.turn, outcome_of(actor.turn))
    _cancel(turns, actor)
