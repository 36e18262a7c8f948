"""Decides when to activate each of a host's runs, and handles the outcomes of activations.

A run *occupies* its actor from its first commit to its last. During that time, the actor's instance
belongs to the run, its queries run on copies, and everything else in its queue waits.

The run's method is not one long turn. It advances in short turns called *activations*. Each one
delivers a message or step events to the method, runs it until it waits again, and commits the new
journal entries. The steps that the method requested start only after that commit. A run can
therefore be *unloaded* between two activations by dropping the instance. Its next activation then
replays the journal first. If this host dies, the next host does the same.

See `durable.workflows` for the replay rules. Other modules handle the rest of a run's lifecycle:
`run_starts`, `run_mail`, `journal_reads`, `step_queue` for step attempts, and `queries`. See also
`GrowingRuns` for a full island, and `MovingRuns` for code changes.

Besides activations' outcomes, a commit has two kinds of rows about runs. A *note* is a fact about a
run that no activation records, and it may even arise after the run has ended. One example is the
late result of a stopped attempt, which the store adds to the journal. A note never changes the
run's state. A *permit* request asks whether an attempt may start under its step's limit.
"""

from collections.abc import Callable, Iterable
from functools import partial

from paxos_ray.durable.data.protocol import NO_RESULT
from paxos_ray.durable.host.handover import QUICK_S
from paxos_ray.durable.host.queries import LiveQueries, QueriesOnCopies
from paxos_ray.durable.host.runs.journal_reads import GrowingRuns, JournalReads
from paxos_ray.durable.host.runs.run_mail import (
    MovingRuns,
    RunMail,
    add_following_signals,
    redelivery_of,
)
from paxos_ray.durable.host.runs.run_starts import EarlyActivations, RunStarts
from paxos_ray.durable.host.slots import ActiveRun, Actor, Slot, Turn
from paxos_ray.durable.host.steps.permits import to_ask_for
from paxos_ray.durable.host.steps.step_queue import StepQueue
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_results import NOT_BEGUN, Outcome, RunUpdate
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.steps import Attempt, late_entry
from paxos_ray.machines.actors.schema.erasure_rows import ERASED_NOTE
from paxos_ray.machines.actors.schema.failure_messages import HANDLER_PREFIX
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.limit_rows import PermitRow
from paxos_ray.machines.actors.schema.rows import checksum_of_id, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    CONTINUED,
    ENDED,
    FAILED,
    NOTE,
    PAUSED,
    RUNNING,
    WAITING,
    RunRow,
    RunVersion,
)


