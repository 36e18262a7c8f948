"""Tracks in-memory runs that are due to try the host's code: rule "moves wait for steps".

Only a replay can change a run's code, and a replay would repeat the running steps. As in a
handover, the run therefore starts no new steps until the running ones have finished.
"""

from collections.abc import Callable

from paxos_ray.durable.host.slots import ActiveRun, Actor, Turn
from paxos_ray.durable.host.turns.waits import Wait


class MovingRuns:
    """Holds runs that are waiting to move until their steps finish.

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
