"""Reruns, one at a time, the turns that were running when a host died.

Any of them may have killed the host. If they ran together, the next crash would count against all
of them, and harmless turns would be abandoned along with the real cause.
"""

from collections.abc import Callable
from typing import Final

from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.waits import Wait

ALONE_S: Final = 1.0
"""The maximum time that other turns are blocked while the turns lost with a host are rerun."""


class Isolation:
    """Isolates one turn at a time. `advance` is called with each actor that is next in line."""

    def __init__(self, advance: Callable[[Actor], None]) -> None:
        self._advance = advance
        self.turn: Turn | None = None
        """The turn being rerun, until its outcome is committed."""
        self.waiting: dict[Actor, None] = {}
        """The actors whose next turns are waiting to be isolated, in order."""
        self.alone_until: float | None = None
        """If set, only `turn` may start until this time."""

    def begin(self, turn: Turn, now: float) -> None:
        """Isolate a turn. No other turn may currently be isolated."""
        self.turn = turn
        # Only the first turn in a series blocks the others, so they wait `ALONE_S` in total.
        if not self.waiting and self.alone_until is None:
            self.alone_until = now + ALONE_S

    def add_waiting(self, actor: Actor) -> None:
        """Make an actor wait until its next turn can be isolated."""
        actor.begin_wait(Wait.ISOLATION)
        self.waiting[actor] = None

    def release(self, actor: Actor) -> None:
        """End an actor's wait for isolation, if any. The caller must advance the actor."""
        if actor in self.waiting:
            del self.waiting[actor]
            actor.end_wait(Wait.ISOLATION)

    def end(self) -> None:
        """Advance actors until another turn is isolated, once this one is committed or lost."""
        self.turn = None
        while self.waiting and self.turn is None:
            actor = next(iter(self.waiting))
            self.release(actor)
            self._advance(actor)
        if self.turn is None:
            self.alone_until = None

    def tick(self, now: float) -> None:
        """Let other turns start again when the time is up."""
        if self.alone_until is not None and now >= self.alone_until:
            self.alone_until = None
