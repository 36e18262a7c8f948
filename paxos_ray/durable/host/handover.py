"""Drains a slot's running turns so that the next owner does not repeat any of them.

Starting no new turns would achieve that, but every actor in the slot would have to wait for the
longest turn. Continuing as usual would never finish. So while long turns are running, the slot
starts only turns that are likely to be quick.

However, a call that is held back may be quick after all, and a running turn may depend on it
through other actors. The slot therefore waits in rounds, each for the turns that were running when
the round started. A round that exceeds its timeout, or *patience*, serves calls until it ends. The
next round's patience is longer than that round took, so turns that were merely slow then finish in
time.
"""

from typing import Final

from paxos_ray.durable.host.slots import Actor, Slot, Turn
from paxos_ray.durable.host.turns.turn_results import CALLS
from paxos_ray.durable.workflows.steps import Attempt

QUICK_S: Final = 0.2
"""The duration beyond which a turn is slow.

A departing slot starts no turns unless a slow one is running.
"""

CALL_PATIENCE_S: Final = 0.5
PATIENCE_S: Final = 10.0
"""The first round's patience for calls, and for messages that nobody is waiting for."""

_MARGIN: Final = 1.25


class Handover:
    """The handover of a slot that was assigned to another host at time `now`.

    Waits for each turn until the turn has run for `drain_s` seconds.
    """

    def __init__(self, slot: Slot, now: float, drain_s: float) -> None:
        self._slot = slot
        self._since = now  # the start of the current round
        self._drain_s = drain_s
        self._round = set(self._running())  # the turns that the current round is waiting for
        self._is_first_round = True
        self._slow: dict[str, set[str]] = {}  # for each method, the actors on which it was slow
        self._patience_s = CALL_PATIENCE_S
        self._serves_calls = False
        self._serves_messages = False
        self.began = now
        self.is_overdue = False
        """Whether the round has exceeded its patience for calls made by methods."""
        self.serves_nested = False
        """Whether `is_overdue` is true for any of the host's slots.

        The overdue slot's turns may be waiting for a call to this slot.
        """
        self.waiting: dict[Actor, float] = {}
        """The actors whose next turn is being held back, and when each started waiting."""
        self.is_over = False
        """Whether there are no more turns to wait for."""
        self.is_paused = True
        """Whether all new turns are held back."""

    def update(self, now: float) -> None:
        """Update the handover from the running turns, which include workflow steps."""
        turns = [turn for turn in self._running() if now - turn.began < self._drain_s]
        slow = [turn for turn in turns if now - turn.began >= QUICK_S]
        for turn in slow:
            self._slow.setdefault(turn.method, set()).add(turn.actor.key)
        self._round.intersection_update(turns)
        if not self._round:
            overrun_s = max(now - self._since - self._patience_s, 0)
            self._patience_s += _MARGIN * overrun_s
            self._round = set(turns)
            self._since = now
            self._is_first_round = False
        round_s = now - self._since
        # A call that a turn is waiting for must be served before that turn is abandoned.
        self.is_overdue = round_s >= min(self._patience_s, self._drain_s / _MARGIN)
        self._serves_calls = round_s >= self._patience_s
        self._serves_messages = self._is_first_round and round_s >= PATIENCE_S
        self.is_over = not turns
        self.is_paused = not slow

    def _running(self) -> list[Turn | Attempt]:
        return [*self._slot.running, *self._slot.steps]

    def holds_back(self, turn: Turn, now: float) -> bool:
        """Return whether an actor's first queued turn must wait, and update `waiting` to match."""
        actor = turn.actor
        # Queries that can bypass this turn still need the state, so allow it to be loaded.
        if self.allows(turn) or (actor.has_concurrent and actor.state is None):
            self.waiting.pop(actor, None)
            return False
        self.waiting.setdefault(actor, now)
        return True

    def allows(self, turn: Turn) -> bool:
        """Return whether this turn may start."""
        actor = turn.actor
        if self.is_paused:
            return False
        is_awaited = turn.kind in CALLS or actor.calls > 0 or actor.depth > 0
        if not is_awaited:
            return self._serves_messages
        slow = self._slow.get(turn.method, ())
        is_quick = actor.key not in slow if self._is_first_round else not slow
        if is_quick:
            return True
        is_nested = turn.origin is not None or actor.nested > 0 or actor.depth > 0
        return self.serves_nested if is_nested else self._serves_calls
