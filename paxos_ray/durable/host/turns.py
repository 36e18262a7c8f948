"""The turns of a host's actors: when each may begin, and how it ends.

An actor has one turn at a time, in the order of arrival. The next one need not wait for the commit
of the last. See `host` for the rules that make this safe.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from itertools import filterfalse, takewhile
from sys import maxsize
from typing import Final

from paxos_ray.durable.deployment_fields import HostSettings
from paxos_ray.durable.host.cache import ActorCache
from paxos_ray.durable.host.handover import Handover
from paxos_ray.durable.host.item_reads import ItemReads
from paxos_ray.durable.host.outcomes import RESUME, OutcomeRecorder, unpack_timers
from paxos_ray.durable.host.runs import Runs, paused
from paxos_ray.durable.host.scheduler import Scheduler
from paxos_ray.durable.host.slots import (
    ActiveRun,
    Actor,
    FiredTimer,
    MethodTotals,
    Outcome,
    Slot,
    Stream,
    Turn,
)
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.protocol import BATCH_BYTES, DELETE, FORCE_DELETE, NO_RESULT, encode_error
from paxos_ray.machines.actors.answers import LoadedActor, MailPage, StoredResult
from paxos_ray.machines.actors.rows import (
    HANDLED,
    AttemptRow,
    StartRow,
)
from paxos_ray.machines.actors.run_rows import FOR_RUNS
from paxos_ray.machines.errors import (
    HostCrashed,
    IdempotencyConflict,
    MachineError,
    TooManyKeys,
    TurnCancelled,
    format_error,
)

MAX_STARTS: Final = 2
"""A suspicious turn is given up when it has been started this often without an outcome."""

ALONE_S: Final = 1.0
"""For at most this time no other turn starts while those that were lost with a host run again."""

MAX_UNSENT_BYTES: Final = 4 * BATCH_BYTES
"""No turn begins while the outcomes that wait for a commit have this size."""

MAX_REPLY_BYTES: Final = 16 << 20
"""No call of a caller begins while its replies that have not left the host have this size."""

SILENT_CALLER_S: Final = 10.0
"""Its actors wait this long for a caller that does not take these replies. Then its calls go on,
and its queries are refused."""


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
        self._store = store
        self._settings = settings
        self._answer = answer
        self._confirm = confirm
        self._recorder = OutcomeRecorder(store, settings.attempts)
        self.now = 0.0
        self.cache, self.scheduler = ActorCache(settings), Scheduler(self._must_wait)
        self.items = ItemReads(store, self._repeat, self.doubt)
        self.nested: dict[Turn, None] = {}
        """The calls of other actors' methods that wait in a queue."""
        self.handovers: dict[Slot, Handover] = {}
        """The slots that are assigned to another host."""
        self.runs = Runs(self, store)
        self.failing: dict[Actor, float] = {}
        """The actors whose first message has failed, and since when."""
        self.abandoned: set[Turn] = set()
        """The turns that were cancelled, and still run."""
        self.interrupt: Callable[[Turn], None] = lambda _: None
        """Is told of each of these."""
        self.queries: Mapping[str, bool] = {}
        """The methods that only read, and whether each may run beside the actor's other turns."""
        self.totals: dict[str, MethodTotals] = {}
        """The turns of these methods are counted."""
        self._isolated: Turn | None = None  # the one turn that runs again after a crash
        self._to_isolate: dict[Actor, None] = {}
        self._alone_until: float | None = None

    @property
    def startable(self) -> int:
        """See `Scheduler.startable`."""
        return self.scheduler.startable if self._store.unsent_bytes < MAX_UNSENT_BYTES else 0

    @property
    def isolation(self) -> tuple[Turn | None, int]:
        """The turn that runs again after a crash, and the number of those that wait to do so."""
        return self._isolated, len(self._to_isolate)

    def enqueue(self, turn: Turn) -> None:
        """Let an actor take this turn after its earlier ones."""
        actor = turn.actor
        if actor.turn is not None and self._is_concurrent(turn):
            self._begin_on_copy(turn)
            return
        if turn.stream is None and turn.method in FOR_RUNS:
            actor.run_mail.append(turn)
            self.advance(actor)
            return
        if turn.method == RESUME and turn.stream is None:
            attempt = AttemptRow(actor.slot.index, turn.number, HANDLED)
            self._store.batch(actor.slot).handled.append(attempt)
            _resume(actor)
        else:
            actor.queue.append(turn)
            actor.calls += turn.stream is not None
            if actor.turn is None and self._is_concurrent(turn):
                actor.has_concurrent = True
        if turn.origin is not None:
            self.nested[turn] = None
            actor.nested += 1
            self._store.hurry(actor.key)
            self._stop_awaiting_isolation(actor)  # the isolated turn may be the one that waits
            if actor.turn is not None and actor.nested == 1:
                self.scheduler.hurry(actor.turn)
        if actor.turn is None:
            self.advance(actor)

    def next(self) -> Turn | None:
        """A turn to run now, or None. Pass its outcome to `finish`."""
        while self._store.unsent_bytes < MAX_UNSENT_BYTES and (turn := self.scheduler.start()):
            actor = turn.actor
            turn.began = self.now
            turn.instance = actor.instance
            actor.slot.running[turn] = None
            if not (turn.method in self.queries and _is_congested(turn) and not turn.counted):
                return turn
            why = f"its caller has not taken its earlier replies for {SILENT_CALLER_S:g} s"
            self.finish(turn, failure(TurnCancelled(f"{turn.method} was not run: {why}")))
        return None

    def tick(self) -> None:
        """Do what depends on the time."""
        if self._alone_until is not None and self.now >= self._alone_until:
            self._alone_until = None
        limit_s = self._settings.turn_timeout_s
        for turn in list(takewhile(lambda t: self.now - t.began > limit_s, self.scheduler.running)):
            why = (
                f"{turn.method} was cancelled after {limit_s:g} s (turn_timeout_s), and was undone"
            )
            self.abort(turn, failure(TurnCancelled(why)))
        for handover in self.handovers.values():
            handover.waiting = {actor: at for actor, at in handover.waiting.items() if actor.queue}
            for actor in list(handover.waiting):
                self.advance(actor)
        self.scheduler.review()
        self.runs.steps.tick(self.now)
        self.cache.evict(self.now)

    def finish(self, turn: Turn, outcome: Outcome, time_s: float = 0.0) -> None:
        """A turn has run, for this time."""
        if turn.is_cancelled:
            self.abandoned.discard(turn)
            turn.instance = None
            return
        self.cache.set_instance(turn.actor, turn.instance, turn.item_bytes)
        turn.instance = None
        self._count(turn, outcome, time_s)
        self._end(turn, outcome)

    def abort(self, turn: Turn, outcome: Outcome) -> None:
        """End an actor's present turn with this outcome. If it runs, its own is ignored."""
        turn.is_cancelled = True
        if turn in self.scheduler.running:
            self.cache.set_instance(turn.actor, None)
            self.abandoned.add(turn)
            self._count(turn, outcome, self.now - turn.began)
            self.interrupt(turn)
        self._end(turn, outcome)

    def discard(self, actor: Actor, outcome_of: Callable[[Turn], Outcome | None]) -> bool:
        """End those waiting turns of an actor that have an outcome. Returns whether any had."""
        waiting = (*(actor.paused or ()), *actor.queue)
        outcomes = {turn: outcome for turn in waiting if (outcome := outcome_of(turn))}
        if actor.paused and actor.paused[0] in outcomes:
            _resume(actor)
        actor.queue = deque(turn for turn in actor.queue if turn not in outcomes)
        actor.paused = actor.paused and [turn for turn in actor.paused if turn not in outcomes]
        for turn, outcome in outcomes.items():
            self._dequeued(turn)
            if turn.timer is not None and (actor.state is None or _is_withdrawn(turn.timer, actor)):
                turn.timer = None  # its name stays as it is
            self.record(turn, outcome)
        self._stop_awaiting_isolation(actor)
        self.advance(actor)
        return bool(outcomes)

    def refuse(self, turn: Turn, error: MachineError) -> None:
        """Fail a call that waits in a queue, unless it is about to run."""
        if turn in self.nested and (turn.actor.turn or turn.actor.run):
            self.discard(turn.actor, {turn: failure(error)}.get)

    def advance(self, actor: Actor) -> None:
        """Begin the actor's next turn, or whatever that has to wait for."""
        if actor.run is not None or actor.run_mail:
            self.runs.advance(actor)
        slot = actor.slot
        queue = actor.queue
        while queue and not (actor.turn or actor.run or actor.waiting or slot.draining):
            turn = queue[0]
            if turn.stream is None and actor.paused is not None:
                actor.paused.append(queue.popleft())  # messages keep their order; calls go on
            elif turn.stream is None and turn.number <= actor.dropped_until:
                self._take(actor).timer = None
                self.record(turn, Outcome(NO_RESULT))
            elif slot in self.handovers and self._waits_for_handover(turn, self.handovers[slot]):
                break
            elif actor.state is None:
                # A call can pass the messages that wait for a thread, so it must not wait for them.
                is_favoured = turn.stream is not None and self.scheduler.favours_calls
                self.load(actor, is_urgent=actor.nested > 0 or is_favoured)
            elif actor.key in self.items.copies and self.items.holds_back(actor.key):
                break
            elif turn.keyed is not None and not turn.key_checked:
                actor.waiting = True  # an earlier turn may have the same key
                request = slot, turn.keyed.key, partial(self._on_key, turn)
                actor.after_commits(partial(self._store.load_result, *request))
            elif turn.timer is not None and _is_withdrawn(turn.timer, actor):
                self._take(actor).timer = None  # or `record` would cancel its successor
                self.record(turn, Outcome(NO_RESULT))
            elif turn.method == FORCE_DELETE:
                actor.waiting = True  # its last turns may have sent it messages
                then = partial(self._on_last_message, turn)
                actor.after_commits(partial(self._store.load_mail, slot, maxsize, then))
            elif turn.method == DELETE:
                self.cache.set_instance(actor, None)
                self.record(self._take(actor), Outcome(NO_RESULT, state=b""))
            elif turn.method in self.runs.workflows and turn.journal is None:
                self.runs.look_up(turn)
            elif turn.suspicious:
                self._begin_suspicious(turn)
            else:
                self.scheduler.add(self._begin(actor))
        if actor.has_concurrent and actor.state is not None:
            self._begin_queries(actor)
        if actor.run_mail:  # the signals for a run whose start was dropped just now
            self.runs.advance(actor)

    def load(self, actor: Actor, is_urgent: bool) -> None:
        """Read an actor's state; if that `is_urgent`, without waiting for room."""
        actor.waiting = True
        self._store.load_state(actor.slot, actor.key, partial(self._on_loaded, actor))
        if is_urgent:
            self._store.hurry(actor.key)

    def begin_first(self, turn: Turn) -> bool:
        """Begin an activation, before all that waits. Returns False if it has to wait itself."""
        actor = turn.actor
        actor.queue.appendleft(turn)
        if not turn.suspicious:
            self.scheduler.add(self._begin(actor))
            actor.slot.running[turn] = None  # the slot must not leave without its events
            return True
        self._begin_suspicious(turn)
        return not (actor.waiting and actor.queue.popleft())

    def doubt(self, slot: Slot) -> None:
        """The store has another epoch for a slot: have it forgotten."""
        self._confirm(slot, lambda: None)

    def forget(self, slot: Slot) -> None:
        """Drop the actors of a slot that is forgotten, and give up their turns."""
        for turn in slot.running:
            self.abort(turn, Outcome(NO_RESULT))
        self.items.forget(slot)
        self.runs.forget(slot)
        for actor in list(slot.actors.values()):
            self.cache.drop(actor)
            self._to_isolate.pop(actor, None)
            self.failing.pop(actor, None)
        self.nested = {turn: None for turn in self.nested if turn.actor.slot is not slot}
        if self._isolated is not None and self._isolated.actor.slot is slot:
            self._end_isolation()

    # -- before a turn ------------------------------------------------------------------------

    def _take(self, actor: Actor) -> Turn:
        return self._dequeued(actor.queue.popleft())

    def _dequeued(self, turn: Turn) -> Turn:
        turn.actor.calls -= turn.stream is not None
        if turn.origin is not None:
            del self.nested[turn]
            turn.actor.nested -= 1
        return turn

    def _begin(self, actor: Actor) -> Turn:
        turn = actor.turn = self._take(actor)
        turn.began = self.now
        return turn

    def _is_concurrent(self, turn: Turn) -> bool:
        if turn.method not in self.queries or turn.stream is None:
            return False
        is_usual = not (turn.keyed or turn.suspicious)
        return turn.actor.run is not None or (is_usual and self.queries[turn.method])

    def _begin_queries(self, actor: Actor) -> None:
        queue = actor.queue
        actor.has_concurrent = False
        actor.queue = deque(filterfalse(self._is_concurrent, queue))
        for turn in filter(self._is_concurrent, queue):
            self._begin_on_copy(self._dequeued(turn))

    def _begin_on_copy(self, turn: Turn) -> None:
        """Run a query on the state before the actor's present turn."""
        if turn.suspected_losses >= MAX_STARTS:  # beside a run, the store does not count its starts
            self.record(turn, _given_up(turn))
            return
        real = turn.actor
        turn.actor = Actor(real.key, real.slot, real.state, real.version, is_copy=True)
        turn.actor.commit = real.commit
        turn.began = self.now
        self.items.add_copy(turn)
        self.scheduler.add(turn)
        if turn.was_overtaken:
            self.scheduler.hurry(turn)

    def _repeat(self, turn: Turn) -> None:
        """Give up a query that runs on a copy, and run it again."""
        actor = self.cache.get(turn.actor.slot, turn.actor.key, self.now)
        self.enqueue(replace(turn, actor=actor, instance=None, task=None, was_overtaken=True))
        turn.is_cancelled = True
        self.scheduler.remove(turn)
        del actor.slot.running[turn]
        self.interrupt(turn)
        self._end_copy(turn)

    def _end_copy(self, turn: Turn) -> None:
        self.items.remove_copy(turn)
        if turn.was_overtaken and (real := turn.actor.slot.actors.get(turn.actor.key)):
            self.advance(real)

    def _must_wait(self, turn: Turn) -> bool:
        if self._alone_until is not None and turn is not self._isolated:
            return True
        if turn.counted:  # it would be blamed for a start without an outcome
            return False
        if turn.was_overtaken or turn.run is not None:  # its actor or its slot waits for it
            return False
        handover = self.handovers.get(turn.actor.slot)
        stream = turn.stream
        if handover is not None and not handover.allows(turn):
            return True
        return (
            stream is not None
            and stream.caller.reply_bytes >= MAX_REPLY_BYTES
            and self.now - stream.caller.seen_at < SILENT_CALLER_S
        )

    def _waits_for_handover(self, turn: Turn, handover: Handover) -> bool:
        actor = turn.actor
        if handover.allows(turn) or (actor.has_concurrent and actor.state is None):
            handover.waiting.pop(actor, None)
            return False
        handover.waiting.setdefault(actor, self.now)
        return True

    def _on_last_message(self, turn: Turn, page: MailPage) -> None:
        actor = turn.actor
        turn.method = DELETE
        actor.waiting = False
        actor.dropped_until = page.last_message or 0
        self.advance(actor)

    def _on_loaded(self, actor: Actor, stored: LoadedActor | None) -> None:
        stored = stored or LoadedActor()
        actor.version, actor.timers = stored.version, unpack_timers(stored.timers)
        self.cache.set_state(actor, stored.state)
        if stored.run and not actor.was_loaded:  # else the host knows better
            actor.run = ActiveRun(stored.run)
            actor.has_concurrent = True
            if any(turn.method == FORCE_DELETE for turn in actor.queue):
                self.runs.end(actor, "its actor was deleted")
        actor.waiting = False
        actor.was_loaded = True
        self.advance(actor)

    def _on_key(self, turn: Turn, stored: StoredResult | bool) -> None:
        actor = turn.actor
        keyed = turn.keyed
        assert keyed is not None
        actor.waiting = False
        turn.key_checked = True
        if stored is not True and turn in actor.queue:
            if stored is False:
                why = "the island has no room for another idempotency key. Call again later"
                outcome = failure(TooManyKeys(f"the call was not applied: {why}"))
            elif stored.digest != keyed.digest:
                why = "its idempotency key was used with another method or other arguments"
                outcome = failure(IdempotencyConflict(f"the call was not applied: {why}"))
            else:
                outcome = Outcome(stored.reply)
            actor.queue.remove(turn)
            self._dequeued(turn)
            turn.keyed = None  # the key keeps the result and the expiry of its first call
            self.record(turn, outcome)
        self.advance(actor)

    def _begin_suspicious(self, turn: Turn) -> None:
        """Have the store count the start of a turn before it runs. Those that were counted before
        run one at a time, and alone, so that none is blamed for what another has caused."""
        actor = turn.actor
        starts = actor.slot.starts.get(turn.name, 0)
        if starts >= MAX_STARTS:
            del actor.slot.starts[turn.name]  # a paused run gets its message again
            self.record(self._take(actor), _given_up(turn))
            return
        if starts and self._isolated is None:
            self._isolated = turn
            if not self._to_isolate and self._alone_until is None:
                self._alone_until = self.now + ALONE_S
        elif starts and actor.nested:
            # The isolated turn may be waiting for it. It is not alone, so its start is not noted.
            self._begin(actor).counted = True
            self.scheduler.add(turn)
            return
        elif starts:
            actor.waiting = True
            self._to_isolate[actor] = None
            return
        self._begin(actor).counted = True
        actor.slot.running[turn] = None
        batch = self._store.batch(actor.slot)
        batch.starts.append(StartRow(actor.slot.index, *turn.name))
        # It runs only after this commit: if it kills the host, the count must be in the store.
        batch.then.append(lambda: None if turn.is_cancelled else self.scheduler.add(turn))

    def _stop_awaiting_isolation(self, actor: Actor) -> None:
        if actor in self._to_isolate:
            del self._to_isolate[actor]
            actor.waiting = False

    def _end_isolation(self) -> None:
        self._isolated = None
        while self._to_isolate and self._isolated is None:
            actor = next(iter(self._to_isolate))
            self._stop_awaiting_isolation(actor)
            self.advance(actor)
        if self._isolated is None:
            self._alone_until = None
        self.scheduler.review()

    # -- after a turn -------------------------------------------------------------------------

    def record(self, turn: Turn, outcome: Outcome) -> None:
        """See `OutcomeRecorder.record`."""
        actor = turn.actor
        if turn.run is not None and outcome.run is None:
            outcome = paused(outcome.error)
        if outcome.state is not None:
            actor.version = outcome.version
            self.cache.set_state(actor, outcome.state)
        self._recorder.record(turn, outcome)
        if outcome.run is not None:
            self.runs.recorded(turn, outcome.run)
        if turn.early_mail:
            actor.run_mail[:0] = turn.early_mail
            turn.early_mail = ()
        if actor.key in self.items.copies:
            self.items.note(actor.key, outcome)
        if turn.stream is None and actor.paused is not None:
            self.failing.setdefault(actor, self.now)
        elif turn.stream is None:
            self.failing.pop(actor, None)

    def _count(self, turn: Turn, outcome: Outcome, time_s: float) -> None:
        if (totals := self.totals.get(turn.method)) is not None:
            totals.turns += 1
            totals.errors += outcome.error is not None
            totals.time_s += time_s

    def _end(self, turn: Turn, outcome: Outcome) -> None:
        actor = turn.actor
        stream = turn.stream
        self.scheduler.remove(turn)
        if actor.slot.forgotten:
            return
        actor.turn = None
        actor.slot.running.pop(turn, None)
        if stream is not None:
            stream.pending_bytes += len(outcome.reply)
            stream.caller.reply_bytes += len(outcome.reply)
        # A query needs no commit, unless the store has to clear its start or to keep its result.
        is_read = actor.is_copy or (outcome.is_query and not (turn.counted or turn.keyed))
        if is_read and stream is not None:
            answer = partial(self._answer, stream, turn.number, outcome.reply)
            actor.after_commits(partial(self._confirm, actor.slot, answer))
        else:
            self.record(turn, outcome)
        if turn is self._isolated:  # until its commit, the next crash would count against it, too
            actor.after_commits(self._end_isolation)
        if actor.is_copy:
            self._end_copy(turn)
        elif actor.queue or actor.run or actor.run_mail:
            self.advance(actor)


def _is_withdrawn(fired: FiredTimer, actor: Actor) -> bool:
    """Whether a timer was cancelled or replaced after it had added its message. The store cannot
    tell: it knows timers by their ids only, and hears of a turn only with its commit."""
    active = actor.timers.get(fired.name)
    return active is None or active.id != fired.id


def _resume(actor: Actor) -> None:
    actor.queue.extendleft(reversed(actor.paused or ()))
    actor.paused = None


def _is_congested(turn: Turn) -> bool:
    return turn.stream is not None and turn.stream.caller.reply_bytes >= MAX_REPLY_BYTES


def _given_up(turn: Turn) -> Outcome:
    why = "each time that it ran, its host died. The logs of the hosts may say why"
    return failure(HostCrashed(f"{turn.method} was given up: {why}"))


def failure(error: MachineError) -> Outcome:
    """The outcome of a turn that ends with this error, and is not tried again."""
    return Outcome(encode_error(error), format_error(error), retry=False)
