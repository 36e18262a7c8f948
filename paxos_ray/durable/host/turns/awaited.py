"""Prioritizes the actors that steps or methods are waiting for. This is a pure object.

Waiting for a run is only a store read, so the run's host does not notice it. This is harmless until
the waiting step holds something that the run needs: a thread, or a slot that is due to move. A host
that is out of threads or is handing over slots therefore repeatedly notifies the hosts of the
awaited actors. Those hosts prioritize, or *hurry*, the actors, and forward the hint to the actors
that they in turn are waiting for.

A hint affects only when work starts. It is not stored, and it expires unless it is repeated.
"""

from collections.abc import Iterator
from typing import Final

from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.durable.workflows.steps import Attempt

EXPIRY_S: Final = 2.0
"""How long an actor stays prioritized after the last hint."""


class AwaitedActors:
    """Sets `Actor.depth` for the actors of `turns`."""

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        self._store = turns.store
        self._expiries: dict[Actor, float] = {}

    def hurry(self, actor: Actor, depth: int) -> None:
        """Prioritize an actor.

        `depth` is the length of the chain of steps and methods that are waiting for it.
        """
        if depth < actor.depth:
            return
        turns = self._turns
        actor.depth = depth
        self._expiries[actor] = turns.now + EXPIRY_S
        self._store.hurry(actor.key)
        if actor.turn is not None:
            turns.scheduler.hurry_awaited(actor.turn)
        if actor.run is not None:
            for attempt in actor.run.attempts:
                turns.runs.steps.threads.hurry(attempt, depth)

    @property
    def needs_ticks(self) -> bool:
        """Whether any actor is prioritized."""
        return bool(self._expiries)

    def tick(self) -> None:
        """Stop prioritizing the actors whose hints have expired."""
        for actor in [each for each, due in self._expiries.items() if due <= self._turns.now]:
            del self._expiries[actor]
            actor.depth = 0

    def urgent(self) -> Iterator[tuple[Turn | Attempt, int]]:
        """Yield the turns and attempts whose waits block other work, each with its depth.

        The same turn or attempt may be yielded more than once.
        """
        turns = self._turns
        threads = turns.runs.steps.threads
        if threads.is_full:
            yield from threads.taken.items()
        if turns.scheduler.is_full:
            yield from ((turn, 0) for turn in turns.scheduler.running)
        for slot in turns.handovers:
            yield from ((turn, 0) for turn in slot.running)
            yield from ((attempt, 0) for attempt in slot.steps)
        for actor in self._expiries:
            if actor.turn is not None:
                yield actor.turn, actor.depth
            if actor.run is not None:
                yield from ((attempt, actor.depth) for attempt in actor.run.attempts)
