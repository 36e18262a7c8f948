"""A host's in-memory actor cache, and the watch for its idle actors."""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, Final

from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.host.slots import Actor, Slot, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.retention_rows import slack_ms
from paxos_ray.machines.actors.schema.rows import IDLE, USED, TimerRow

ACTOR_BYTES: Final = 1_500
"""The memory overhead of a cached actor, excluding its state.

The state is counted twice, because the host also holds it unpickled.
"""

_LARGE_SHARE: Final = 4
"""An actor with buffers counts as at most `cache_bytes` divided by this number.

Otherwise, one that is larger than the cache would evict all others and be reloaded for each turn.
"""

_BUSY_PER_TICK: Final = 1_000  # how many busy actors `evict` skips; a backlog can keep many busy


class ActorCache:
    """Caches actors, subject to the `cache_bytes` and `idle_s` settings."""

    def __init__(self, settings: HostSettings) -> None:
        self._settings = settings
        self._actors: OrderedDict[Actor, None] = OrderedDict()  # the least recently used first
        self._bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the cached actors exceed the memory limit."""
        return self._bytes > self._settings.cache_bytes

    def next_eviction(self) -> float:
        """Return the earliest time at which `evict` has work to do."""
        if self.is_full:
            return -inf
        oldest = next(iter(self._actors), None)
        return inf if oldest is None else oldest.used_at + self._settings.idle_s

    def get(self, slot: Slot, key: str, now: float) -> Actor:
        """Return the actor with this key, which is about to receive a turn."""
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
        """Set an actor's state and account for its size."""
        size = 0 if state is None else ACTOR_BYTES + 2 * len(state) + actor.item_bytes
        if not state:
            actor.buffers = None
        elif actor.buffers is not None:
            size = min(size + 2 * actor.buffers.size, self._settings.cache_bytes // _LARGE_SHARE)
        self._bytes += size - actor.size
        actor.state = state
        actor.size = size

    def take_buffers(self, turn: Turn) -> None:
        """Keep the buffers that a turn has read, even on a copy, unless they are outdated."""
        actor = turn.actor.slot.actors.get(turn.actor.key)
        if actor is not None and actor.state == turn.actor.state:
            actor.buffers = turn.buffers
            self.set_state(actor, actor.state)
        turn.buffers = None

    def set_instance(self, actor: Actor, instance: Any, item_bytes: int = 0) -> None:
        """Set an actor's instance and account for the size of its collections."""
        actor.instance = instance
        # A copy, or an actor that was dropped while its turn ran, does not count.
        if item_bytes != actor.item_bytes and actor in self._actors:
            actor.item_bytes = item_bytes
            self.set_state(actor, actor.state)

    def drop(self, actor: Actor) -> None:
        """Remove an actor from the cache."""
        del self._actors[actor]
        del actor.slot.actors[actor.key]
        self._bytes -= actor.size
        actor.instance = None
        actor.buffers = None

    def evict(self, now: float) -> None:
        """Evict actors that have been idle too long, and others while the cache is full."""
        busy: list[Actor] = []
        while self._actors and len(busy) < _BUSY_PER_TICK:
            actor = next(iter(self._actors))
            if not self.is_full and now - actor.used_at < self._settings.idle_s:
                break
            # An actor reloaded before its commit would revert to its earlier state. See the rule
            # "late eviction".
            is_uncommitted = actor.commit > actor.slot.committed
            if not (actor.is_busy or is_uncommitted):
                if not actor.queue and actor.paused is None:
                    self.drop(actor)
                    continue
                self.set_state(actor, None)  # its turns cannot start now
                self.set_instance(actor, None)
                if actor.run is not None:
                    actor.run.copy = None
            del self._actors[actor]
            busy.append(actor)
        for actor in busy:  # move these to the end so that the next call examines other actors
            actor.used_at = now
            self._actors[actor] = None


class IdleWatch:
    """The host's side of `keep_idle_actors_s`.

    The host reports its actors' activity and responds when the store asks whether an actor is idle.
    See `machines.actors.runs.idle_actors` for the rules.

    Tracks activity for the actors in `cache`, which are kept for `keep_ms` when idle.

    `now_ms` returns the wall-clock time, which a test island advances together with log time.
    `advance` is `Turns.advance`.
    """

    def __init__(
        self,
        store: StoreClient,
        cache: ActorCache,
        keep_ms: int,
        now_ms: Callable[[], int],
        advance: Callable[[Actor], None],
    ) -> None:
        self.keep_ms = keep_ms
        self._store = store
        self._cache = cache
        self._now_ms = now_ms
        self._advance = advance

    def note_turn(self, actor: Actor) -> None:
        """Report activity, no later than in the commit of the next recorded outcome."""
        if actor.reported_in <= actor.slot.sent:
            actor.reported_in = self._add(actor, USED)
            actor.reported_ms = self._now_ms()

    def note_query(self, actor: Actor) -> None:
        """Report a query as activity, unless there is a recent report.

        The query's reply waits for the report to commit. The actor may be a copy.
        """
        real = actor.slot.actors.get(actor.key, actor)
        # The wall clock can go backward.
        if abs(self._now_ms() - real.reported_ms) >= slack_ms(self.keep_ms) or not real.reported_in:
            self.note_turn(real)
        actor.commit = max(actor.commit, real.reported_in)

    def answer(self, actor: Actor, has_queries: bool) -> None:
        """Tell the store whether it may delete an actor. Queries on copies count as activity."""
        if has_queries or _is_in_use(actor):
            self.note_turn(actor)
            return
        # Only the store decides, so the next turn must read the actor to learn what happened.
        self._cache.set_instance(actor, None)
        self._cache.set_state(actor, None)
        actor.begin_wait(Wait.DELETION)
        actor.commit = self._add(actor, IDLE)
        actor.after_commits(partial(self._on_decided, actor))

    def _on_decided(self, actor: Actor) -> None:
        actor.end_wait(Wait.DELETION)
        if _is_in_use(actor):
            self._advance(actor)
        else:
            self._cache.drop(actor)

    def _add(self, actor: Actor, action: int) -> int:
        """Add a report about an actor to the current batch and return the commit number."""
        batch = self._store.batch(actor.slot)
        batch.timers.append(TimerRow(actor.slot.index, actor.key, 0, action))
        size = ITEM_BYTES + len(actor.key)
        batch.size += size
        self._store.unsent_bytes += size
        return batch.number


def _is_in_use(actor: Actor) -> bool:
    has_turns = actor.queue or actor.paused is not None or actor.commit > actor.slot.committed
    return bool(has_turns or actor.is_busy or actor.run)
