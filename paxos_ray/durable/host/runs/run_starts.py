"""Decides whether a call or message starts a run, before its turn starts.

The host has to ask the store. A run with the same ID may already exist, because an earlier call
used the same idempotency key or because the run is being retried. Also, if the code changed after a
run was queued, a message may start a run even though its method is not a workflow in this host's
code. Such a message must never run as a plain method: rule "starts wait for their code".
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from sys import maxsize
from typing import Final

from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.protocol import NO_RESULT, Origin, encode_run_id
from paxos_ray.durable.host.runs.journal_reads import JournalReads
from paxos_ray.durable.host.slots import ActiveRun, Actor, Blame, EarlyStart, Turn
from paxos_ray.durable.host.turns.failures import not_a_workflow
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_results import CALLS, Outcome, RunUpdate, TurnKind
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import LoadedStart
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES, size_of
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    NO_VERSION,
    NOTE,
    QUEUED,
    RUNNING,
    UNKNOWN_RUN,
    WAITING,
    RunPage,
)

MAX_WAIT_S: Final = 0.02
"""How long a start's commit waits for the activation if nothing else is waiting for the commit.

After that, the commit is sent on the host's next flush or tick.
"""


class EarlyActivations:
    """Lets a run's start and its first activation share a commit.

    Only the store knows whether a new run may start, and with which code. To find out, a host
    commits the start, reads the journal back, and only then calls the method. In a group without
    `max_runs`, however, the answer is almost always the same, so the host assumes it. It builds the
    journal from the single entry that it just wrote and gives the run an *early* activation.

    The start's commit names the run. The store *confirms* the start if the run is then running with
    this host's code. Otherwise, for example if a limit was set in the meantime, it *overrules* the
    host. Until the store responds, the run receives no messages and no second activation, and no
    part of the first activation may take effect: rule "confirmed starts".

    - An outcome that consists only of the run's row joins the start's commit, if that commit has
      not been sent yet. The store drops the row if it overrules the host.
    - Any other outcome is held back until the store responds, so the host never has to undo a
      state, timer, message or permit.

    An overruled run is unloaded and then read from the store like any other run.

    `record` records an update to an actor's run without an activation.
    """

    def __init__(self, turns: TurnControl, record: Callable[[Actor, RunUpdate], None]) -> None:
        self._turns = turns
        self._store = turns.store
        self._record = record
        self.held_bytes = 0
        """The approximate size of the outcomes that are held back."""
        self._held_sizes: dict[EarlyStart, int] = {}

    def offer(self, start: Turn, outcome: Outcome, run: ActiveRun) -> None:
        """Prepare an early activation for a newly recorded start, if the run is eligible."""
        if not (self._store.admits_runs and self._is_ordinary(start, outcome)):
            return
        assert outcome.run is not None
        actor = start.actor
        entries = list(outcome.run.entries)
        size = sum(ITEM_BYTES + len(entry) for entry in entries)
        run.method = start.method
        run.journal = RunPage(start.method, RUNNING, len(entries), size, entries)
        batch = actor.slot.batches[actor.commit - actor.slot.committed - 1]
        batch.early.append((actor.key, run.id))
        run.early = EarlyStart(batch)
        # This callback runs before the activation's steps, which wait for the same commit.
        batch.then.append(partial(self._on_answer, actor, run))
        if not self._turns.scheduler.ready:  # otherwise the activation may be far back in line
            self._store.keep_open(batch, self._turns.now + MAX_WAIT_S)

    def _is_ordinary(self, start: Turn, outcome: Outcome) -> bool:
        """Return whether the host knows everything that the run's first activation depends on."""
        actor = start.actor
        assert start.journal is not None
        is_new = not start.is_retry and start.journal.version == NO_VERSION
        # A start's messages give the run its large arguments and its parent's tenant.
        is_complete = not outcome.messages
        # A plain message inherits a tenant, too, which the host can read only once the run exists.
        if not start.is_call and start.journal == UNKNOWN_RUN and self._store.has_attributes:
            return False
        # A forced cancellation must be handled before the method is called.
        has_mail = actor.run_mail or start.start.early_mail
        # If the activation killed a host, the store must know the run to count further deaths.
        is_blamed = start.blame != Blame()
        is_leaving = actor.slot in self._turns.handovers
        return is_new and is_complete and not (has_mail or is_blamed or is_leaving)

    def hold(self, early: EarlyStart, turn: Turn, outcome: Outcome) -> bool:
        """Hold an early activation's outcome if it must wait for the store's response.

        Returns whether the outcome was held. The activation remains its actor's current turn in the
        meantime.
        """
        if _is_only_a_row(outcome) and self._store.is_open(turn.actor.slot, early.batch):
            return False
        early.outcome = outcome
        size = _size_of(outcome)
        self.held_bytes += size - self._held_sizes.get(early, 0)
        self._held_sizes[early] = size
        self._store.stop_waiting(early.batch)
        return True

    def drop(self, run: ActiveRun) -> None:
        """Stop waiting for the confirmation of a run's start."""
        if run.early is not None:
            self.held_bytes -= self._held_sizes.pop(run.early, 0)
            run.early = None

    def _on_answer(self, actor: Actor, run: ActiveRun) -> None:
        # Passing the batch as an argument would create a cycle that keeps the run in memory.
        early = run.early
        if early is None:  # the host has ended the run
            return
        is_overruled = (actor.key, run.id) in early.batch.overruled
        if is_overruled and actor.turn is not None:
            actor.turn.is_cancelled = True  # first, since its thread may be waiting for `run.early`
        self.drop(run)
        if is_overruled:
            self._unload_overruled(actor)
        elif early.outcome is not None:
            assert actor.turn is not None
            self._turns.end(actor.turn, early.outcome)
        self._turns.advance(actor)

    def _unload_overruled(self, actor: Actor) -> None:
        """Unload a run and its attempts, and trigger a read of its journal.

        An empty note achieves this without changing the store.
        """
        assert actor.run is not None
        actor.run.mail.append(Turn.resumption(actor))
        update = RunUpdate(NOTE, is_put_off=True)
        if actor.turn is None:
            self._record(actor, update)
        else:
            self._turns.abort(actor.turn, Outcome(NO_RESULT, run=update))


