"""Handles the calls that act on an actor's other turns and therefore bypass its queue.

Their effects are ordinary outcomes, which take effect when they are committed.
"""

import pickle
from collections import deque
from functools import partial
from itertools import filterfalse

from paxos_ray.durable.data.protocol import (
    BARRIER,
    CANCEL_TURN,
    DELETE,
    DROP_MESSAGE,
    FOR_ERASURE,
    FORCE_DELETE,
    NO_RESULT,
    RESTART_STEP,
    Keyed,
)
from paxos_ray.durable.host.placeholders import is_placeholder
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.failures import failure
from paxos_ray.durable.host.turns.turn_results import CALLS, Outcome
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.machines.errors import TurnCancelled

_DELETIONS = DELETE, FORCE_DELETE


def stop(turns: Turns, call: Turn) -> None:
    """Execute a call to one of the methods in `STOPPING`."""
    actor = call.actor
    if call.method == CANCEL_TURN:
        if actor.run is not None and actor.run.early is not None:
            # The run cannot pause until its start is confirmed, so the reply would come first.
            actor.after_commits(partial(stop, turns, call))
            return
        found: int = _cancel(turns, actor)
    elif call.method == DROP_MESSAGE:
        (id,), _ = pickle.loads(call.payload)
        found = _drop(turns, actor, id)
    elif call.method == RESTART_STEP:
        id, name = pickle.loads(call.payload)
        found = _restart_step(turns, actor, id, name)
    else:
        actor.was_erased = FOR_ERASURE.encode() in call.payload
        if actor.was_erased:
            turns.recorder.record_erased(actor, _unanswered_keys(turns, actor))
            _fence_work(turns, actor)
            actor.dropped_until = max(actor.dropped_until, actor.slot.cursor)
        placeholders = _take_placeholders(actor)  # their calls may arrive after the deletion
        _clear(turns, actor)
        turns.placeholders.on_deleted(actor)
        for turn in (call, *placeholders):
            turns.enqueue(turn)
        return
    turns.record(call, Outcome(pickle.dumps(found, 5)))


def _cancel(turns: Turns, actor: Actor) -> bool:
    """Cancel the running or next turn or, if there is none, the queries running on copies."""

    def cancelled(turn: Turn) -> Outcome:
        return failure(TurnCancelled(f"{turn.method} was cancelled, and was undone"))

    is_idle = not (actor.turn or actor.run or turns.items.holds_back(actor.key))
    if is_idle and actor.queue and actor.queue[0].method not in (*_DELETIONS, BARRIER):
        first = actor.queue[0]
        return turns.discard(actor, {first: cancelled(first)}.get)
    if actor.turn is not None:
        chosen = [actor.turn]
    else:
        chosen = [turn for turn in actor.slot.running if turn.actor.key == actor.key]
    for turn in chosen:
        turns.abort(turn, cancelled(turn))
    return bool(chosen)


def _drop(turns: Turns, actor: Actor, id: str) -> bool:
    """Remove the message with this ID, unless its method is running."""
    turn = actor.turn
    if turn is not None and turn.message_id == id and turn not in turns.scheduler.running:
        turns.abort(turn, Outcome(NO_RESULT))
        return True
    return turns.discard(actor, lambda each: Outcome(NO_RESULT) if each.message_id == id else None)


def _restart_step(turns: Turns, actor: Actor, run_id: str, name: str) -> int:
    if actor.run is None or actor.run.id != run_id:
        return 0
    return turns.runs.steps.restart(actor.run, name)


def _fence_work(turns: Turns, actor: Actor) -> None:
    """Prevent an actor's methods and steps from writing.

    This must happen before they are stopped, because stopping them runs `finally` blocks.
    """
    for turn in (*actor.slot.running, *turns.abandoned):
        if turn.actor.key == actor.key:
            turn.is_erased = True
    running = () if actor.run is None else actor.run.attempts
    for attempt in (*running, *turns.runs.steps.stopped.of_actor(actor.key)):
        attempt.is_erased = True


def _unanswered_keys(turns: Turns, actor: Actor) -> list[Keyed]:
    """Return the idempotency keys of an actor's unanswered calls."""
    calls = filter(None, (actor.turn, *actor.queue))
    keys = [each.keyed for each in calls] + [each.keyed for each in turns.placeholders.kept(actor)]
    return list(dict.fromkeys(filter(None, keys)))


def _take_placeholders(actor: Actor) -> list[Turn]:
    placeholders = list(filter(is_placeholder, (*(actor.paused or ()), *actor.queue)))
    actor.queue = deque(filterfalse(is_placeholder, actor.queue))
    if actor.paused:
        actor.paused = list(filterfalse(is_placeholder, actor.paused))
    return placeholders


def _clear(turns: Turns, actor: Actor) -> None:
    """End everything that a forced deletion would have to wait for."""

    def outcome_of(turn: Turn) -> Outcome:
        if turn.kind not in CALLS:
            return Outcome(NO_RESULT)
        return failure(TurnCancelled(f"{turn.method} was cancelled: its actor was deleted"))

    # Clear the queue first. Otherwise, ending the current turn would start the next one.
    turns.discard(actor, lambda turn: None if turn.method in _DELETIONS else outcome_of(turn))
    if actor.run is not None:
        turns.runs.end_for_deletion(actor)
    if actor.turn is not None:
        turns.abort(actor.turn, outcome_of(actor.turn))
    _cancel(turns, actor)  # the queries on copies
