"""The host's side of `keep_idle_actors_s`.

The host reports its actors' activity and responds when the store asks whether an actor is idle. See
`machines.actors.runs.idle_actors` for the rules.
"""

from collections.abc import Callable
from functools import partial

from paxos_ray.durable.host.cache import ActorCache
from paxos_ray.durable.host.slots import Actor
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.schema.idle_rows import slack_ms
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.rows import IDLE, USED, TimerRow


class IdleWatch:
    """Tracks activity for the actors in `cache`, which are kept for `keep_ms` when idle.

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
