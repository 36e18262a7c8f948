"""The turns of a host's actors: when each may begin, and which actors stay in memory.

An actor has one turn at a time, in the order of arrival. The next one need not wait for the commit
of the last. See `host` for the rules that make this safe.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from paxos_ray.durable.host.outcomes import RESUME, OutcomeRecorder, unpack_timers
from paxos_ray.durable.host.slots import (
    BATCH_BYTES,
    Actor,
    FiredTimer,
    HostSettings,
    Outcome,
    Slot,
    Stream,
    Turn,
)
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.protocol import DELETE, NO_RESULT, encode_error
from paxos_ray.machines.errors import (
    HostCrashed,
    IdempotencyConflict,
    MachineError,
    TooManyKeys,
    format_error,
)
from paxos_ray.machines.standard.actor_answers import StoredResult
from paxos_ray.machines.standard.actor_rows import (
    HANDLED,
    AttemptRow,
    StartRow,
    StoredState,
)

MAX_STARTS: Final = 2
"""A suspicious turn is given up when it has been started this often without an outcome."""

ALONE_S: Final = 1.0
"""For at most this time no other turn starts while those that were lost with a host run again."""

MAX_UNSENT_BYTES: Final = 4 * BATCH_BYTES
"""No turn begins while the outcomes that wait for a commit have this size."""

ACTOR_BYTES: Final = 1_500
"""The memory of an actor in a host, besides its state, which counts twice: it is also unpickled."""

_ABSENT: Final = StoredState(b"", 0, b"")
_BUSY_PER_TICK: Final = 1_000  # that `evict` passes over: a backlog can keep very many busy


class Turns:
    """Has the actors that are in memory. `answer` gives a caller a reply that may leave the host,
    and `confirm` calls a function once a later read has shown that a slot is still owned."""

    def __init__(
        self,
        store: StoreClient,
        settings: HostSettings,
        answer: Callable[[Stream, int, bytes], None],
        confirm: Callable[[Slot, Callable[[], None]], None],
    ) -> None:
        self._store, self._settings, self._answer, self._confirm = store, settings, answer, confirm
        self._recorder = OutcomeRecorder(store, settings.attempts)
        self.now = 0.0
        self.ready: deque[Turn] = deque()
        """The turns that can run."""
        self.nested: dict[Turn, float] = {}
        """The calls of other actors' methods that wait in a queue, and since when."""
        self.actors: OrderedDict[Actor, None] = OrderedDict()
        """All actors in memory, the least recently used first."""
        self._bytes = 0
        self._isolated: Turn | None = None  # the one turn that runs again after a crash
        self._to_isolate: dict[Actor, None] = {}
        self._alone_until: float | None = None
        self._held: list[Turn] = []  # those that are ready, but wait until then

    def actor(self, slot: Slot, key: str) -> Actor:
        """The actor with this key, which is about to get a turn."""
        actor = slot.actors.get(key)
        if actor is None:
            actor = slot.actors[key] = Actor(key, slot)
            self.actors[actor] = None
        else:
            self.actors.move_to_end(actor)
        actor.used_at = self.now
        return actor

    def enqueue(self, turn: Turn) -> None:
        """Let an actor take this turn after its earlier ones."""
        actor = turn.actor
        if turn.method == RESUME and turn.stream is None:
            attempt = AttemptRow(actor.slot.index, turn.number, HANDLED)
            self._store.batch(actor.slot).handled.append(attempt)
            actor.queue.extendleft(reversed(actor.paused or ()))
            actor.paused = None
        else:
            actor.queue.append(turn)
        if turn.origin is not None:
            self.nested[turn] = self.now
            if actor in self._to_isolate:  # the isolated turn may be the one that waits for it
                del self._to_isolate[actor]
                actor.waiting = False
        if actor.turn is None:
            self.advance(actor)

    def next(self) -> Turn | None:
        """A turn to run now, or None. Pass its outcome to `finish`."""
        while self.ready and self._store.unsent_bytes < MAX_UNSENT_BYTES:
            turn = self.ready.popleft()
            if self._alone_until is not None and turn is not self._isolated:
                self._held.append(turn)
            elif not turn.actor.slot.forgotten:
                return turn
        return None

    def tick(self) -> None:
        """Do what depends on the time."""
        if self._alone_until is not None and self.now >= self._alone_until:
            self._release_held()
        self.evict()

    def finish(self, turn: Turn, outcome: Outcome) -> None:
        """A turn has run."""
        actor = turn.actor
        if actor.slot.forgotten:
            return
        actor.turn = None
        del actor.slot.running[turn]
        # A query needs no commit, unless the store has to clear its start or to keep its result.
        if outcome.is_query and turn.stream is not None and not (turn.counted or turn.keyed):
            answer = partial(self._answer, turn.stream, turn.number, outcome.reply)
            self._after_commits(actor, partial(self._confirm, actor.slot, answer))
        else:
            self._record(turn, outcome)
        if turn is self._isolated:  # until its commit, the next crash would count against it, too
            self._after_commits(actor, self._end_isolation)
        if actor.queue:
            self.advance(actor)

    def refuse(self, turn: Turn, error: MachineError) -> None:
        """Fail a call that waits in a queue, unless it is about to run."""
        actor = turn.actor
        if turn in self.nested and actor.turn is not None:
            del self.nested[turn]
            actor.queue.remove(turn)
            self._record(turn, _failure(error))

    def advance(self, actor: Actor) -> None:
        """Begin the actor's next turn, or whatever that has to wait for."""
        slot, queue = actor.slot, actor.queue
        while queue and actor.turn is None and not actor.waiting and not slot.draining:
            turn = queue[0]
            if turn.stream is None and actor.paused is not None:
                actor.paused.append(queue.popleft())  # messages keep their order; calls go on
            elif actor.state is None:
                actor.waiting = True
                self._store.load_state(slot, actor.key, partial(self._on_loaded, actor))
            elif turn.keyed is not None and not turn.key_checked:
                actor.waiting = True  # an earlier turn may have the same key
                request = slot, turn.keyed.key, partial(self._on_key, turn)
                self._after_commits(actor, partial(self._store.load_result, *request))
            elif turn.timer is not None and _is_withdrawn(turn.timer, actor):
                self._take(actor).timer = None  # or `_record` would cancel its successor
                self._record(turn, Outcome(NO_RESULT))
            elif turn.method == DELETE:
                actor.instance = None
                self._record(self._take(actor), Outcome(NO_RESULT, state=b""))
            elif turn.suspicious:
                self._begin_suspicious(turn)
            else:
                self.ready.append(self._begin(actor))

    def forget(self, slot: Slot) -> None:
        """Drop the actors of a slot that is forgotten."""
        for actor in list(slot.actors.values()):
            self._drop(actor)
            self._to_isolate.pop(actor, None)
        self.nested = {turn: at for turn, at in self.nested.items() if turn.actor.slot is not slot}
        if self._isolated is not None and self._isolated.actor.slot is slot:
            self._end_isolation()

    def evict(self) -> None:
        """Drop actors that are idle for long, or while there is too little memory."""
        settings = self._settings
        busy: list[Actor] = []
        while self.actors and len(busy) < _BUSY_PER_TICK:
            actor = next(iter(self.actors))
            if self._bytes <= settings.cache_bytes and self.now - actor.used_at < settings.idle_s:
                break
            is_busy = actor.turn or actor.queue or actor.paused is not None
            # Loaded again before its commit, an actor would go back to its earlier state: rule 7.
            if is_busy or actor.commit > actor.slot.committed:
                del self.actors[actor]
                busy.append(actor)
            else:
                self._drop(actor)
        for actor in busy:
            actor.used_at, self.actors[actor] = self.now, None

    # -- before a turn ------------------------------------------------------------------------

    def _take(self, actor: Actor) -> Turn:
        turn = actor.queue.popleft()
        if turn.origin is not None:
            del self.nested[turn]
        return turn

    def _begin(self, actor: Actor) -> Turn:
        turn = actor.turn = self._take(actor)
        turn.began, actor.slot.running[turn] = self.now, None
        return turn

    def _on_loaded(self, actor: Actor, stored: StoredState | None) -> None:
        stored = stored or _ABSENT
        actor.version, actor.timers = stored.version, unpack_timers(stored.timers)
        self._set_state(actor, stored.state)
        actor.waiting = False
        self.advance(actor)

    def _on_key(self, turn: Turn, stored: StoredResult | bool) -> None:
        actor, keyed = turn.actor, turn.keyed
        assert keyed is not None
        actor.waiting, turn.key_checked = False, True
        if stored is not True:
            if stored is False:
                why = "the island has no room for another idempotency key. Call again later"
                outcome = _failure(TooManyKeys(f"the call was not applied: {why}"))
            elif stored.digest != keyed.digest:
                why = "its idempotency key was used with another method or other arguments"
                outcome = _failure(IdempotencyConflict(f"the call was not applied: {why}"))
            else:
                outcome = Outcome(stored.reply)
            actor.queue.remove(turn)
            self.nested.pop(turn, None)
            turn.keyed = None  # the key keeps the result and the expiry of its first call
            self._record(turn, outcome)
        self.advance(actor)

    def _begin_suspicious(self, turn: Turn) -> None:
        """Have the store count the start of a turn before it runs. Those that were counted before
        run one at a time, and alone, so that none is blamed for what another has caused."""
        actor = turn.actor
        starts = actor.slot.starts.get(turn.name, 0)
        if starts >= MAX_STARTS:
            error = HostCrashed(
                f"{turn.method} was given up: each time that it ran, its host died. The logs of "
                "the hosts may say why"
            )
            self._record(self._take(actor), _failure(error), final=True)
            return
        if starts and self._isolated is None:
            self._isolated = turn
            if not self._to_isolate and self._alone_until is None:
                self._alone_until = self.now + ALONE_S
        elif starts and any(waiting.origin for waiting in actor.queue):
            # The isolated turn may be waiting for it. It is not alone, so its start is not noted.
            self._begin(actor).counted = True
            self.ready.append(turn)
            return
        elif starts:
            actor.waiting, self._to_isolate[actor] = True, None
            return
        self._begin(actor).counted = True
        batch = self._store.batch(actor.slot)
        batch.starts.append(StartRow(actor.slot.index, *turn.name))
        # It runs only after this commit: if it kills the host, the count must be in the store.
        batch.then.append(partial(self.ready.append, turn))

    def _end_isolation(self) -> None:
        self._isolated = None
        while self._to_isolate and self._isolated is None:
            actor = next(iter(self._to_isolate))
            del self._to_isolate[actor]
            actor.waiting = False
            self.advance(actor)
        if self._isolated is None:
            self._release_held()

    def _release_held(self) -> None:
        self.ready.extendleft(reversed(self._held))
        self._alone_until, self._held = None, []

    # -- after a turn -------------------------------------------------------------------------

    def _record(self, turn: Turn, outcome: Outcome, final: bool = False) -> None:
        """See `OutcomeRecorder.record`."""
        if outcome.state is not None:
            turn.actor.version = outcome.version
            self._set_state(turn.actor, outcome.state)
        self._recorder.record(turn, outcome, final)

    def _after_commits(self, actor: Actor, then: Callable[[], Any]) -> None:
        """Call `then` when all earlier turns of the actor are committed."""
        slot = actor.slot
        if actor.commit > slot.committed:
            slot.batches[actor.commit - slot.committed - 1].then.append(then)
        else:
            then()

    # -- memory -------------------------------------------------------------------------------

    def _set_state(self, actor: Actor, state: bytes) -> None:
        size = ACTOR_BYTES + 2 * len(state)
        self._bytes += size - actor.size
        actor.state, actor.size = state, size

    def _drop(self, actor: Actor) -> None:
        del self.actors[actor], actor.slot.actors[actor.key]
        self._bytes -= actor.size


def _is_withdrawn(fired: FiredTimer, actor: Actor) -> bool:
    """Whether a timer was cancelled or replaced after it had added its message. The store cannot
    tell: it knows timers by their ids only, and hears of a turn only with its commit."""
    active = actor.timers.get(fired.name)
    return active is None or active.id != fired.id


def _failure(error: MachineError) -> Outcome:
    return Outcome(encode_error(error), format_error(error))
