"""Reads the data that an actor needs from the store before its next turn can run.

This can be the actor's state, the earlier result for a call's idempotency key, or the number of the
last message that a forced deletion drops. All three reads work the same way: the actor enters a
`Wait` and runs no turns until the response ends the wait and advances the actor.
"""

from collections import OrderedDict
from collections.abc import Sequence
from functools import partial
from sys import maxsize
from typing import Final, Literal

from paxos_ray.durable.data.protocol import DELETE, FORCE_DELETE, Keyed
from paxos_ray.durable.host.runs.runs import Runs
from paxos_ray.durable.host.slots import ActiveRun, Actor, Slot, Turn
from paxos_ray.durable.host.turns.failures import failure
from paxos_ray.durable.host.turns.outcomes import unpack_timers
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.machines.actors.schema import turn_keys
from paxos_ray.machines.actors.schema.answers import (
    LoadedActor,
    LoadedStart,
    MailPage,
    StoredResult,
)
from paxos_ray.machines.actors.schema.erasure_rows import RESULT_ERASED
from paxos_ray.machines.actors.schema.retention_rows import RESULT_GONE
from paxos_ray.machines.actors.schema.rows import checksum_of, fields_of
from paxos_ray.machines.actors.schema.turn_keys import NO_SALT, TurnKeyAnswer, is_turn_key
from paxos_ray.machines.errors import IdempotencyConflict, TooManyKeys, actor_erased, from_reply
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import is_same_call
from paxos_ray.machines.replica.idempotency import no_room_in_quota, result_gone

type _Stored = LoadedActor | Literal[True] | None  # see `StoreClient.load_state`
type _Earlier = Sequence[Turn | None]  # the turns that arrived before a read that checks creations

TRUST_S: Final = 5.0
"""How long a calling host counts as a member of its group after a lookup has shown that it is."""

REMEMBER_S: Final = 60.0
"""How long a first attempt's calls are looked up after a call from a later attempt."""

_NEEDS_LOOKUP: Final = turn_keys.MAY_REPEAT | turn_keys.IS_CLEANUP | turn_keys.IS_SHARED


class TurnKeyChecks:
    """Decides which calls from other actors' methods must wait for a lookup of their turn key.

    A lookup costs a read, and waits for the actor's earlier commits. It is unnecessary for a first
    attempt's call, which nearly every call is. Such a call can still be a duplicate if it is
    resent, or if it arrives after the same call from a later attempt. See
    `machines.actors.schema.turn_keys`.
    """

    def __init__(self) -> None:
        self._slots: dict[int, Slot] = {}
        self._trusted: dict[bytes, float] = {}  # by calling host, with the time of the lookup
        self._repeated: OrderedDict[str, float] = OrderedDict()  # by the prefix of the keys

    def is_new(self, turn: Turn, keyed: Keyed, now: float) -> bool:
        """Return whether a call is known to be the first with its key."""
        slot = turn.actor.slot
        if self._slots.get(slot.index) is not slot:  # its previous owner may have seen a repetition
            self._slots[slot.index] = slot
            self._trusted.clear()
        repeated = self._repeated
        while repeated and now - next(iter(repeated.values())) > REMEMBER_S:
            repeated.popitem(last=False)
        target = turn_keys.target_in(keyed.key)
        flags = turn_keys.flags_in(keyed.digest)
        if flags & turn_keys.MAY_REPEAT:
            repeated[target] = now
            repeated.move_to_end(target)
        if flags & _NEEDS_LOOKUP or target in repeated or turn.is_inherited:
            return False
        since = self._trusted.get(turn_keys.host_in(keyed.digest))
        return since is not None and now - since < TRUST_S

    def trust(self, keyed: Keyed, asked_at: float) -> None:
        """Record that a lookup, which was requested at this time, has accepted a call's host."""
        self._trusted = {host: at for host, at in self._trusted.items() if asked_at - at < TRUST_S}
        self._trusted[turn_keys.host_in(keyed.digest)] = asked_at