class Runs:
    """The workflow-specific part of a host's `turns`.

    A run that is moving to different code waits up to `drain_s` seconds for its steps.
    """

    def __init__(self, turns: TurnControl, copies: QueriesOnCopies, drain_s: float) -> None:
        self._turns = turns
        self._store = turns.store
        self._code = turns.code
        self.defers_mail: Callable[[Actor, ActiveRun], bool] | None = None
        """While an embedded island's program is stopping: whether a run's messages must wait."""
        self.deferred: dict[Actor, None] = {}
        """The actors to advance once `defers_mail` allows it."""
        self.steps = StepQueue(turns, partial(note_attempt, turns.store))
        self.growing = GrowingRuns(lambda: self.steps.is_island_full, turns.advance)
        self.moving = MovingRuns(self._unload_for_move, self._give_up_move, drain_s)
        self._journals = JournalReads(turns, self.growing, self.end)
        self._mail = RunMail(turns, self.moving, self.end)
        self.starts = RunStarts(turns, self._journals)
        self.early = EarlyActivations(turns, self._record)
        self.live = LiveQueries(turns, copies, self._journals.read_page)

    def note_open_run(self, actor: Actor, id: str) -> None:
        """Ask all replicas to verify that run `id` occupies an actor, or no run if it is empty."""
        if id or self._code.workflows:
            self._store.note_read(actor.slot, ("open run", actor.key), checksum_of_id(id))

    # -- before an activation -----------------------------------------------------------------

    def receive(self, message: Turn) -> None:
        """Accept a message for one of an actor's runs."""
        actor = message.actor
        if actor in self.steps.collecting:  # a signal must not overtake these results
            self.steps.pass_on_results()
        actor.run_mail.append(message)
        self._turns.advance(actor)

    def advance(self, actor: Actor) -> None:
        """Route the messages for an actor's runs and start an activation if one is due."""
        if actor.state is None:  # without the state, the host does not know which run is open
            if actor.waits_for is None and (actor.run_mail or actor.has_concurrent):
                self._turns.load(actor, is_urgent=actor.has_concurrent)
            return
        if actor.run is not None and actor.run.early is not None:
            if actor.run.journal is not None:  # everything else waits until the start is confirmed
                self._activate(actor.run, actor.run.mail.popleft())
            return
        # The messages wait during an ordinary turn, which may be about to start their run.
        while actor.run_mail and (actor.run is not None or actor.turn is None):
            self._mail.route(actor.run_mail.pop(0))
        run = actor.run
        if run is None or run.is_paused or run.is_blocked or actor.turn or actor.waits_for:
            return

        # A run consumes no messages while its slot is draining or the island is full. It still
        # records its steps' outcomes, which would otherwise be lost.
        takes_mail = False
        if run.mail and not actor.slot.draining:
            takes_mail = not self.growing.hold(actor, run)
            if self.defers_mail is not None and self.defers_mail(actor, run):
                self.deferred[actor] = None
                takes_mail = False

        if actor.has_concurrent and self.live.names:
            if run.is_retried and self.steps.stopped.hold_retry(actor, run.id):
                self.live.serve_stored(actor, run)  # the retry waits for a step; queries do not
            elif self.live.serve(actor, run, takes_mail):
                return

        if actor.instance is None and run.journal is None:
            if takes_mail:
                self._read_journal(actor, run)
        elif takes_mail:
            self._activate(run, run.mail.popleft())
        elif run.events:
            self._activate(run, Turn.resumption(actor))

    def _read_journal(self, actor: Actor, run: ActiveRun) -> None:
        # A retry first waits for the attempts that were stopped, so that its replay finds their
        # results: rule "late outcomes".
        if run.is_retried and self.steps.stopped.hold_retry(actor, run.id):
            return
        self._journals.begin(actor, run)

    def _activate(self, run: ActiveRun, turn: Turn) -> None:
        turn.make_activation(run)
        turn.method = run.method
        turn.journal = run.journal
        if run.mail:
            add_following_signals(turn, run)
        has_begun = self._turns.begin_activation(turn)
        if has_begun:
            run.journal = None
        else:
            turn.put_off_activation()
            run.mail.appendleft(turn)

    # -- after a start or an activation -------------------------------------------------------

    def on_recorded(self, turn: Turn, outcome: Outcome, update: RunUpdate) -> None:
        """Handle the outcome of a start or activation that was just added to a batch."""
        actor = turn.actor
        run = turn.run
        if update.after_commit is not None:
            actor.after_commits(update.after_commit)
        if run is None:
            self._on_started(turn, outcome)
            return
        run.copy = None
        run.wake_ms = update.wake_ms
        if update.after_commit is None and update.state in ENDED and not update.entries:
            actor.after_commits(partial(self._code.report_end, actor.key, run.id, update))
        effects = update.effects
        if update.entries or effects.output:
            self.growing.note(actor, run)
        new = self._note_attempts(actor, run, effects)
        if update.is_put_off or update.state not in (RUNNING, WAITING):
            self._unload(turn, run, update)
            return
        for attempt in effects.stop:
            self.steps.stop(run, attempt)
        if new:
            # If this commit is lost, no step may have had effects: rule "commit before step".
            actor.after_commits(partial(self.steps.add, new))

    def _on_started(self, turn: Turn, outcome: Outcome) -> None:
        """Let a new run occupy its actor. Its method is called by the first activation."""
        actor = turn.actor
        is_nested = turn.origin is not None
        actor.run = ActiveRun(turn.run_id, is_nested=is_nested, is_retried=turn.is_retry)
        if not turn.is_retry:
            self.steps.stopped.disown(actor, turn.run_id)
        actor.run.mail.append(Turn.resumption(actor))
        # An `on_failure` handler's run may leave the failed run untouched for a later retry.
        if not turn.run_id.startswith(HANDLER_PREFIX):
            actor.has_failed_run = False
        actor.has_concurrent = True  # queries never wait for a run
        self._turns.cache.set_instance(actor, None)  # the method starts with the stored state
        if not (self.steps.is_island_full or self.steps.is_draining):  # `advance` may hold it back
            self.early.offer(turn, outcome, actor.run)

    def _note_attempts(self, actor: Actor, run: ActiveRun, effects: Effects) -> list[Attempt]:
        """Record an activation's changes to its run's attempts.

        Returns the attempts to start after the commit.
        """
        for attempt in effects.recorded:
            if run.unrecorded.pop(attempt, None) is not None:
                attempt.context = None  # this cycle would keep large values in memory
        for attempt in effects.saved:
            actor.after_commits(partial(self.steps.note_saved, attempt))
        run.has_begun_steps = bool(effects.begin)
        new = []
        has_limits = bool(effects.waits)
        for attempt in effects.begin:
            attempt.actor = actor
            attempt.run_id = run.id
            run.attempts[attempt] = None
            # An adopted attempt is a detached attempt that started before the replay. Adopt it
            # immediately, because this same activation may stop it, and the host must then track
            # it.
            if attempt.is_adopted:
                self.steps.adopt(attempt)
            else:
                new.append(attempt)
            if attempt.step.options.limit:
                has_limits = True
        if has_limits:
            ask_for_permits(self._store, actor, run, effects)
        return new

    def _unload(self, turn: Turn, run: ActiveRun, update: RunUpdate) -> None:
        """Drop the instance of a run that has ended or needs a replay to continue."""
        actor = turn.actor
        state = update.state
        self.steps.stop_all(run, continues=state not in ENDED and state != CONTINUED)
        self._turns.cache.set_instance(actor, None)
        if run.moves:
            _release_moves(run)
        if state in ENDED:
            actor.run = None
            actor.has_failed_run |= state == FAILED
            for each in run.mail:
                self._mail.drop(each)
            return
        # A resumption that arrived in the meantime may have removed the cause, so try the run
        # again.
        is_paused = state == PAUSED and not run.is_resumed
        # Create a new `ActiveRun`, because a cancelled activation's thread may still consume events
        # from the old one.
        actor.run = ActiveRun(run.id, mail=run.mail, is_paused=is_paused, is_retried=is_paused)
        if state == CONTINUED:
            actor.run.is_nested = run.is_nested
            actor.run.copy = NOT_BEGUN
        untaken = turn.untaken(update)  # still in the store, and redelivered after the replay
        run.mail.extendleft(map(redelivery_of, reversed(untaken)))
        # If there is no message, only a resumption triggers the replay. A paused run does not need
        # one. Neither does a waiting run that only recorded a misfit: it is replayed when it wakes
        # up.
        if not (untaken or is_paused or state == NOTE):
            run.mail.append(Turn.resumption(actor))

    # -- changes that the host makes without the run's method ---------------------------------

    def end(self, actor: Actor, why: str) -> None:
        """End an actor's run as cancelled, without letting its method clean up."""
        assert actor.run is not None
        self.early.drop(actor.run)  # the run ends whether or not the store confirms its start
        update = RunUpdate(CANCELLED, why)
        if actor.turn is not None:
            self._turns.abort(actor.turn, Outcome(NO_RESULT, run=update))
        else:
            self._record(actor, update)
            self.live.give_up_copy(actor)

    def advise(self, undo: Attempt, advice: str) -> None:
        """Set an undo's `advice`, and have an activation write it to the run's status."""
        if advice != undo.advice and not undo.is_over:
            undo.advice = advice
            undo.actor.run.mail.append(Turn.resumption(undo.actor))
            self._turns.advance(undo.actor)

    def end_for_deletion(self, actor: Actor) -> None:
        """End the run of an actor that is being forcibly deleted or erased."""
        self.end(actor, ERASED_NOTE if actor.was_erased else "its actor was deleted")

    def hand_over(self, slot: Slot) -> None:
        """Record the state of the steps in a slot that is about to be released.

        An attempt that is still running is marked as left behind, so that it is not blamed for
        being lost. The steps that have not started are listed, because new code is free to request
        different ones.
        """
        for attempt in slot.steps:
            if not (attempt.is_over or attempt.is_left):
                attempt.is_left = True
                note_attempt(self._store, attempt, Entry(journal.LEFT))
        for actor in slot.actors.values():
            if actor.run is None or actor.turn is not None:
                continue
            if entries := self._entries_for_handover(actor.run):
                self._record(actor, RunUpdate(RUNNING, entries=entries, is_put_off=True))

    def note_held_results(self, running: Iterable[Turn]) -> None:
        """Save the step results held by slow activations when the island is about to stop.

        An activation that is stopped at a breakpoint, for example, may never commit the results it
        received. They are recorded as late outcomes, which the next replay uses.
        """
        for turn in running:
            if turn.run is None or self._turns.now - turn.began < QUICK_S:
                continue
            for attempt, entry in turn.run.unrecorded.items():
                if entry.kind == journal.RESULT and not (attempt.is_detached or attempt.is_noted):
                    attempt.is_noted = True
                    note_attempt(self._store, attempt, late_entry(entry))

    def forget(self, slot: Slot) -> None:
        """Stop the steps of a slot's runs, and drop these runs from memory."""
        for actor in slot.actors.values():
            if actor.run is not None:
                self.early.drop(actor.run)  # the store's response will never arrive
                self.steps.stop_all(actor.run, continues=True)
                self._turns.cache.set_instance(actor, None)

    def _entries_for_handover(self, run: ActiveRun) -> list[bytes]:
        """Return an entry that lists a run's unstarted steps, if there are any."""
        waiting = (each for each in run.attempts if each not in self.steps.running)
        # The store has a record of each detached attempt, which the next host picks up.
        not_begun = tuple(each.step.key for each in waiting if not each.is_detached)
        return [Entry(journal.HANDOVER, stopped=not_begun).pack()] if not_begun else []

    def _unload_for_move(self, actor: Actor) -> None:
        assert actor.run is not None
        if actor.instance is None:
            _release_moves(actor.run)
        else:
            entries = self._entries_for_handover(actor.run)
            self._record(actor, RunUpdate(RUNNING, entries=entries, is_put_off=True))
        self._turns.advance(actor)

    def _give_up_move(self, actor: Actor, why: str) -> None:
        assert actor.run is not None
        note_misfit(self._store, actor, actor.run, why)
        _release_moves(actor.run)
        self._turns.advance(actor)

    def _record(self, actor: Actor, update: RunUpdate) -> None:
        """Record an update as the outcome of an activation that never runs."""
        assert actor.run is not None
        turn = Turn.resumption(actor)
        turn.make_activation(actor.run)
        self._turns.record(turn, Outcome(NO_RESULT, run=update))


