"""Schedules the queries that run on a copy of an actor or of an open run."""

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import inf
from typing import Final

from paxos_ray.durable.data.protocol import NO_RESULT
from paxos_ray.durable.host.current_mail import UNKNOWN
from paxos_ray.durable.host.item_reads import ItemReads
from paxos_ray.durable.host.slots import ActiveRun, Actor, Turn
from paxos_ray.durable.host.turns.suspicious_turns import host_crashed, is_given_up
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_results import CALLS, NOT_BEGUN, Outcome, RunCopy, TurnKind
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.schema.run_rows import BLOCKED, PAUSED, RunPage

COPY_METHOD: Final = "<copy for a live query>"
"""The name under which a `COPY` turn appears in a host's status."""

type ReadJournal = Callable[[Actor, str, int, Callable[[RunPage], None]], None]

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
    """Runs the queries that do not wait for their actor's other turns.

    A query is *concurrent* if it is marked with `waits=False`, or if its actor is occupied by a
    run, which can last for days. A concurrent query receives its own `Actor`: a copy with the state
    left by the last finished turn. It runs alongside the real actor's turns and never sees their
    unfinished changes. A query that finds its actor idle starts as an ordinary turn, which needs no
    copy, and becomes concurrent only if it is slow and another turn arrives.

    Collection items are not copied, so the query reads them from the store. If a later turn has
    changed them by then, the query is *overtaken* and runs again on a new copy (see `item_reads`).
    A query with `live=True` first waits for a copy of the run's own `self` (see `LiveQueries`).
    """

    def __init__(self, turns: TurnControl) -> None:
        self._turns = turns
        self._runs_beside_turns = turns.code.queries
        self.items = ItemReads(turns.store, self._repeat, turns.verify_ownership)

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
        turns.code.interrupt_turn(query)
        self.on_ended(query)