class ActorReads:
    """Performs reads for the actors in a host's `turns`."""

    def __init__(self, turns: TurnControl, runs: Runs) -> None:
        # A live query also reads the slot's messages, so it must be confirmed after that.
        self._plain_queries = frozenset(turns.code.queries).difference(runs.live.names)
        self._turns = turns
        self._store = turns.store
        self._runs = runs
        self._level = turns.code.level
        self._turn_keys = TurnKeyChecks()

    def load_state(self, actor: Actor, is_urgent: bool, first: Turn | None = None) -> None:
        """Read an actor's state, first waiting for cache space unless `is_urgent` is true.

        `first` is the actor's first turn. If it starts a run, the same read looks up the run. If it
        is a query, the same read confirms the query. The turn may be provisional. See
        `Turns.preload`.

        For the calls that have arrived, the read also checks the rule "creations first".
        """
        actor.begin_wait(Wait.STATE)
        has_calls = actor.calls > 0 or (first is not None and first.is_call)
        checks = has_calls and self._level() >= Feature.WAITING_CREATIONS
        earlier = (*actor.queue, first) if checks else ()
        if first is not None and self._runs.starts.can_look_ahead(first):
            then = partial(self._on_start, first, earlier)
            self._store.load_start(actor, first.run_id, checks, then)
        elif first is not None and first.method in self._plain_queries:
            self._store.check_owner(actor.slot)
            self._store.load_state(actor, checks, partial(self._on_state_for_query, first, earlier))
        else:
            self._store.load_state(actor, checks, partial(self._on_state, actor, earlier))
        if is_urgent:
            self._store.hurry(actor.key)

    def _on_state_for_query(self, query: Turn, earlier: _Earlier, stored: _Stored) -> None:
        """Handle a state read that can also confirm a query: rule "confirmed queries".

        The read started after this query arrived, which may not be true of the queries behind it.
        If the query has to wait, its state could be evicted and reloaded in another epoch, so it is
        confirmed only if it starts now.
        """
        actor = query.actor
        turn = _first_in_queue(query)
        self._on_state(actor, earlier, stored)
        if turn is not None and turn not in actor.queue:
            turn.is_confirmed = self._store.is_confirmed(actor.slot)

    def _on_start(self, turn: Turn, earlier: _Earlier, loaded: LoadedStart) -> None:
        if turn.stream is not None:
            turn = _first_in_queue(turn) or turn
        # The run lookup is available only while `_on_state` advances the actor. If the turn cannot
        # use it immediately, it may become stale, so the turn reads again later.
        read_ahead = self._runs.starts.read_ahead
        read_ahead[turn] = loaded
        found = loaded.actor
        stored = found if found is None or found is True else LoadedActor(*fields_of(found))
        self._on_state(turn.actor, earlier, stored)
        read_ahead.pop(turn, None)

    def _on_state(self, actor: Actor, earlier: _Earlier, stored: _Stored) -> None:
        if stored is None:
            for turn in filter(None, earlier):
                (_first_in_queue(turn) or turn).follows_creations = True
        if stored is None or stored is True:
            stored = LoadedActor()
        actor.version = stored.version
        actor.has_failed_run = stored.has_failed_run
        actor.timers = unpack_timers(stored.timers)
        self._turns.cache.set_state(actor, stored.state)
        actor.checksum = checksum_of(stored.state, stored.timers)
        if stored.state and not actor.was_loaded:
            self._runs.note_open_run(actor, stored.run)
        # If only the state was evicted, the host still has the actor's run and its messages.
        if stored.run and not actor.was_loaded:
            actor.run = ActiveRun(stored.run)
            actor.has_concurrent = True
            # A forced deletion does not wait for a run, but this run was unknown when it arrived.
            if any(turn.method == FORCE_DELETE for turn in actor.queue):
                self._runs.end_for_deletion(actor)
        actor.was_loaded = True
        actor.end_wait(Wait.STATE)
        self._turns.advance(actor)

    def look_up_key(self, turn: Turn, keyed: Keyed) -> None:
        """Check whether an earlier call used the same idempotency key.

        If so, the turn returns that call's reply instead of running.
        """
        actor = turn.actor
        now = self._turns.now
        if not is_turn_key(keyed.key):
            then = partial(self._on_key, turn, keyed)
            read = partial(self._store.load_result, actor.slot, keyed.key, then)
        elif self._turn_keys.is_new(turn, keyed, now):
            turn.key_checked = True
            return
        else:
            on_answer = partial(self._on_turn_key, turn, keyed, now)
            read = partial(self._store.load_turn_key, actor.slot, keyed, on_answer)
        actor.begin_wait(Wait.IDEMPOTENCY_KEY)
        actor.after_commits(read)  # an earlier turn may have the same key

    def _on_turn_key(
        self, turn: Turn, keyed: Keyed, asked_at: float, answer: TurnKeyAnswer
    ) -> None:
        if answer.error is not None:
            self._end_lookup(turn, failure(from_reply(answer.error)))
            return
        if answer.is_from_member:
            self._turn_keys.trust(keyed, asked_at)
        if answer.salt != NO_SALT and keyed.digest.startswith(NO_SALT):
            turn.keyed = keyed._replace(digest=answer.salt + keyed.digest.removeprefix(NO_SALT))
        self._end_lookup(turn, Outcome(answer.reply) if answer.reply else None)

    def _on_key(self, turn: Turn, keyed: Keyed, answer: StoredResult | bool | None) -> None:
        self._end_lookup(turn, _outcome_for_key(keyed, answer))

    def _end_lookup(self, turn: Turn, outcome: Outcome | None) -> None:
        actor = turn.actor
        actor.end_wait(Wait.IDEMPOTENCY_KEY)
        turn.key_checked = turn.may_have_run = True
        # If the turn was cancelled during the read, it already has an outcome.
        if outcome is not None and turn in actor.queue:
            actor.queue.remove(turn)
            self._turns.note_dequeued(turn)
            turn.keyed = None  # the key keeps the result and the expiry of its first call
            self._turns.record(turn, outcome)
        self._turns.advance(actor)

    def look_up_last_message(self, deletion: Turn) -> None:
        """Prepare a forced deletion by reading the number of the last message.

        The deletion also drops the actor's messages in the store, even if they have not reached
        this host yet.
        """
        actor = deletion.actor
        actor.begin_wait(Wait.LAST_MESSAGE)
        then = partial(self._on_last_message, deletion)
        # Reading past the end of the messages returns only the last number. Wait for the actor's
        # commits first, because its latest turns may have sent messages to the actor itself.
        actor.after_commits(partial(self._store.load_mail, actor.slot, maxsize, then))

    def _on_last_message(self, deletion: Turn, page: MailPage) -> None:
        actor = deletion.actor
        actor.end_wait(Wait.LAST_MESSAGE)
        actor.dropped_until = page.last_message or 0
        deletion.method = DELETE  # the rest is an ordinary deletion
        self._turns.advance(actor)


def _first_in_queue(call: Turn) -> Turn | None:
    """Return the first turn in the actor's queue if it is for the same call."""
    queue = call.actor.queue
    if queue and queue[0].stream is call.stream and queue[0].number == call.number:
        return queue[0]
    return None


def _outcome_for_key(keyed: Keyed, answer: StoredResult | bool | None) -> Outcome | None:
    """Return the outcome for a call that must not run, or None if it may run.

    `answer` is the result of `IdempotencyKeys.lookup`, which has the same format in all releases.
    """
    match answer:
        case True:  # the key is new, and the island has space for it
            return None
        case False:  # the key is new, but the key table is full
            why = "the island has no room for another idempotency key. Call again later"
            return failure(TooManyKeys(f"the call was not applied: {why}"))
        case None:  # the key is new, but the island is over its quota
            return failure(no_room_in_quota())
    if answer.digest == RESULT_GONE:
        return failure(result_gone())
    if answer.digest == RESULT_ERASED:
        return failure(actor_erased())
    if not is_same_call(answer.digest, keyed.digest):
        why = "its idempotency key was used with another method or other arguments"
        return failure(IdempotencyConflict(f"the call was not applied: {why}"))
    return Outcome(answer.reply)
