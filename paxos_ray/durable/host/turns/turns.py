"""Manages the turns of a host's actors from arrival to outcome.

A *turn* handles one call or message. Each actor runs one turn at a time, in arrival order. A turn
goes through these methods of `Turns`:

1. `enqueue` adds it to its actor's queue.
2. `advance` prepares it once it is first in line, which may require store reads, and passes it to
   the `Scheduler`. Whatever ends a wait calls `advance` again. `waits` lists all the waits.
3. `next` hands it to the host's driver, which runs the method in a thread.
4. `finish` receives its outcome. `abort` and `discard` end a turn early with a different outcome.
5. `record` applies the outcome to the actor and adds it to the slot's next commit.

The actor's next turn does not wait for that commit, so one commit can contain many turns of the
same actor. This is safe because nothing leaves the host before it is committed, and a rejected
commit makes the host forget the entire slot. See the rules in `host`.

Less common paths have their own modules: `actor_reads`, `queries`, `suspicious_turns`,
`nested_calls`, `placeholders`, and `runs` for workflows.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from typing import Final

from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.effects import FiredTimer
from paxos_ray.durable.data.protocol import (
    BARRIER,
    BATCH_BYTES,
    DELETE,
    FORCE_DELETE,
    NO_RESULT,
    WireCall,
)
from paxos_ray.durable.host.actor_reads import ActorReads
from paxos_ray.durable.host.cache import ActorCache, IdleWatch
from paxos_ray.durable.host.current_mail import CurrentMail
from paxos_ray.durable.host.handover import Handover
from paxos_ray.durable.host.hosted_code import HostedCode
from paxos_ray.durable.host.placeholders import Placeholders
from paxos_ray.durable.host.queries import QueriesOnCopies
from paxos_ray.durable.host.runs.runs import Runs
from paxos_ray.durable.host.schedules import Schedules
from paxos_ray.durable.host.slots import Actor, Slot, Stream, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.failures import (
    aborted_activation,
    already_exists,
    failure,
    failures_of,
    not_created_yet,
)
from paxos_ray.durable.host.turns.nested_calls import NestedCalls
from paxos_ray.durable.host.turns.outcomes import RESUME, OutcomeRecorder
from paxos_ray.durable.host.turns.scheduler import Scheduler
from paxos_ray.durable.host.turns.suspicious_turns import SuspiciousTurns
from paxos_ray.durable.host.turns.turn_results import CALLS, STARTS, Outcome, TurnKind
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.schema.retention_rows import keep_ms_of
from paxos_ray.machines.actors.schema.rows import CREATIONS, HANDLED, AttemptRow
from paxos_ray.machines.actors.schema.run_rows import FAILED
from paxos_ray.machines.errors import TurnCancelled

MAX_UNSENT_BYTES: Final = 4 * BATCH_BYTES
"""The total size of unsent outcomes at which no more turns start."""

MAX_REPLY_BYTES: Final = 16 << 20
"""The total size of a caller's unsent replies at which no more of its calls start."""

SILENT_CALLER_S: Final = 10.0
"""How long actors wait for a caller that is not collecting its `MAX_REPLY_BYTES` of replies.

After that, its calls proceed so that other callers are not blocked. Its queries are rejected,
because they change nothing and would only add replies.
"""


@dataclass(slots=True)
class MethodTotals:
    """See `MethodStats`."""

    turns: int = 0
    errors: int = 0
    time_s: float = 0.0
    longest_s: float = 0.0


