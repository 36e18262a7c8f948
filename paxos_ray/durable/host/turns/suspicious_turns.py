"""Prevents a call or message that kills its host from causing an endless crash loop.

A host that dies leaves no record of the turn that killed it, and its successor reruns all
unanswered calls and messages. A turn that was pending during two host deaths is therefore
*suspicious*. Before a suspicious turn runs, the host asks the store to count its start, and the
turn's outcome clears the count. If the slot's next owner still finds a count, the turn was running
when another host died. After `MAX_STARTS` such starts, the turn fails with `HostCrashed`.

Harmless turns become suspicious along with the real cause, so turns that already have a count run
one at a time.
"""

from dataclasses import replace
from typing import Final

from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.failures import failure
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.schema.rows import StartRow
from paxos_ray.machines.errors import HostCrashed

MAX_STARTS: Final = 2
"""How many times a suspicious turn can start without an outcome before it is abandoned."""

ALONE_S: Final = 1.0
"""The maximum time that other turns are blocked while the turns lost with a host are rerun."""


class SuspiciousTurns:
    """Starts a host's suspicious turns, and *isolates* those that were running when a host died.

    Any of those may have killed the host. If they ran together, the next crash would count against
    all of them, and harmless turns would be abandoned along with the real cause.
    """

    def __init__(self, turns: TurnControl) -> None:
        self._turns = turns
        self.isolated: Turn | None = None
        """The turn being rerun, until its outcome is committed."""
        self.waiting: dict[Actor, None] = {}
        """The actors whose next turns are waiting to be isolated, in order."""
        self.alone_until: float | None = None
        """If set, only `isolated` may start until this time."""

    def begin(self, turn: Turn) -> None:
        """Start an actor's first queued turn, abandon it, or make it wait for isolation."""
        turns = self._turns
        actor = turn.actor
        starts = actor.slot.starts.get(turn.name, 0)
        if starts >= MAX_STARTS:
            # This only pauses a run, which receives the message again with a fresh count.
            del actor.slot.starts[turn.name]
            turns.record(turns.note_dequeued(actor.queue.popleft()), host_crashed(turn))
        elif not starts:
            self._count_start(turn)
        elif self.isolated is None:
            self.isolated = turn
            # Only the first turn in a series blocks the others, so they wait `ALONE_S` in total.
            if not self.waiting and self.alone_until is None:
                self.alone_until = turns.now + ALONE_S
            self._count_start(turn)
        elif actor.nested:
            # The isolated turn may be waiting for this actor, so this turn cannot wait for it.
            # Because it does not run alone, a crash would prove nothing, so the store is not told.
            turns.make_current(actor)
            turn.blame = replace(turn.blame, counted=True)
            turns.scheduler.add(turn)
        else:
            actor.begin_wait(Wait.ISOLATION)
            self.waiting[actor] = None

    def release(self, actor: Actor) -> None:
        """End an actor's wait for isolation, if any. The caller must advance the actor."""
        if actor in self.waiting:
            del self.waiting[actor]
            actor.end_wait(Wait.ISOLATION)

    def end_isolation(self) -> None:
        """Advance actors until another turn is isolated, once this one is committed or lost."""
        self.isolated = None
        while self.waiting and self.isolated is None:
            actor = next(iter(self.waiting))
            self.release(actor)
            self._turns.advance(actor)
        if self.isolated is None:
            self.alone_until = None
        self._turns.scheduler.review()

    def tick(self, now: float) -> None:
        """Let other turns start again when the time is up."""
        if self.alone_until is not None and now >= self.alone_until:
            self.alone_until = None

    def _count_start(self, turn: Turn) -> None:
        def schedule() -> None:
            if not turn.is_cancelled:
                self._turns.scheduler.add(turn)

        slot = turn.actor.slot
        self._turns.make_current(turn.actor)
        turn.blame = replace(turn.blame, counted=True)
        slot.running[turn] = None
        batch = self._turns.store.batch(slot)
        batch.starts.append(StartRow(slot.index, *turn.name))
        # Run the turn only after this commit: if it kills the host, the count must be stored.
        batch.then.append(schedule)


def is_given_up(query: Turn) -> bool:
    """Return whether too many hosts have died while a query on a copy was pending.

    Such a query never commits, so the store does not count its starts. The caller's count of lost
    hosts is used instead.
    """
    return query.blame.suspected_losses >= MAX_STARTS


def host_crashed(turn: Turn) -> Outcome:
    """Return the outcome of a turn that was abandoned because it kept killing hosts."""
    why = "each time that it ran, its host died. The logs of the hosts may say why"
    return failure(HostCrashed(f"{turn.method} was given up: {why}"))
