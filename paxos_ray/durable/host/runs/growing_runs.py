"""Throttles a host's runs while the island is full. This is a pure object.

An activation cannot be rejected, because a replay could not reproduce the rejection. Each run is
therefore allowed one activation, in which it may end or free up space, and then waits for space. A
run whose method has not been called yet is not activated at all, because a queue of such runs could
otherwise grow without bound. A waiting run still records its steps' outcomes and can be cancelled
or moved.
"""

from collections.abc import Callable

from paxos_ray.durable.host.slots import ActiveRun, Actor
from paxos_ray.durable.workflows.journal import CANCEL


class GrowingRuns:
    """Holds back runs that grew while the island was full.

    `is_full` returns whether the island is full. `advance` is called with each actor that may
    continue.
    """

    def __init__(self, is_full: Callable[[], bool], advance: Callable[[Actor], None]) -> None:
        self._is_full = is_full
        self._advance = advance
        self._grown: dict[str, str] = {}  # each actor's run ID, which survives eviction
        self.postponed: dict[Actor, None] = {}
        """The actors whose runs are waiting for space."""

    def note(self, actor: Actor, run: ActiveRun) -> None:
        """Record that a run added to its journal or output, or is about to start."""
        if self._is_full():
            self._grown[actor.key] = run.id

    def hold(self, actor: Actor, run: ActiveRun) -> bool:
        """Return whether a run's messages must wait. If so, its actor is advanced later."""
        if self._grown.get(actor.key) != run.id:
            return False
        for each in run.mail:
            if each.is_move or ((entry := each.delivery.entry) and entry.kind == CANCEL):
                return False
        self.postponed[actor] = None
        return True

    def tick(self) -> None:
        """Resume all postponed runs if the island has space."""
        if self._is_full():
            self.postponed = {actor: None for actor in self.postponed if not actor.slot.forgotten}
            return
        postponed = self.postponed
        self.postponed = {}
        self._grown = {}
        for actor in postponed:
            if not actor.slot.forgotten:
                self._advance(actor)