class Turns:
    """The turns of a host's in-memory actors.

    `answer` sends a query's reply to its caller. `confirm` invokes a callback once a later read
    shows that the host still owns a slot. `stream_of` returns a caller's stream in a slot.
    """

    def __init__(
        self,
        store: StoreClient,
        settings: HostSettings,
        code: HostedCode,
        answer: Callable[[Stream, int, bytes], None],
        confirm: Callable[[Slot, Callable[[], None]], None],
        stream_of: Callable[[Slot, str], Stream],
    ) -> None:
        self.store = store
        self._settings = settings
        self.code = code
        self._queries = code.queries
        self._answer = answer
        self._confirm = confirm
        self.now = 0.0
        self.handovers: dict[Slot, Handover] = {}
        """The slots that are assigned to another host."""
        self.failing: dict[Actor, float] = {}
        """The actors whose first message is failing, and when each started failing."""
        self.abandoned: set[Turn] = set()
        """The turns that were cancelled but are still running."""
        self.totals = {method: MethodTotals() for method in code.methods}
        """Cumulative turn statistics for each method."""
        self.holds_failures = False
        """Whether an embedded island's program appears to be stopping."""
        self.postpones: Callable[[Turn], bool] | None = None
        """During an embedded island's grace period: whether a ready turn must wait."""

        self.cache = ActorCache(settings)
        self.scheduler = Scheduler(self._must_wait)
        self.current_mail = CurrentMail(store, self.advance)
        self.recorder = OutcomeRecorder(store, settings.attempts)
        self._schedules = Schedules(store, code.planner)
        self.idle_watch: IdleWatch | None = None
        if keep_ms := keep_ms_of(settings.keep_idle_actors_s):
            self.idle_watch = IdleWatch(store, self.cache, keep_ms, code.now_ms, self.advance)
        self.placeholders = Placeholders(self, stream_of)
        self.suspicious = SuspiciousTurns(self)
        self.nested_calls = NestedCalls(self, self.suspicious)
        self.nested = self.nested_calls.queued
        """The queued calls that were made by other actors' methods."""
        self._copies = QueriesOnCopies(self)
        self.items = self._copies.items
        """Reads collection items for all turns, and tracks which turns run on copies."""
        self.runs = Runs(self, self._copies, settings.drain_s)
        self._reads = ActorReads(self, self.runs)

    # -- arrival ------------------------------------------------------------------------------

    def enqueue(self, turn: Turn) -> None:
        """Queue a turn behind its actor's earlier turns."""
        actor = turn.actor
        if turn.kind is TurnKind.RUN_MESSAGE:
            self.runs.receive(turn)
            return
        if turn.method == RESUME and turn.kind is TurnKind.MESSAGE:
            self._handle_store_message(turn)
            return
        awaits_mail = False
        if turn.method in self._queries and turn.kind in CALLS:
            # A live query must see the signals that were sent before it. `CurrentMail` triggers a
            # read of the slot's messages and then advances the actor.
            awaits_mail = self.runs.live.on_arrival(turn)
            if self._copies.is_concurrent(turn):
                awaits_mail |= self.current_mail.hold(turn)
                if actor.turn is not None and not (awaits_mail or _is_being_created(actor)):
                    self._copies.begin(turn)
                    return
                actor.has_concurrent = True
        actor.queue.append(turn)
        if turn.kind in CALLS:
            actor.calls += 1
            actor.has_creations |= turn.method in CREATIONS
        if turn.origin is not None:
            self.nested_calls.add(turn)
        if actor.turn is None and not awaits_mail:
            self.advance(actor)
        elif actor.turn is not None and actor.turn.method in self._queries:
            self._copies.make_way(actor.turn)

    def _handle_store_message(self, turn: Turn) -> None:
        """Handle one of the three messages that the store addresses to the host. See `RESUME`.

        They need no state and run no method, so they bypass the queue.
        """
        actor = turn.actor
        slot = actor.slot
        self.store.batch(slot).handled.append(AttemptRow(slot.index, turn.number, HANDLED))
        if turn.timer is None:  # the store asks whether it may delete the idle actor
            if self.idle_watch is not None:
                self.idle_watch.answer(actor, has_queries=actor.key in self.items.copies)
            return
        if not turn.payload:  # the pause after a failed message is over
            _resume(actor)
        else:
            self._schedules.answer(turn, turn.timer)
        if actor.turn is None:
            self.advance(actor)

    # -- from the queue to the scheduler ------------------------------------------------------

    def advance(self, actor: Actor) -> None:
        """Start the actor's next turn, or whatever that turn must wait for."""
        if actor.has_creations and actor.run is not None and actor.run.early is None:
            self._answer_creations(actor)
        if actor.run is not None or actor.run_mail:
            self.runs.advance(actor)
        while actor.queue:
            if actor.turn or actor.run or actor.waits_for or actor.slot.draining:
                break
            if not self._advance_first(actor.queue[0]):
                break
        if actor.has_concurrent and actor.state is not None and not _is_being_created(actor):
            self._copies.begin_queued(actor, self._hold_query)
        if actor.run_mail:  # the signals for a run whose start was just dropped
            self.runs.advance(actor)

    def _hold_query(self, query: Turn) -> bool:
        return self.current_mail.hold(query) or self.runs.live.must_wait(query)

    def _answer_creations(self, actor: Actor) -> None:
        """Answer the calls to `create` that are queued behind a run, which may last for days."""
        if actor.turn or actor.waits_for or actor.slot.draining:
            return
        waiting: set[Stream | None] = set()  # the callers whose earlier calls may delete the actor
        for turn in [each for each in actor.queue if each.is_call and not self.is_query(each)]:
            if turn.method not in CREATIONS or turn.stream in waiting:
                waiting.add(turn.stream)
            elif turn.keyed is not None and not turn.key_checked:
                self._reads.look_up_key(turn, turn.keyed)
                self._answer_creations(actor)  # unless that has started a read
                return
            else:
                actor.queue.remove(turn)
                self.record(self.note_dequeued(turn), already_exists(turn))
        actor.has_creations = False

    def _advance_first(self, turn: Turn) -> bool:
        """Take the next action for an idle actor's first queued turn. Returns False if blocked.

        The first matching case applies. After a wait, all cases are checked again.
        """
        actor = turn.actor
        is_message = turn.kind not in CALLS
        handover = self.handovers.get(actor.slot)

        # 1. Messages that will not run now. They need no state, and must not hold up later calls.
        if is_message and actor.paused is not None and not _overtakes_paused(turn):
            actor.paused.append(actor.queue.popleft())  # behind the failed message
        elif actor.late_streams and not self._may_pass_late_calls(turn):
            return False
        elif is_message and turn.method == BARRIER:  # a barrier message is a placeholder
            return self._pass_placeholder(turn)
        elif is_message and turn.number <= actor.dropped_until:
            self._skip(actor)

        # 2. A departing slot does not load state for a turn that it will not start.
        elif handover is not None and handover.holds_back(turn, self.now):
            return False

        # 3. The remaining cases need the state. The actor's timers and run are loaded with it.
        elif actor.state is None:
            # A call can overtake messages that are waiting for a thread, so its read must not wait
            # for them.
            is_favoured = not is_message and self.scheduler.favours_calls
            self._reads.load_state(actor, is_urgent=actor.nested > 0 or is_favoured, first=turn)

        # 4. A call must not overtake its actor's creation. And nothing may change the actor while a
        #    query runs again, or it could be overtaken again.
        elif (not actor.state and turn.is_call and self.current_mail.hold(turn, actor.queue)) or (
            actor.key in self.items.copies and self.items.holds_back(actor.key)
        ):
            return False

        # 5. A duplicate call or a cancelled timer must have no effect, so check for them before
        #    anything that deletes the actor or starts a run.
        elif turn.keyed is not None and not turn.key_checked:
            self._reads.look_up_key(turn, turn.keyed)
        elif turn.timer is not None and _is_withdrawn(turn.timer, actor):
            self._schedules.note_withdrawn(turn, turn.timer)
            self._skip(actor)
        elif turn.timer is not None and self._schedules.is_outdated(turn, turn.timer):
            self._schedules.note_outdated(turn, turn.timer)
            self._skip(actor)

        # 6. These turns run no user code, so they need no thread and cannot kill a host.
        elif turn.method in CREATIONS and actor.state:
            self.record(self._take(actor), already_exists(turn))
        elif turn.method == FORCE_DELETE:
            self._reads.look_up_last_message(turn)
        elif turn.method == BARRIER:
            self.record(self._take(actor), Outcome(NO_RESULT))
        elif turn.method == DELETE:
            self.cache.set_instance(actor, None)
            self.record(self._take(actor), Outcome(NO_RESULT, state=b""))
        elif actor.paused and turn.method not in CREATIONS and _retries_creation(actor):
            self.record(self._take(actor), not_created_yet())

        # 7. The last thing that can end a turn before it runs: its run may already exist.
        elif turn.kind not in STARTS and self.runs.starts.may_start(turn):
            self.runs.starts.look_up(turn)

        # 8. The turn will run. A suspicious turn counts as started only now. Otherwise it would be
        #    blamed for a host's death during the waits above.
        elif turn.blame.suspicious:
            self.suspicious.begin(turn)
        else:
            self.scheduler.add(self.make_current(actor))
        return True

    def _may_pass_late_calls(self, turn: Turn) -> bool:
        """Return whether a turn may start. The driver can delay only the outcome of a method."""
        if self.holds_failures or turn.stream in turn.actor.late_streams:
            return False
        return turn.is_call and turn.method in self.totals

    def is_query(self, turn: Turn) -> bool:
        """Return whether a turn is a call to a query."""
        return turn.is_call and turn.method in self._queries

    def begin_activation(self, turn: Turn) -> bool:
        """Start an activation, ahead of the turns that are waiting for its run to end.

        Returns False if the activation must wait for isolation.
        """
        actor = turn.actor
        actor.queue.appendleft(turn)
        if not turn.blame.suspicious:
            self.scheduler.add(self.make_current(actor))
            actor.slot.running[turn] = None  # a handover must wait until it has recorded its events
            return True
        self.suspicious.begin(turn)
        if actor.waits_for is Wait.ISOLATION:
            actor.queue.popleft()  # it waits with its run's messages instead
            return False
        return True

    def load(self, actor: Actor, is_urgent: bool) -> None:
        """See `ActorReads.load_state`."""
        self._reads.load_state(actor, is_urgent)

    def preload(self, stream: Stream, call: WireCall) -> None:
        """Load the actor for a call that is waiting for its caller's stored replies.

        The call cannot be admitted until the replies are read, and this way one read fetches both.
        """
        slot = stream.slot
        if call.key and call.key not in slot.actors and slot not in self.handovers:
            actor = self.cache.get(slot, call.key, self.now)
            provisional = Turn(
                TurnKind.CALL, actor, call.number, call.method, stream=stream, keyed=call.keyed
            )
            self._reads.load_state(actor, self.scheduler.favours_calls, provisional)

    def make_current(self, actor: Actor) -> Turn:
        """Make an actor's first queued turn its current turn and return it."""
        turn = self.note_dequeued(actor.queue.popleft())
        turn.began = self.now
        actor.turn = turn
        return turn

    def note_dequeued(self, turn: Turn) -> Turn:
        """Update the counts for a turn that was removed from its actor's queue, and return it."""
        if turn.kind in CALLS:
            turn.actor.calls -= 1
        if turn.origin is not None:
            self.nested_calls.remove(turn)
        return turn

    def _take(self, actor: Actor) -> Turn:
        return self.note_dequeued(actor.queue.popleft())

    def _skip(self, actor: Actor) -> None:
        """Remove the first message without running it."""
        turn = self._take(actor)
        turn.timer = None  # otherwise `record` would cancel a later timer of the same name
        self.record(turn, Outcome(NO_RESULT))

    def _pass_placeholder(self, turn: Turn) -> bool:
        """Remove a placeholder after all its calls. Returns False if they have not arrived."""
        actor = turn.actor
        have_arrived = self.placeholders.put_calls_first(turn)
        if have_arrived and actor.queue[0] is turn:
            self._skip(actor)
        elif not have_arrived and actor.state is None:  # for the queries that do not need to wait
            self.load(actor, is_urgent=False)
        return have_arrived

    # -- running ------------------------------------------------------------------------------

    @property
    def startable(self) -> int:
        """See `Scheduler.startable`."""
        unsent_bytes = self.store.unsent_bytes + self.runs.early.held_bytes
        return self.scheduler.startable if unsent_bytes < MAX_UNSENT_BYTES else 0

    def next(self) -> Turn | None:
        """Return a turn to run soon, or None.

        Set the turn's `timed_from` when it starts running, or it will have no timeout. Pass its
        outcome to `finish`.
        """
        while self.store.unsent_bytes + self.runs.early.held_bytes < MAX_UNSENT_BYTES:
            turn = self.scheduler.start()
            if turn is None:
                break
            turn.began = self.now
            turn.instance = turn.actor.instance
            turn.actor.slot.running[turn] = None
            if turn.method not in self._queries or turn.blame.counted or not _is_congested(turn):
                return turn
            why = f"its caller has not taken its earlier replies for {SILENT_CALLER_S:g} s"
            self.finish(turn, failure(TurnCancelled(f"{turn.method} was not run: {why}")))
        return None

    def _must_wait(self, turn: Turn) -> bool:
        """Return whether the scheduler must postpone a ready turn."""
        if self.suspicious.alone_until is not None and turn is not self.suspicious.isolated:
            return True
        if turn.blame.counted:  # if its slot moved now, it would seem to have killed this host
            return False
        if turn.was_overtaken or turn.kind is TurnKind.ACTIVATION or turn.kind is TurnKind.COPY:
            return False  # its actor or slot is waiting for it
        handover = self.handovers.get(turn.actor.slot)
        if handover is not None and not handover.allows(turn):
            return True
        if self.postpones is not None and self.postpones(turn):
            return True
        if turn.stream is None:
            return False
        caller = turn.stream.caller  # it must collect its replies first: see `SILENT_CALLER_S`
        return caller.reply_bytes >= MAX_REPLY_BYTES and self.now - caller.seen_at < SILENT_CALLER_S

    @property
    def needs_ticks(self) -> bool:
        """Whether `tick` has, or may soon have, something to do besides evicting actors."""
        scheduler = self.scheduler
        return bool(
            scheduler.running
            or scheduler.ready
            or scheduler.postponed
            or self.handovers
            or self.nested
            or self.placeholders.waiting
            or self.suspicious.alone_until is not None
            or self.runs.steps.needs_ticks
            or self.runs.growing.postponed
            or self.runs.moving.waiting
            or self.runs.deferred
        )

    def tick(self) -> None:
        """Do time-based work."""
        self.suspicious.tick(self.now)
        self.placeholders.tick()
        limit_s = self._settings.turn_timeout_s
        # The oldest turns come first, and a timeout never starts before its turn does.
        late = takewhile(lambda turn: self.now - turn.began > limit_s, self.scheduler.running)
        for turn in [each for each in late if self.now - each.timed_from > limit_s]:
            if self.runs.steps.defers_timeouts and turn.kind not in CALLS:
                continue
            why = f"was cancelled after {limit_s:g} s (turn_timeout_s), and was undone"
            self.abort(turn, failure(TurnCancelled(f"{turn.method} {why}")))
        for handover in self.handovers.values():
            handover.waiting = {actor: at for actor, at in handover.waiting.items() if actor.queue}
            for actor in list(handover.waiting):
                self.advance(actor)
        self._copies.tick()
        self.scheduler.review()
        self.nested_calls.tick()
        self.runs.steps.tick(self.now)
        self.runs.growing.tick()
        self.runs.moving.tick(self.now)
        self.cache.evict(self.now)

    # -- the end of a turn --------------------------------------------------------------------

    def finish(self, turn: Turn, outcome: Outcome, time_s: float = 0.0) -> None:
        """Accept the outcome of a turn that ran for `time_s` seconds."""
        if turn.cause is not None:
            outcome = outcome._replace(cause=outcome.cause or turn.cause)
            turn.cause = None
        # A cancelled turn already has an outcome, and its actor may have run later turns since.
        if turn.is_cancelled:
            self.abandoned.discard(turn)
            turn.instance = None
            return
        if turn.buffers is not None:
            self.cache.take_buffers(turn)
        self.cache.set_instance(turn.actor, turn.instance, turn.item_bytes)
        turn.instance = None
        if not outcome.is_held or turn.is_call:  # a held message gets another turn
            self._count(turn, outcome, time_s)
        self.end(turn, outcome)

    def abort(self, turn: Turn, outcome: Outcome) -> None:
        """End a dequeued turn. If it is running, its own outcome will be ignored."""
        turn.is_cancelled = True
        if turn in self.scheduler.running:
            # The turn's thread may keep modifying the instance, so the next turn loads a new one.
            self.cache.set_instance(turn.actor, None)
            self.abandoned.add(turn)
            self._count(turn, outcome, self.now - turn.began)
            self.code.interrupt_turn(turn)
        self.end(turn, outcome)

    def _count(self, turn: Turn, outcome: Outcome, time_s: float) -> None:
        """Add a turn to `totals` if the class defines its method. Callers can send any name."""
        totals = self.totals.get(turn.method)
        if totals is not None:
            totals.turns += 1
            totals.time_s += time_s
            if time_s > totals.longest_s:
                totals.longest_s = time_s
            if outcome.error is not None:
                totals.errors += 1

    def discard(self, actor: Actor, outcome_of: Callable[[Turn], Outcome | None]) -> bool:
        """End each of an actor's waiting turns for which `outcome_of` returns an outcome.

        Returns whether any turn was ended.
        """
        waiting = (*(actor.paused or ()), *actor.queue)
        outcomes = {turn: outcome for turn in waiting if (outcome := outcome_of(turn))}
        if actor.paused and actor.paused[0] in outcomes:  # the failed message
            _resume(actor)
        actor.queue = deque(turn for turn in actor.queue if turn not in outcomes)
        if actor.paused:
            actor.paused = [turn for turn in actor.paused if turn not in outcomes]
        for turn, outcome in outcomes.items():
            self.note_dequeued(turn)
            if turn.timer is not None and (actor.state is None or _is_withdrawn(turn.timer, actor)):
                turn.timer = None  # so that `record` leaves the timer with that name alone
            self.record(turn, outcome)
        self.suspicious.release(actor)  # the waiting turn may be gone
        self.advance(actor)
        return bool(outcomes)

    def resume_messages(self, actor: Actor) -> None:
        """Retry the message whose outcome had `is_held` set, and resume the messages behind it."""
        _resume(actor)
        self.advance(actor)

    def end(self, turn: Turn, outcome: Outcome) -> None:
        """Handle the outcome of a turn that finished or was aborted, and free its actor."""
        actor = turn.actor
        stream = turn.stream
        self.scheduler.remove(turn)
        if actor.slot.forgotten:  # the slot's next owner runs the turn again
            return
        if turn.run and turn.run.early and self.runs.early.hold(turn.run.early, turn, outcome):
            return
        if actor.turn is turn:  # a late call has already freed its actor
            actor.turn = None
        if outcome.is_held and stream is not None:  # a handover still waits for it
            self.advance(actor)
            return
        actor.slot.running.pop(turn, None)
        if stream is not None:
            stream.pending_bytes += len(outcome.reply)
            stream.caller.reply_bytes += len(outcome.reply)
        # A query needs no commit, unless the store has to keep its result for an idempotency key,
        # or to clear the count of a suspicious turn.
        is_read = actor.is_copy or (outcome.is_query and not (turn.blame.counted or turn.keyed))
        if is_read and stream is not None:
            answer = partial(self._answer, stream, turn.number, outcome.reply)
            if self.idle_watch is not None:
                self.idle_watch.note_query(actor)
            if turn.is_confirmed:
                actor.after_commits(answer)
            else:
                actor.after_commits(partial(self._confirm, actor.slot, answer))
        elif turn.kind is TurnKind.COPY:
            self.runs.live.on_copied(turn, outcome)
        elif outcome.is_held:
            actor.paused = [turn, *(actor.paused or ())]
        else:
            self.record(turn, outcome)
        if turn is self.suspicious.isolated:  # until its commit, a crash would count against it
            actor.after_commits(self.suspicious.end_isolation)
        if actor.is_copy:
            self._copies.on_ended(turn)
        elif actor.queue or actor.run or actor.run_mail:
            self.advance(actor)

    def record(self, turn: Turn, outcome: Outcome) -> None:
        """Apply an outcome to its actor and add it to the next commit."""
        actor = turn.actor

        # The host amends the outcome in three cases: an activation that was cancelled or abandoned,
        # a start that failed in outdated code, and a nested call that started a run.
        if turn.kind is TurnKind.ACTIVATION and outcome.run is None:
            outcome = aborted_activation(turn, outcome.error)
        if turn.start.is_outdated and outcome.error is not None:
            outcome = self.runs.starts.put_off(turn, outcome)
        if turn.origin is not None and outcome.run is not None:
            outcome = self.runs.starts.with_parent(turn, turn.origin, outcome)

        if outcome.constants or outcome.state is not None or outcome.items:
            actor.constants = outcome.constants or {}
        if outcome.state is not None:
            actor.version = outcome.version
            actor.buffers = outcome.buffers
            self.cache.set_state(actor, outcome.state)
        if self.idle_watch is not None:
            self.idle_watch.note_turn(actor)
        self.recorder.record(turn, outcome)
        if outcome.timers:
            self._schedules.note_orders(turn.actor, outcome.timers)
            if turn.is_withdrawn and turn.timer is not None:
                self._schedules.note_withdrawn(turn, turn.timer)

        # The outcome is now final and in its batch. Notify the components that depend on it.
        if turn.stream in self.placeholders.passed:
            self.placeholders.on_recorded(turn, outcome)
        update = outcome.run
        if outcome.error is not None or (update and (update.state == FAILED or update.unreadable)):
            may_start_run = turn.kind in STARTS or self.runs.starts.may_start(turn)
            for each in failures_of(turn, outcome, may_start_run):
                actor.after_commits(partial(self.code.report_failure, each))
        if turn.keyed or turn.kind is TurnKind.START_BY_MESSAGE:
            self.recorder.record_look_ups(turn, outcome)
        if update is not None:
            self.runs.on_recorded(turn, outcome, update)
        if turn.start.early_mail:  # these signals arrived before any that are waiting now
            actor.run_mail[:0] = turn.start.early_mail
            turn.start = replace(turn.start, early_mail=None)
        if actor.key in self.items.copies:
            self.items.note(actor.key, outcome)
        if turn.method in CREATIONS and outcome.state:  # failed messages were waiting for this
            _resume(actor)
            self.failing.pop(actor, None)
        elif turn.kind not in CALLS:
            if actor.paused is None:
                self.failing.pop(actor, None)
            else:
                self.failing.setdefault(actor, self.now)

    # -- lost slots ---------------------------------------------------------------------------

    def verify_ownership(self, slot: Slot) -> None:
        """Ask the host to verify that it still owns a slot after a read found another epoch.

        The check itself forgets a lost slot, so no callback is needed.
        """
        self._confirm(slot, lambda: None)

    def forget(self, slot: Slot) -> None:
        """Drop a forgotten slot's actors and abort their turns."""
        for turn in slot.running:
            self.abort(turn, Outcome(NO_RESULT))
        self.items.forget(slot)
        self.current_mail.forget(slot)
        self.placeholders.forget(slot)
        self.runs.forget(slot)
        for actor in list(slot.actors.values()):
            self.cache.drop(actor)
            self.suspicious.release(actor)
            self.failing.pop(actor, None)
        self.nested_calls.forget(slot)
        isolated = self.suspicious.isolated
        if isolated is not None and isolated.actor.slot is slot:  # its commit will never come
            self.suspicious.end_isolation()


