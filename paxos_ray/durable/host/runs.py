"""The runs of a host's actors, as a pure object: when each gets an activation, and how it ends.

A run occupies its actor from its first commit to its last. Meanwhile the actor's instance is that
of the run, its queries run on copies, and all else in its queue waits. `durable.workflows` has the
rules.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Container
from functools import partial
from sys import maxsize
from typing import Protocol

from paxos_ray.durable.host.cache import ActorCache
from paxos_ray.durable.host.handover import Handover
from paxos_ray.durable.host.slots import ActiveRun, Actor, Outcome, RunUpdate, Slot, Turn
from paxos_ray.durable.host.step_queue import StepQueue
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.protocol import NO_RESULT, encode_run_id
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.machines.actors.run_rows import (
    CANCEL_RUN,
    CANCELLED,
    END_RUN,
    ENDED,
    PAUSED,
    QUEUED,
    RESUME_RUN,
    RUN_TIMER,
    RUNNING,
    SIGNAL_RUN,
    RunPage,
)

_HANDLED = Outcome(NO_RESULT)
_UNUSED = Outcome(NO_RESULT, "its run has ended", retry=False)  # see `ActorRuns.before_attempt`


class _Turns(Protocol):
    """See `Turns`."""

    cache: ActorCache
    handovers: dict[Slot, Handover]

    def advance(self, actor: Actor) -> None: ...
    def load(self, actor: Actor, is_urgent: bool) -> None: ...
    def begin_first(self, turn: Turn) -> bool: ...
    def abort(self, turn: Turn, outcome: Outcome) -> None: ...
    def record(self, turn: Turn, outcome: Outcome) -> None: ...
    def discard(self, actor: Actor, outcome_of: Callable[[Turn], Outcome | None]) -> bool: ...
    def doubt(self, slot: Slot) -> None: ...


class Runs:
    """The part of `turns` that concerns workflows."""

    def __init__(self, turns: _Turns, store: StoreClient) -> None:
        self._turns = turns
        self._store = store
        self.steps = StepQueue(turns.advance, turns.handovers)
        self.workflows: Container[str] = ()
        """The names of the methods that are workflows."""

    def look_up(self, turn: Turn) -> None:
        """Read what the store has of the run that a turn is to start."""

        def on_page(page: RunPage) -> None:
            actor.waiting = False
            turn.journal = page
            if page.state != QUEUED:  # an earlier call had the same idempotency key
                self._turns.discard(actor, {turn: Outcome(encode_run_id(actor.key, id))}.get)
            self._turns.advance(actor)

        actor = turn.actor
        id = turn.run_id
        actor.waiting = True
        actor.after_commits(partial(self._read, actor, id, maxsize, on_page))

    def advance(self, actor: Actor) -> None:
        """Pass on the messages for runs, and begin the next activation if there is a need."""
        if actor.state is None:
            if not actor.waiting and (actor.run_mail or actor.has_concurrent):
                self._turns.load(actor, is_urgent=actor.has_concurrent)
            return
        # A turn that runs without a run may be about to start one.
        while actor.run_mail and (actor.run is not None or actor.turn is None):
            self._route(actor.run_mail.pop(0))
        run = actor.run
        if run is None or run.is_paused or actor.turn is not None or actor.waiting:
            return
        # A slot that is leaving still records the outcomes of its steps.
        has_mail = bool(run.mail) and not actor.slot.draining
        if actor.instance is None and run.journal is None:
            if has_mail:
                actor.waiting = True
                actor.after_commits(partial(self._load, actor, run, []))
        elif has_mail or run.events:
            self._activate(actor, run, run.mail.popleft() if has_mail else _own_turn(actor))

    def end(self, actor: Actor, why: str) -> None:
        """End an actor's run without its method."""
        update = RunUpdate(CANCELLED, why)
        if actor.turn is not None:
            self._turns.abort(actor.turn, Outcome(NO_RESULT, run=update))
        else:
            self._record(actor, update)

    def hand_over(self, slot: Slot) -> None:
        """A slot is about to leave. Record the steps that have not begun: new code is free to ask
        for others."""
        for actor in slot.actors.values():
            attempts = () if actor.run is None or actor.turn else actor.run.attempts
            if keys := tuple(each.step.key for each in attempts if each not in self.steps.running):
                entries = [Entry(journal.HANDOVER, stopped=keys).pack()]
                self._record(actor, RunUpdate(RUNNING, entries=entries, is_put_off=True))

    def forget(self, slot: Slot) -> None:
        """Stop the steps of a slot's runs, and drop these from memory."""
        for actor in slot.actors.values():
            if actor.run is not None:
                self.steps.stop_all(actor.run, continues=True)
                self._turns.cache.set_instance(actor, None)

    def recorded(self, turn: Turn, update: RunUpdate) -> None:
        """The outcome of a turn that has started or activated a run is in its batch."""
        actor = turn.actor
        run = turn.run
        if run is None:
            run = actor.run = ActiveRun(turn.run_id, is_nested=turn.origin is not None)
            run.mail.append(_own_turn(actor))
            actor.has_concurrent = True
            self._turns.cache.set_instance(actor, None)
        elif update.is_put_off or update.state == PAUSED or update.state in ENDED:
            self._unload(turn, run, update.state)
        else:
            for attempt in update.begin:
                attempt.actor = actor
                run.attempts[attempt] = None
            for attempt in update.stop:
                self.steps.stop(attempt)
            if update.begin:
                # If this commit is lost, no step may have had effects: rule "commit before step".
                actor.after_commits(partial(self.steps.add, update.begin))

    def _record(self, actor: Actor, update: RunUpdate) -> None:
        turn = _own_turn(actor)
        turn.run = actor.run
        self._turns.record(turn, Outcome(NO_RESULT, run=update))

    def _unload(self, turn: Turn, run: ActiveRun, state: str) -> None:
        actor = turn.actor
        self.steps.stop_all(run, continues=state not in ENDED)
        self._turns.cache.set_instance(actor, None)
        if state not in ENDED:  # a new one, since a cancelled activation may still take its events
            actor.run = ActiveRun(run.id, mail=run.mail, is_paused=state == PAUSED)
            if turn.entry is not None:
                again = Turn(actor, None, turn.number, turn.method, b"", turn.suspicious)
                again.entry = turn.entry
                run.mail.appendleft(again)
            elif state != PAUSED:
                run.mail.append(_own_turn(actor))
        else:
            actor.run = None
            for each in run.mail:
                self._turns.record(each, _UNUSED)

    def _route(self, turn: Turn) -> None:
        actor = turn.actor
        run = turn.actor.run
        turn.timer = None
        if run is None or (turn.message_id != run.id and turn.method != RUN_TIMER):
            self._route_to_queued(turn)
        elif turn.method == END_RUN:
            self.end(actor, "it was cancelled by force")
            self._turns.record(turn, _HANDLED)
        else:
            turn.entry = _entry_of(turn)
            run.mail.append(turn)
            run.is_paused = run.is_paused and turn.method != RESUME_RUN

    def _route_to_queued(self, turn: Turn) -> None:
        """A message that was sent before a run's start is for an earlier run of that id."""
        actor = turn.actor
        waiting = (each for each in (*(actor.paused or ()), *actor.queue) if each.stream is None)
        starts = (each for each in waiting if each.message_id == turn.message_id)
        start = next((each for each in starts if each.number < turn.number), None)
        if start is not None and turn.method == SIGNAL_RUN:
            start.early_mail = (*start.early_mail, turn)
            return
        if start is not None and turn.method in (CANCEL_RUN, END_RUN):
            self._turns.discard(actor, {start: _HANDLED}.get)
        self._turns.record(turn, _UNUSED)

    def _load(self, actor: Actor, run: ActiveRun, rows: list[bytes]) -> None:
        def on_page(page: RunPage) -> None:
            if actor.run is run:
                rows.extend(page.rows)
                if len(rows) < page.total:
                    self._load(actor, run, rows)
                    return
                run.method, run.journal = page.method, page._replace(rows=rows)
            actor.waiting = False
            self._turns.advance(actor)

        self._read(actor, run.id, len(rows), on_page)

    def _read(self, actor: Actor, id: str, start: int, then: Callable[[RunPage], None]) -> None:
        doubt = partial(self._turns.doubt, actor.slot)
        self._store.load_journal(actor, id, start, lambda page: then(page) if page else doubt())

    def _activate(self, actor: Actor, run: ActiveRun, turn: Turn) -> None:
        turn.run = run
        turn.method = run.method
        turn.journal = run.journal
        if self._turns.begin_first(turn):
            run.journal = None
        else:
            turn.run = None
            run.mail.appendleft(turn)


def paused(error: str | None) -> Outcome:
    """The outcome of an activation that could not be finished. It has used up no message."""
    return Outcome(NO_RESULT, run=RunUpdate(PAUSED, error or "its activation was cancelled"))


def _own_turn(actor: Actor) -> Turn:
    """An activation without a message."""
    return Turn(actor, None, 0, RESUME_RUN, b"")


def _entry_of(turn: Turn) -> Entry | None:
    if turn.method == SIGNAL_RUN:
        return Entry(journal.SIGNAL, *pickle.loads(turn.payload))
    if turn.method == RUN_TIMER:
        return Entry(journal.TIMER, due_ms=int(turn.payload))
    return Entry(journal.CANCEL) if turn.method == CANCEL_RUN else None
