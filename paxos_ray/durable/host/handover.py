"""Lets the turns of a slot come to an end, so that its next owner repeats none of them.

Beginning no more turns would do that, but all actors of the slot would wait for its longest turn.
Going on as before would never end. So while long turns run, the slot begins only turns that are
likely to be quick, or that cannot wait.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from paxos_ray.durable.host.slots import Slot, Turn

QUICK_S: Final = 0.2
"""A turn that takes longer is slow. While no slow one runs, a leaving slot begins nothing."""

PATIENCE_S: Final = 10.0
"""If the turns that ran at first take longer than this, all others go on until these have ended."""


class Handover:
    """A slot that was assigned to another host at the time `now`. It waits for each turn until that
    has run for `drain_s` seconds."""

    def __init__(self, slot: Slot, now: float, drain_s: float) -> None:
        self._slot, self._since, self._drain_s = slot, now, drain_s
        self._first = set(slot.running)
        self._slow: dict[str, set[str]] = {}  # by method, the actors for which it was slow
        self._is_blocked = self._serves_all = False
        self.is_over = False
        """Whether there is no turn left to wait for."""
        self.is_paused = True
        """Whether no turn may begin."""

    def update(self, now: float) -> None:
        """Look at the running turns."""
        turns = [turn for turn in self._slot.running if now - turn.began < self._drain_s]
        slow = [turn for turn in turns if now - turn.began >= QUICK_S]
        for turn in slow:
            self._slow.setdefault(turn.method, set()).add(turn.actor.key)
        self._first.intersection_update(turns)
        self._serves_all = bool(self._first) and now - self._since >= PATIENCE_S
        self._is_blocked = any(turn.is_blocked for turn in turns)
        self.is_over, self.is_paused = not turns, not slow

    def allows(self, turn: Turn) -> bool:
        """Whether this turn may begin."""
        actor = turn.actor
        if self.is_paused:
            return False
        if self._serves_all or (self._is_blocked and (turn.origin is not None or actor.nested)):
            return True
        if turn.stream is None and all(later.stream is None for later in actor.queue):
            return False  # nobody waits for this message
        slow = self._slow.get(turn.method, ())
        return actor.key not in slow if self._first else not slow