def _is_withdrawn(fired: FiredTimer, actor: Actor) -> bool:
    """Return whether a timer was cancelled or replaced after it added its message.

    The store cannot tell, because it knows timers only by ID and learns of a turn only when the
    turn commits.
    """
    active = actor.timers.get(fired.name)
    return active is None or active.id != fired.id


def _is_being_created(actor: Actor) -> bool:
    """Return whether a copy of the actor would be constructed with the wrong arguments."""
    turns = () if actor.state else (actor.turn, *actor.queue, *(actor.paused or ())[:1])
    return any(turn is not None and turn.method in CREATIONS for turn in turns)


def _retries_creation(actor: Actor) -> bool:
    """Return whether the actor is missing because its sent creation failed and will be retried."""
    return not actor.state and bool(actor.paused and actor.paused[0].method in CREATIONS)


def _overtakes_paused(message: Turn) -> bool:
    """Return whether a message creates the actor that the failed message ahead of it needs."""
    actor = message.actor
    return message.method in CREATIONS and not (actor.state or _retries_creation(actor))


def _resume(actor: Actor) -> None:
    """End the pause after a failed message, moving it and those behind it back to the front."""
    actor.queue.extendleft(reversed(actor.paused or ()))
    actor.paused = None


def _is_congested(turn: Turn) -> bool:
    return turn.stream is not None and turn.stream.caller.reply_bytes >= MAX_REPLY_BYTES
