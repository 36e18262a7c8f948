"""Runs the queries that do not wait for their actor's other turns.

A query is *concurrent* if it is marked with `waits=False`, or if its actor is occupied by a run,
which can last for days. A concurrent query receives its own `Actor`: a copy with the state left by
the last finished turn. It runs alongside the real actor's turns and never sees their unfinished
changes. A query that finds its actor idle starts as an ordinary turn, which needs no copy, and
becomes concurrent only if it is slow and another turn arrives.

Collection items are not copied, so the query reads them from the store. If a later turn has changed
them by then, the query is *overtaken* and runs again on a new copy (see `item_reads`). A query with
`live=True` first waits for a copy of the run's own `self` (see `live_queries`).
"""

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final

from paxos_ray.durable.host.hosted_code import HostedCode
from paxos_ray.durable.host.item_reads import ItemReads
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.suspicious_turns import host_crashed, is_given_up
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_kinds import CALLS
from paxos_ray.durable.host.turns.turn_results import NOT_BEGUN, RunCopy

QUICK_QUERY_S: Final = 0.05
"""How long a concurrent query may delay its actor's turns, to save them from reloading it."""


def copy_of(real: Actor) -> Actor:
    """Return an actor with the state that `real` has after its last finished turn."""
    copy = Actor(real.key, real.slot, real.state, real.version, dict(real.timers), is_copy=True)
    copy.commit = real.commit  # the reply waits for this: rule "confirmed queries"
    copy.buffers = real.buffers
    copy.constants = real.constants
    copy.tenant = real.tenant
    return copy


class QueriesOnCopies:
    """Starts and finishes a host's turns that run on copies of their actors."""

    def __init__(self, turns: TurnControl, store: StoreClient, code: HostedCode) -> None:
        self._turns = turns
        self._runs_beside_turns = code.queries
        self._interrupt = code.interrupt_turn
        self.items = ItemReads(store, self._repeat, turns.verify_ownership)

    def is_concurrent(self, turn: Turn) -> bool:
        """Return whether a turn is a query that runs on a copy instead of waiting in the queue."""
        if turn.method not in self._runs_beside_turns or turn.kind not in CALLS:
            return False
        if turn.actor.run is not None:
            return True
        # A copy never commits, but storing a key's result or counting a start requires a commit.
        needs_commit = turn.keyed or turn.blame.suspicious
        return self._runs_beside_turns[turn.method] and not needs_commit

    def begin(self, query: Turn) -> None:
        """Run a query that is not queued, using the state from before its actor's current turn."""
        turns = self._turns
        if is_given_up(query):
            turns.record(query, host_crashed(query))
            return
        query.actor = copy_of(query.actor)
        query.began = turns.now
        self.items.add_copy(query)
        turns.scheduler.add(query)
        if query.was_overtaken:  # the real actor waits for it
            turns.scheduler.hurry(query)

    def make_way(self, turn: Turn) -> None:
        """Free the actor of a running turn if that is a slow query which others must not wait for.

        The query continues on a copy and keeps its instance, so the next turn loads a new one.
        """
        real = turn.actor
        if real.turn is not turn or not (real.queue or real.run_mail):
            return
        is_slow = self._turns.now - turn.timed_from >= QUICK_QUERY_S
        if is_slow and self.is_concurrent(turn) and not turn.was_overtaken:
            turn.actor = copy_of(real)
            self.items.add_copy(turn)
            real.turn = None
            self._turns.cache.set_instance(real, None)
            self._turns.advance(real)

    def tick(self) -> None:
        """Free the actors of the queries that have become slow."""
        if any(self._runs_beside_turns.values()):
            for turn in list(self._turns.scheduler.running):
                self.make_way(turn)

    def begin_queued(self, actor: Actor, must_wait: Callable[[Turn], bool]) -> None:
        """Start an actor's queued concurrent queries, unless `must_wait` holds them back."""
        queue = actor.queue
        actor.has_concurrent = False
        actor.queue = deque()
        queries = []
        for turn in queue:
            if not self.is_concurrent(turn):
                actor.queue.append(turn)
            elif must_wait(turn):
                actor.queue.append(turn)
                actor.has_concurrent = True
            else:
                queries.append(turn)
        for turn in queries:
            self.begin(self._turns.note_dequeued(turn))

    def begin_live(self, query: Turn, copy: RunCopy) -> None:
        """Start a dequeued live query on this copy of the run."""
        query.copy = None if copy is NOT_BEGUN else copy
        self.begin(self._turns.note_dequeued(query))

    def begin_copying(self, turn: Turn) -> None:
        """Start a `COPY` turn. A run is waiting for it, so nothing may delay it."""
        turn.began = self._turns.now
        turn.actor.slot.running[turn] = None
        self.items.add_copy(turn)
        self._turns.scheduler.add(turn)
        self._turns.scheduler.hurry(turn)

    def on_ended(self, turn: Turn) -> None:
        """Clean up after a turn that ran on a copy."""
        self.items.remove_copy(turn)
        if turn.was_overtaken:  # the turn was blocking the real actor, which may have been evicted
            real = turn.actor.slot.actors.get(turn.actor.key)
            if real is not None:
                self._turns.advance(real)

    def _repeat(self, query: Turn) -> None:
        """Cancel an overtaken query and queue it again.

        The retry is a new `Turn`, because a thread is still running the old one.
        """
        turns = self._turns
        actor = turns.cache.get(query.actor.slot, query.actor.key, turns.now)
        turns.enqueue(
            replace(
                query,
                copy=None,
                actor=actor,
                instance=None,
                task=None,
                timed_from=inf,
                is_confirmed=False,
                was_overtaken=True,
            )
        )
        query.is_cancelled = True
        turns.scheduler.remove(query)
        del actor.slot.running[query]
        self._interrupt(query)
        self.on_ended(query)