class LiveQueries:
    """Schedules `query(live=True)` queries, which see an open run. This is a pure object.

    A live query waits in its actor's queue until the run has received the messages that were in the
    store when the query arrived. Then, between two activations, a `COPY` turn pickles the run's
    `self`. If the run is not in memory, that turn replays it first. The run caches the resulting
    `RunCopy` until its next activation, so polling repeats neither the pickling nor the replay.

    From then on, the query is like any other query on a copy. Its reply waits for the commit of the
    activation that it observed: rule "confirmed queries".

    `read_journal` takes a run ID and an entry index, and passes the page that starts at that index
    to a callback.
    """

    def __init__(
        self, turns: TurnControl, copies: QueriesOnCopies, read_journal: ReadJournal
    ) -> None:
        self.names = turns.code.live_queries
        self._turns = turns
        self._copies = copies
        self._read_journal = read_journal

    def on_arrival(self, query: Turn) -> bool:
        """Register a new query if it is live and its actor may have a run when it is answered.

        Returns whether the query is certain to wait for the slot's messages because the run is
        already open.
        """
        actor = query.actor
        may_have_run = actor.run or actor.turn or actor.queue or actor.state is None
        if query.method not in self.names or not may_have_run:
            return False
        self._turns.current_mail.request(query)
        return actor.run is not None and actor.state is not None

    def must_wait(self, query: Turn) -> bool:
        """Return whether a query must wait for `serve` instead of using the stored state."""
        actor = query.actor
        run = actor.run
        if run is None or not self._needs_copy(query):
            return False
        if run.is_paused or run.is_blocked:  # an in-flight message may change this
            return query.last_message == UNKNOWN or actor.waits_for is not None
        return True

    def serve(self, actor: Actor, run: ActiveRun, has_mail: bool) -> bool:
        """Start the queries of a run that is between two activations.

        `has_mail` is false if the run will not consume its messages now. Returns whether the run
        must wait for a copy to be made.
        """
        if actor.slot.draining:  # the slot accepts no signals, so its next owner serves the queries
            return False
        due = self._due(actor, run, has_mail)
        if not due:
            return False
        if run.copy is not None:
            self._begin(actor, due, run.copy)
            return False
        actor.begin_wait(Wait.COPY)
        if actor.instance is None:
            actor.after_commits(partial(self._read, actor, run, []))
        else:
            self._begin_copying(actor, run, None)
        return True

    def serve_stored(self, actor: Actor, run: ActiveRun) -> None:
        """Serve queries from the stored state when their run cannot start yet."""
        self._begin(actor, self._due(actor, run, has_mail=False), NOT_BEGUN)

    def on_copied(self, turn: Turn, outcome: Outcome) -> None:
        """Handle the end of a `COPY` turn.

        If the turn produced no copy, the failure may be transient, so only the queries that are
        currently waiting receive its error.
        """
        actor = turn.actor.slot.actors[turn.actor.key]
        run = turn.run
        if run is not None and actor.run is run:  # the run may have been ended or moved meanwhile
            if outcome.copy is None:
                self._begin(actor, self._due(actor, run, False), RunCopy(refusal=outcome))
            else:
                self._keep(actor, run, outcome.copy)
        self._end_wait(actor)

    def give_up_copy(self, actor: Actor) -> None:
        """Stop waiting for the copy of a run that was forcibly ended."""
        if actor.waits_for is Wait.COPY:
            for turn in list(actor.slot.running):
                if turn.kind is TurnKind.COPY and turn.actor.key == actor.key:
                    self._turns.abort(turn, Outcome(NO_RESULT))
                    return

    def _due(self, actor: Actor, run: ActiveRun, has_mail: bool) -> list[Turn]:
        """Return the live queries that have no message ahead of them."""
        first = UNKNOWN
        for message in run.mail if has_mail else ():
            # A resumption has no number. A run that keeps continuing as new always has a resumption
            # pending.
            if message.number or run.copy is None:
                first = message.number
                break
        unhindered = (each for each in actor.queue if each.last_message < first)
        return list(filter(self._needs_copy, unhindered))

    def _needs_copy(self, turn: Turn) -> bool:
        """Return whether a turn is a live query that needs a copy of the run.

        An abandoned query does not, because making the copy may be what killed the hosts.
        """
        is_live = turn.method in self.names and turn.kind in CALLS
        return is_live and not is_given_up(turn)

    def _begin(self, actor: Actor, queries: list[Turn], copy: RunCopy) -> None:
        taken = set(queries)
        actor.queue = deque(turn for turn in actor.queue if turn not in taken)
        for query in queries:
            self._copies.begin_live(query, copy)

    def _read(self, actor: Actor, run: ActiveRun, rows: list[bytes]) -> None:
        self._read_journal(actor, run.id, len(rows), partial(self._on_page, actor, run, rows))

    def _on_page(self, actor: Actor, run: ActiveRun, rows: list[bytes], page: RunPage) -> None:
        rows.extend(page.rows)
        if actor.run is not run:
            self._end_wait(actor)
        elif page.state in (BLOCKED, PAUSED) or page.total <= 1:
            self._keep(actor, run, NOT_BEGUN)
            self._end_wait(actor)
        elif len(rows) < page.total:
            self._read(actor, run, rows)
        else:
            self._begin_copying(actor, run, page._replace(rows=rows))

    def _begin_copying(self, actor: Actor, run: ActiveRun, journal: RunPage | None) -> None:
        copy = copy_of(actor)
        copy.instance = actor.instance
        turn = Turn(TurnKind.COPY, copy, 0, COPY_METHOD, run=run, journal=journal)
        self._copies.begin_copying(turn)

    def _keep(self, actor: Actor, run: ActiveRun, copy: RunCopy) -> None:
        """Cache a copy until the next activation, which also recomputes the actor's size."""
        run.copy = copy
        self._turns.cache.set_instance(actor, actor.instance, actor.item_bytes + copy.size)

    def _end_wait(self, actor: Actor) -> None:
        actor.end_wait(Wait.COPY)
        self._turns.advance(actor)