def _release_moves(run: ActiveRun) -> None:
    """Deliver the messages that requested a move as plain resumptions."""
    run.mail.extend(run.moves)
    run.moves = ()


def note_attempt(
    store: StoreClient, attempt: Attempt, entry: Entry, then: Callable[[], None] | None = None
) -> None:
    """Add a note about an attempt to its run's journal, and call `then` after the commit."""
    slot = attempt.actor.slot
    # An attempt loses its number when its run's ID is reused. See `StoppedAttempts.disown`.
    if slot.forgotten or not attempt.number:
        return
    key = attempt.actor.key
    packed = entry._replace(name=attempt.step.key, number=attempt.number).pack()
    size = ITEM_BYTES + len(packed)
    batch = store.batch(slot)
    batch.runs.append(RunRow(slot.index, key, attempt.run_id, "", NOTE, entries=(packed,)))
    batch.size += size
    store.unsent_bytes += size
    if then is not None:
        batch.then.append(then)
    # The attempt's own `Actor` may have been evicted and its key reloaded in the meantime.
    if (actor := slot.actors.get(key)) is not None:
        actor.commit = batch.number  # a replay must read the journal after this commit
        if actor.run is not None and actor.run.id == attempt.run_id:
            actor.run.noted_bytes += size
    else:
        slot.last_stray_note = batch.number


