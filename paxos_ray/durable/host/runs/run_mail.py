"""Delivers signals, timers, cancellations and resumptions to their runs.

These messages cannot wait in their actor's queue, which is blocked until the run ends. They wait in
`Actor.run_mail` until the host knows which run occupies the actor, and then in that run's
`ActiveRun.mail` until an activation consumes them. A signal for a run that is still queued is held
by the turn that will start the run. Every message stays in the store until a commit marks it as
consumed, so none are lost if a host dies.
"""

import pickle
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from paxos_ray.durable.data.protocol import BATCH_BYTES, NO_RESULT
from paxos_ray.durable.host.slots import ActiveRun, Actor, Blame, RunDelivery, Turn
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_results import CALLS, Outcome, TurnKind
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.rows import checksum_of
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    END_RUN,
    OFFER,
    RESUME_RUN,
    RUN_TIMER,
    SIGNAL_RUN,
)

_BATCHED: Final = journal.SIGNAL, journal.NEXT_ATTEMPT
"""The entry kinds that a single activation can consume in bulk."""

_HANDLED: Final = Outcome(NO_RESULT)

_UNUSED: Final = Outcome(NO_RESULT, "its run has ended", retry=False)
"""The outcome of a message that no run consumed.

The commit marks the message as dead, but the store removes it instead of creating a dead letter. If
it is a signal, the store keeps it with the ended run.
"""


class MovingRuns:
    """Tracks in-memory runs that are due to try the host's code: rule "moves wait for steps".

    Only a replay can change a run's code, and a replay would repeat the running steps. As in a
    handover, the run therefore starts no new steps until the running ones have finished.

    `unload` is called with each actor whose run is ready to be replayed. `give_up` is called with
    the actor and a reason if the run has waited for `drain_s` seconds.
    """

    def __init__(
        self,
        unload: Callable[[Actor], None],
        give_up: Callable[[Actor, str], None],
        drain_s: float,
    ) -> None:
        self._unload = unload
        self._give_up = give_up
        self._drain_s = drain_s
        self.waiting: dict[ActiveRun, tuple[Actor, float]] = {}
        """The runs waiting to be moved, each with its actor and the time it started waiting."""

    def hold(self, run: ActiveRun, message: Turn, now: float) -> bool:
        """Hold a message that requests a move, unless the run has not read its journal yet.

        The message stays in the store in the meantime, in case the host is lost.
        """
        actor = message.actor
        if not (actor.instance or _is_being_loaded(actor, run)):
            return False
        run.moves = *run.moves, message
        self.waiting.setdefault(run, (actor, now))
        return True

    def tick(self, now: float) -> None:
        """Unload the runs whose steps have ended."""
        with_steps = {
            attempt.actor: attempt
            for slot in {actor.slot: None for actor, _ in self.waiting.values()}
            for attempt in slot.steps
        }
        for run, (actor, since) in list(self.waiting.items()):
            step = with_steps.get(actor)
            if actor.run is not run or actor.slot.forgotten:
                del self.waiting[run]
            elif step is not None and now - since > self._drain_s:
                del self.waiting[run]
                why = f"its step {step.method} has not ended within drain_s ({self._drain_s:g} s)"
                self._give_up(actor, why)
            elif step is None and not (run.events or _is_being_loaded(actor, run)):
                del self.waiting[run]
                self._unload(actor)


def _is_being_loaded(actor: Actor, run: ActiveRun) -> bool:
    """Return whether an activation, or the journal read for one, is in progress."""
    return bool(actor.turn or run.journal or actor.waits_for is Wait.JOURNAL)


