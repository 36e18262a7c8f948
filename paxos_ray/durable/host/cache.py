"""The actors that a host has in memory."""

from __future__ import annotations

from collections import OrderedDict
from math import inf
from typing import Any, Final

from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.host.slots import Actor, Slot

ACTOR_BYTES: Final = 1_500
"""The memory of an actor in a host, besides its state, which counts twice: it is also unpickled."""

_BUSY_PER_TICK: Final = 1_000  # that `evict` passes over: a backlog can keep very many busy


class ActorCache:
    """Keeps actors within the `cache_bytes` and `idle_s` of the settings."""

    def __init__(self, settings: HostSettings) -> None:
        self._settings = settings
        self._actors: OrderedDict[Actor, None] = OrderedDict()  # the least recently used first
        self._bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the actors take more than they should."""
        return self._bytes > self._settings.cache_bytes

    def next_eviction(self) -> float:
        """The time from which `evict` has something to do."""
        if self.is_full:
            return -inf
        oldest = next(iter(self._actors), None)
        return inf if oldest is None else oldest.used_at + self._settings.idle_s

    def get(self, slot: Slot, key: str, now: float) -> Actor:
        """The actor with this key, which is about to get a turn."""
        actor = slot.actors.get(key)
        if actor is None:
            actor = Actor(key, slot)
            slot.actors[key] = actor
            self._actors[actor] = None
        else:
            self._actors.move_to_end(actor)
        actor.used_at = now
        return actor

    def set_state(self, actor: Actor, state: bytes | None) -> None:
        """Set an actor's state, and count its size."""
        size = 0 if state is None else ACTOR_BYTES + 2 * len(state) + actor.item_bytes
        self._bytes += size - actor.size
        actor.state = state
        actor.size = size

    def set_instance(self, actor: Actor, instance: Any, item_bytes: int = 0) -> None:
        """Set an actor's instance, and count the size of its collections."""
        actor.instance = instance
        # A copy, or an actor that was dropped while its turn ran, does not count.
        if item_bytes != actor.item_bytes and actor in self._actors:
            actor.item_bytes = item_bytes
            self.set_state(actor, actor.state)

    def drop(self, actor: Actor) -> None:
        """Forget an actor."""
        del self._actors[actor]
        del actor.slot.actors[actor.key]
        self._bytes -= actor.size
        actor.instance = None

    def evict(self, now: float) -> None:
        """Drop actors that are idle for long, or while there is too little memory."""
        busy: list[Actor] = []
        while self._actors and len(busy) < _BUSY_PER_TICK:
            actor = next(iter(self._actors))
            if not self.is_full and now - actor.used_at < self._settings.idle_s:
                break
            # Loaded again before its commit, an actor would go back to its earlier state: see the
            # rule "late eviction".
            is_uncommitted = actor.commit > actor.slot.committed
            if not (actor.is_busy or is_uncommitted):
                if not actor.queue and actor.paused is None:
                    self.drop(actor)
                    continue
                self.set_state(actor, None)  # its turns cannot begin now
                self.set_instance(actor, None)
                if actor.run is not None:
                    actor.run.copy = None
            del self._actors[actor]
            busy.append(actor)
        for actor in busy:  # to the end, so that the next call looks at others
            actor.used_at = now
            self._actors[actor] = None