def note_misfit(store: StoreClient, actor: Actor, run: ActiveRun, why: str) -> None:
    """Tell the store why a run cannot move to its host's code."""
    version = plain_row(RunVersion(misfit=why))
    batch = store.batch(actor.slot)
    batch.runs.append(RunRow(actor.slot.index, actor.key, run.id, "", NOTE, version=version))
    actor.commit = batch.number  # a replay must read the version after this commit


def ask_for_permits(store: StoreClient, actor: Actor, run: ActiveRun, effects: Effects) -> None:
    """Request permits for an activation's new attempts, and queue its other limited steps.

    The rows go into the same batch as the activation, even if that batch is full: rule "permit
    before attempt".
    """
    limited = [each for each in effects.begin if each.step.options.limit and not each.is_adopted]
    slot = actor.slot
    batch = slot.batches[actor.commit - slot.committed - 1]
    asking = to_ask_for(limited)
    rows = list(map(store.permits.row_for, asking))
    batch.asking += zip((row.permit for row in rows), asking, strict=True)
    rows += [PermitRow(slot.index, actor.key, run.id, *each) for each in effects.waits.items()]
    batch.permits += rows
    batch.size += ITEM_BYTES * len(rows)
    store.unsent_bytes += ITEM_BYTES * len(rows)
