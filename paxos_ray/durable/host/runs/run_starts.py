"""Decides whether a call or message starts a run, before its turn starts.

The host has to ask the store. A run with the same ID may already exist, because an earlier call
used the same idempotency key or because the run is being retried. Also, if the code changed after a
run was queued, a message may start a run even though its method is not a workflow in this host's
code. Such a message must never run as a plain method: rule "starts wait for their code".
"""

from collections.abc import Collection
from dataclasses import replace
from functools import partial
from sys import maxsize

from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.protocol import NO_RESULT, Origin, encode_run_id
from paxos_ray.durable.host.runs.journal_reads import JournalReads
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.failures import not_a_workflow
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_kinds import CALLS, TurnKind
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import LoadedStart
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.run_rows import QUEUED, UNKNOWN_RUN, RunPage


class RunStarts:
    """Identifies the `turns` that start runs. `workflows` names the host's workflow methods."""

    def __init__(
        self,
        turns: TurnControl,
        store: StoreClient,
        journals: JournalReads,
        workflows: Collection[str],
    ) -> None:
        self._turns = turns
        self._store = store
        self._journals = journals
        self._workflows = workflows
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
