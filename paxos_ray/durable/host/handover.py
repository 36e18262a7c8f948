"""Lets the turns of a slot come to an end, so that its next owner repeats none of them.

Beginning no more turns would do that, but all actors of the slot would wait for its longest turn.
Going on as before would never end. So while long turns run, the slot begins only turns that are
likely to be quick, or that cannot wait.
"""

from __future__ import annotations

from typing import Final

from paxos_ray.durable.host.slots import Actor, Slot, Turn

QUICK_S: Final = 0.2
"""A turn that takes longer is slow. While no slow one runs, a leaving slot begins nothing."""

PATIENCE_S: Final = 10.0
"""If the turns that ran at first take longer than this, all others go on until these have ended.
After that, the calls that wait may begin at this interval, which doubles: a running turn may need
one of them."""


class Handover:
    """A slot that was assigned to another host at the time `now`. It waits for each turn until that
    has run for `drain_s` seconds."""

    def __init__(self, slot: Slot, now: float, drain_s: float) -> None:
        self._slot, self._since, self._drain_s = slot, now, drain_s
        self._first = set(slot.running)
        self._slow: dict[str, set[str]] = {}  # by method, the actors for which it was slow
        self._serves_all = self._serves_calls = False
        self._calls_served_at, self._interval_s = now, PATIENCE_S
        self.waiting: dict[Actor, float] = {}
        """The actors whose next turns were not allowed, and since when."""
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
        if self._first:
            self._calls_served_at = now
        elif now - self._calls_served_at >= self._interval_s:
            self._calls_served_at, self._serves_calls = now, True
            self._interval_s *= 2
        elif now - self._calls_served_at >= QUICK_S:
            self._serves_calls = False
        self.is_over, self.is_paused = not turns, not slow

    def allows(self, turn: Turn) -> bool:
        """Whether this turn may begin."""
        actor = turn.actor
        if self.is_paused:
            return False
        if self._serves_all:
            return True
        if turn.stream is None and not actor.calls:
            return False  # nobody waits for this message
        slow = self._slow.get(turn.method, ())
        is_quick = actor.key not in slow if self._first else not slow
        return is_quick or self._serves_calls or self._is_needed(turn)

    def _is_needed(self, turn: Turn) -> bool:
        """Whether a running turn of the slot has made this call, or one behind it."""
        calls = (turn, *(turn.actor.queue if turn.actor.nested else ()))
        origins = {call.origin.turn_id for call in calls if call.origin is not None}
        return bool(origins) and any(each.id in origins for each in self._slot.running)