def _size_of(outcome: Outcome) -> int:
    """Return the total size of the parts of an outcome that can be large."""
    parts = [outcome.reply, outcome.state or b""]
    if (update := outcome.run) is not None:
        parts += [update.reply, *update.entries, *update.effects.output]
        parts += [order.payload for order in update.effects.orders]
    size = sum(map(len, parts))
    for message in outcome.messages:
        size += message.size
    for changes in outcome.items:
        size += size_of(changes.keys, changes.items)
    return size


def _is_only_a_row(outcome: Outcome) -> bool:
    """Return whether a run keeps waiting and its activation commits only the run's row."""
    update = outcome.run
    if update is None or update.state not in (RUNNING, WAITING) or update.is_put_off:
        return False
    effects = update.effects
    needs_permits = effects.waits or any(each.step.options.limit for each in effects.begin)
    return not (outcome.messages or needs_permits or update.after_commit)


class RunStarts:
    """Identifies the `turns` that start runs."""

    def __init__(self, turns: TurnControl, journals: JournalReads) -> None:
        self._turns = turns
        self._store = turns.store
        self._journals = journals
        self._workflows = turns.code.workflows
        self.read_ahead: dict[Turn, LoadedStart] = {}
        """Results for `look_up` that just arrived along with the state of a turn's actor."""

    def may_start(self, turn: Turn) -> bool:
        """Return whether a turn might start a run, even of a workflow unknown to this code."""
        if turn.method in self._workflows:
            return True
        if turn.kind is not TurnKind.MESSAGE or turn.start.is_plain:
            return False
        # A start carries its run's ID. A plain message's ID consists of its group, slot and number,
        # unless it was revived (see `ActorMail`), so most messages need no lookup.
        id = turn.message_id
        place = f"-{turn.actor.slot.index}-{turn.number}"
        return not (id.startswith(self._store.group_id) and id.endswith(place))

    def can_look_ahead(self, turn: Turn) -> bool:
        """Return whether a turn's run can be looked up together with its actor's state."""
        return turn.method in self._workflows and turn.keyed is None

    def look_up(self, turn: Turn) -> None:
        """Read the store's record of the run that a turn may start.

        The turn then becomes a start, is marked as a plain message, or ends without running.
        """
        actor = turn.actor
        loaded = self.read_ahead.pop(turn, None)
        # The read-ahead did not wait for commits, so it is valid only if the actor has made none.
        if loaded is not None and loaded.run is not None and not actor.commit:
            page = RunPage.parse(loaded.run)
            if page.state == QUEUED:
                _note_outdated(turn, loaded.is_outdated and turn.kind is TurnKind.MESSAGE)
                actor.tenant = page.tenant
                turn.make_start(page)
                return
        actor.begin_wait(Wait.RUN_RECORD)
        if turn.kind is TurnKind.MESSAGE:  # reads are answered in order, so this one comes first
            self._store.load_outdated(actor.slot, partial(_note_outdated, turn))
        after_all_entries = maxsize
        then = partial(self._on_record, turn)
        read = partial(self._journals.read_page, actor, turn.run_id, after_all_entries, then)
        actor.after_commits(self._store.load_admission)
        actor.after_commits(read)

    def _on_record(self, turn: Turn, page: RunPage) -> None:
        actor = turn.actor
        actor.end_wait(Wait.RUN_RECORD)
        # A pinned run has its own code.
        if turn.method in self._workflows or page.version.is_pinned:
            turn.make_start(page)
            if page.state != QUEUED:
                self._drop_start(turn)
        elif page == UNKNOWN_RUN:
            turn.start = replace(turn.start, is_plain=True, is_outdated=False)
        else:  # as a plain method, it would have its effects without a journal
            refusal = Outcome(NO_RESULT, not_a_workflow(turn.method), retry=False)
            self._turns.discard(actor, {turn: refusal}.get)
        self._turns.advance(actor)

    def _drop_start(self, turn: Turn) -> None:
        """Discard a start whose run has already begun, and refer any caller to that run.

        This happens, for example, after an earlier call with the same idempotency key.
        """
        actor = turn.actor
        if turn.kind not in CALLS:
            # The store cancels a queued run whose message is removed, so all replicas must verify
            # that the run really is not queued: rule "checked states".
            self._store.note_read(actor.slot, ("no start", actor.key, turn.run_id), 0)
        reply = encode_run_id(actor.key, turn.run_id)
        self._turns.discard(actor, {turn: Outcome(reply)}.get)

    def put_off(self, turn: Turn, outcome: Outcome) -> Outcome:
        """Return the outcome for a start that failed in outdated code.

        The message is retried until its slot moves to the newer code or that code is rolled back.
        """
        turn.start = replace(turn.start, is_outdated=False)
        if turn.kind is TurnKind.START_BY_MESSAGE:
            turn.cancel_start()  # so that it is looked up again
        return outcome._replace(retry=True)

    def with_parent(self, start: Turn, origin: Origin, outcome: Outcome) -> Outcome:
        """Add a message that names the run's parent to the outcome of a call that started a run."""
        if start.is_retry:
            return outcome
        arguments = plain_row(origin.parent), start.actor.key, start.run_id
        adoption = Outgoing(change_of(self._store.name, Store.adopt_run, *arguments), 0, ITEM_BYTES)
        return outcome._replace(messages=[*outcome.messages, adoption])


def _note_outdated(turn: Turn, is_outdated: bool) -> None:
    if is_outdated != turn.start.is_outdated:
        turn.start = replace(turn.start, is_outdated=is_outdated)