class RunMail:
    """Routes messages to a host's runs. `end_run` is `Runs.end`."""

    def __init__(
        self, turns: TurnControl, moving: MovingRuns, end_run: Callable[[Actor, str], None]
    ) -> None:
        self._turns = turns
        self._store = turns.store
        self._moving = moving
        self._end_run = end_run

    def route(self, turn: Turn) -> None:
        """Deliver a message to its run."""
        actor = turn.actor
        run = actor.run
        # This is the run's timer, not the actor's, so `record` must not cancel it.
        turn.timer = None
        # A message carries its run's ID, except for a timer, which is for the open run.
        if run is None or (turn.message_id != run.id and turn.method != RUN_TIMER):
            self._route_to_queued(turn)
        elif turn.method == END_RUN:
            self._end_run(actor, "it was cancelled by force")
            self._turns.record(turn, _HANDLED)
        else:
            if turn.method == SIGNAL_RUN:
                read = "signal", turn.number
                self._store.note_read(actor.slot, read, checksum_of(turn.payload))
            turn.delivery = RunDelivery(_entry_of(turn))
            waits_for_steps = turn.is_move and self._moving.hold(run, turn, self._turns.now)
            if not waits_for_steps:
                run.mail.append(turn)
            if turn.method == RESUME_RUN:
                run.is_paused = False
                run.is_resumed = True
            if turn.method in (RESUME_RUN, CANCEL_RUN):
                run.is_blocked = False

    def drop(self, message: Turn) -> None:
        """Remove a message whose run has ended, and warn if it is a signal."""
        if message.method == SIGNAL_RUN:
            name, _ = pickle.loads(message.payload)
            self._turns.code.report_unread(message.actor.key, message.message_id, [name])
        self._turns.record(message, _UNUSED)

    def _route_to_queued(self, turn: Turn) -> None:
        """Handle a message for a run that is queued or has ended, as opposed to the open run."""
        queued = _queued_start_for(turn)
        if queued is not None and turn.method == SIGNAL_RUN:
            if queued.start.early_mail is None:
                queued.start = replace(queued.start, early_mail=[turn])
            else:  # copying the list for each signal would let a flood stall the host
                queued.start.early_mail.append(turn)
            return
        if queued is not None and turn.method in (CANCEL_RUN, END_RUN):
            # The store cancels a queued run when its message is removed.
            self._turns.discard(turn.actor, {queued: _HANDLED}.get)
        self.drop(turn)


def add_following_signals(activation: Turn, run: ActiveRun) -> None:
    """Batch the signals and permit offers at the front of a run's mail into an activation.

    The batch is limited to the size of a commit. Without batching, each message would need its own
    activation.
    """
    own = activation.delivery.entry
    if own is not None and own.kind not in _BATCHED:
        return
    if activation.blame.suspicious or activation.actor.slot.draining:
        return
    signals = []
    size = 0
    while run.mail and size < BATCH_BYTES:
        first = run.mail[0]
        entry = first.delivery.entry
        if entry is None and not first.number:  # a resumption, which is now redundant
            run.mail.popleft()
            continue
        if first.blame.suspicious or entry is None or entry.kind not in _BATCHED:
            break
        signals.append(run.mail.popleft())
        size += ITEM_BYTES + len(entry.payload)
    activation.delivery = RunDelivery(own, activation.delivery.continuations, tuple(signals))


def redelivery_of(message: Turn) -> Turn:
    """Return a new turn for a message that an activation did not consume."""
    entry = message.delivery.entry
    # The activation has overwritten the message's method with the workflow's name. From now on,
    # only `drop` looks at the method, and only for signals.
    method = SIGNAL_RUN if entry and entry.kind == journal.SIGNAL else RESUME_RUN
    return Turn(
        TurnKind.RUN_MESSAGE,
        message.actor,
        message.number,
        method,
        message.payload,
        blame=Blame(suspicious=message.blame.suspicious),
        message_id=message.message_id,
        delivery=RunDelivery(entry, message.delivery.continuations),
    )


def _queued_start_for(message: Turn) -> Turn | None:
    """Return the queued turn that will start the run that this message is addressed to.

    A message sent before that start belongs to an earlier run with the same ID.
    """
    actor = message.actor
    waiting: list[Turn] = [*(actor.paused or ()), *actor.queue]
    for turn in waiting:
        is_same_run = turn.kind not in CALLS and turn.message_id == message.message_id
        if is_same_run and turn.number < message.number:
            return turn
    return None


def _entry_of(turn: Turn) -> Entry | None:
    """Return the journal entry for a message, or None for a resumption."""
    if turn.method == SIGNAL_RUN:
        return Entry(journal.SIGNAL, *pickle.loads(turn.payload))
    if turn.method == RUN_TIMER:
        return Entry(journal.TIMER, due_ms=int(turn.payload))
    if turn.method == CANCEL_RUN:
        return Entry(journal.CANCEL)
    if turn.method == OFFER:
        return Entry(journal.NEXT_ATTEMPT, turn.payload.decode(errors="surrogatepass"))
    return None
