"""Keeps a caller's messages behind its earlier calls, even if the caller and the host are lost.

To post a message while its calls to the same actor are unanswered, a caller first posts a
*placeholder*: a message that names the last of those calls. A new host reads the messages before
the calls are resent to it. The actor therefore stops at the placeholder until the calls arrive, and
handles them first.

A caller that has exited cannot resend anything, and the store forgets which of its calls were
answered. The placeholder is therefore preceded by a *kept call* for each call: a message that
contains a copy of the call.

- The commit that answers a call removes its kept call.
- The call may have been answered before the host saw that message, so the host *confirms* the
  message if the call is still pending. It confirms a placeholder if all of its calls are answered
  or kept. The store records a confirmation as a delivery attempt.
- Once the caller has exited, its confirmed kept calls replace the calls that never arrived. The
  messages behind an unconfirmed placeholder become dead letters, because their calls may be lost.
  So do the messages behind a call whose large arguments were lost with its caller.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from sys import maxsize
from typing import Final

from paxos_ray.durable.data.protocol import BARRIER, NO_RESULT, Placeholder, WireCall
from paxos_ray.durable.host.slots import Actor, Blame, Slot, Stream, Turn
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.machines.actors.runs.values import PLACEHOLDER as LARGE_VALUE
from paxos_ray.machines.actors.schema.answers import MailPage, RepliesPage
from paxos_ray.machines.actors.schema.failure_messages import HANDLER_PREFIX
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER
from paxos_ray.machines.actors.schema.rows import FAILED, HANDLED, AttemptRow
from paxos_ray.machines.errors import InvalidArguments, TurnCancelled, format_error
from paxos_ray.wire.errors import ValueLost

_LOST: Final = TurnCancelled(
    "it was not run, because earlier calls of this actor may have been lost: their program has "
    "ended before they were answered, and the island could not keep them. Make the missing calls "
    "again, and then retry the run or revive the message"
)


@dataclass(slots=True)
class _KeptCall:
    """A `call`, and the number of the `message` that holds its copy in the store."""

    call: WireCall
    message: int
    blame: Blame
    is_confirmed: bool
    is_recovered: bool = False  # the call was enqueued from the message


@dataclass(slots=True)
class _Passed:
    """The calls of one stream that messages have passed."""

    kept: dict[int, _KeptCall] = field(default_factory=dict)  # keyed by call number
    unconfirmed: dict[int, list[Turn]] = field(default_factory=dict)  # placeholders, by `last`
    last_message: int | None = None  # the slot's last message, read after the caller ended


def is_placeholder(turn: Turn) -> bool:
    """Return whether a turn is a message that stands in for earlier calls."""
    return turn.method == BARRIER and turn.stream is None


class Placeholders:
    """A host's placeholders and kept calls. `stream_of` returns a caller's stream in a slot."""

    def __init__(self, turns: TurnControl, stream_of: Callable[[Slot, str], Stream]) -> None:
        self._turns = turns
        self._store = turns.store
        self._queries = turns.code.queries
        self._stream_of = stream_of
        self.passed: dict[Stream, _Passed] = {}
        """The streams that have kept calls or unconfirmed placeholders."""
        self.waiting: dict[Stream, dict[Actor, None]] = {}
        """The streams whose calls may not have arrived yet, and the actors waiting for them."""

    def take(self, message: Turn) -> bool:
        """Record a placeholder or kept call. Returns whether it belongs in its actor's queue."""
        caller, last, call = Placeholder.unpack(message.payload)
        slot = message.actor.slot
        stream = self._stream_of(slot, caller)
        passed = self.passed.setdefault(stream, _Passed())
        self.waiting.setdefault(stream, {})
        is_confirmed = message.attempts > 0
        if call is None:
            # A new host may read thousands of confirmed ones, which `wake` reviews.
            if not is_confirmed:
                passed.unconfirmed.setdefault(last, []).append(message)
                self._review(stream)
        elif call.method in self._queries or last in passed.kept:
            self._note(slot, message.number, HANDLED)
        else:
            passed.kept[last] = _KeptCall(call, message.number, message.blame, is_confirmed)
        return call is None

    def put_calls_first(self, turn: Turn) -> bool:
        """Move a placeholder's calls to the front of its actor's queue.

        Returns False if the actor must wait for the calls to arrive.
        """
        actor = turn.actor
        caller, last, _ = Placeholder.unpack(turn.payload)
        stream = self._stream_of(actor.slot, caller)
        is_recovered = stream.caller.has_ended and stream not in self.waiting
        if not (_has_arrived(stream, last) or is_recovered):
            self.waiting.setdefault(stream, {})[actor] = None
            return False
        calls: dict[Turn, None] = {}
        for each in actor.queue:
            if each.stream is stream:
                if each.number > last:
                    break
                calls[each] = None
        if calls:
            actor.queue = deque([*calls, *(each for each in actor.queue if each not in calls)])
        return True

    def on_recorded(self, call: Turn, outcome: Outcome) -> None:
        """Remove the stored copy of a call whose outcome was just added to the latest batch."""
        stream = call.stream
        assert stream is not None
        passed = self.passed[stream]
        slot = stream.slot
        handled = slot.batches[-1].handled
        if (kept := passed.kept.pop(call.number, None)) is not None:
            handled.append(AttemptRow(slot.index, kept.message, HANDLED))
        for placeholder in passed.unconfirmed.pop(call.number, ()):
            handled.append(AttemptRow(slot.index, placeholder.number, FAILED))
        self._drop_if_empty(stream)
        if _has_lost_arguments(call, outcome):
            behind = [each for last, (each, *_) in passed.unconfirmed.items() if last > call.number]
            if first := next((each for each in behind if each.actor is call.actor), None):
                self._fail_messages(first, slot.cursor)

    def kept(self, actor: Actor) -> list[WireCall]:
        """Return an actor's kept calls, which their callers may not have sent to this host yet."""
        kept = (each for passed in self.passed.values() for each in passed.kept.values())
        return [each.call for each in kept if each.call.key == actor.key]

    def on_deleted(self, actor: Actor) -> None:
        """Clean up after a forced deletion. Nothing depends on the actor's earlier calls now."""
        for stream in [each for each in self.passed if each.slot is actor.slot]:
            passed = self.passed[stream]
            for number, kept in list(passed.kept.items()):
                if kept.call.key == actor.key:
                    self._remove(stream, number)
            for last, placeholders in list(passed.unconfirmed.items()):
                if placeholders[0].actor.key == actor.key:
                    self._confirm(stream, last)
            self._drop_if_empty(stream)

    def wake(self, stream: Stream) -> None:
        """Recheck a stream, because calls may have arrived or its caller may have ended."""
        if stream not in self.waiting:
            return
        is_complete = self._review(stream)
        if stream.caller.has_ended and not is_complete:
            is_complete = self._recover(stream)
        actors = self.waiting[stream]
        self.waiting[stream] = {}
        if is_complete:
            del self.waiting[stream]
        for actor in actors:
            self._turns.advance(actor)

    def tick(self) -> None:
        """Check that the awaited callers still have sessions. If not, their calls never arrive."""
        for stream in list(self.waiting):
            self.wake(stream)
        for stream in self.waiting:
            if not stream.caller.has_ended:
                then = partial(self._on_replies, stream)
                self._store.load_replies(stream.slot, stream.caller.id, RECEIPT_NUMBER, then)

    def forget(self, slot: Slot) -> None:
        """Drop a forgotten slot's streams."""
        for stream in slot.streams.values():
            self.passed.pop(stream, None)
            self.waiting.pop(stream, None)

    def _review(self, stream: Stream) -> bool:
        """Confirm messages where possible, and remove the kept calls that were answered.

        Returns whether all calls have arrived.
        """
        passed = self.passed.get(stream)
        if passed is None:
            return True
        is_complete = True
        unanswered = _unanswered(stream, passed)
        for number, kept in list(passed.kept.items()):
            if number in unanswered:
                if not kept.is_confirmed:
                    kept.is_confirmed = True
                    self._note(stream.slot, kept.message, FAILED)
            elif _has_arrived(stream, number):
                self._remove(stream, number)
            else:
                is_complete = False
        unkept = [
            call
            for number, call in unanswered.items()
            if not (number in passed.kept or call.method == BARRIER or call.method in self._queries)
        ]
        for last, (placeholder, *_) in list(passed.unconfirmed.items()):
            if not _has_arrived(stream, last):
                is_complete = False
            elif not any(call.number < last and call.actor is placeholder.actor for call in unkept):
                self._confirm(stream, last)
        self._drop_if_empty(stream)
        return is_complete

    def _recover(self, stream: Stream) -> bool:
        """Recover the calls that a caller can no longer send.

        Returns False if some of the caller's messages may not have reached this host yet.
        """
        passed = self.passed[stream]
        slot = stream.slot
        if passed.last_message is None:
            self._store.load_mail(slot, maxsize, partial(self._on_last_message, stream, passed))
        if passed.last_message is None or slot.cursor < passed.last_message:
            return False
        for last, (placeholder, *_) in list(passed.unconfirmed.items()):
            if not _has_arrived(stream, last):
                self._fail_messages(placeholder, passed.last_message)
                self._confirm(stream, last)  # do this last, since a commit may end in between
        for number, kept in sorted(passed.kept.items()):
            if kept.is_recovered or _has_arrived(stream, number):
                continue
            if kept.is_confirmed:
                self._enqueue(stream, kept)
            else:
                self._remove(stream, number)
        self._drop_if_empty(stream)
        return True

    def _fail_messages(self, placeholder: Turn, last_message: int) -> None:
        """Dead-letter every message that the placeholder's caller may have sent after it.

        Messages do not identify their sender, so this cannot be more selective.
        """

        def outcome_of(turn: Turn) -> Outcome | None:
            is_message = turn.kind is TurnKind.MESSAGE and turn.method != BARRIER
            is_of_store = turn.timer is not None or turn.message_id.startswith(HANDLER_PREFIX)
            if is_message and not is_of_store and placeholder.number < turn.number <= last_message:
                return Outcome(NO_RESULT, format_error(_LOST), retry=False)
            return None

        actor = placeholder.actor
        if placeholder in (*actor.queue, *(actor.paused or ())):  # it may have been dropped
            self._turns.discard(actor, outcome_of)

    def _enqueue(self, stream: Stream, kept: _KeptCall) -> None:
        number, key, method, payload, _, keyed, origin = kept.call
        actor = self._turns.cache.get(stream.slot, key, self._turns.now)
        turn = Turn(TurnKind.CALL, actor, number, method, payload, stream, keyed, origin)
        turn.blame = kept.blame
        turn.kept_in = kept.message
        kept.is_recovered = True
        stream.open += 1
        self._turns.enqueue(turn)

    def _confirm(self, stream: Stream, last: int) -> None:
        for placeholder in self.passed[stream].unconfirmed.pop(last):
            self._note(stream.slot, placeholder.number, FAILED)

    def _remove(self, stream: Stream, number: int) -> None:
        self._note(stream.slot, self.passed[stream].kept.pop(number).message, HANDLED)

    def _note(self, slot: Slot, message: int, outcome: int) -> None:
        self._store.batch(slot).handled.append(AttemptRow(slot.index, message, outcome))

    def _drop_if_empty(self, stream: Stream) -> None:
        passed = self.passed.get(stream)
        if passed is not None and not (passed.kept or passed.unconfirmed):
            del self.passed[stream]

    def _on_replies(self, stream: Stream, page: RepliesPage | None) -> None:
        if page is None:
            stream.caller.has_ended = True
            self.wake(stream)

    def _on_last_message(self, stream: Stream, passed: _Passed, page: MailPage) -> None:
        if passed.last_message is None:
            passed.last_message = page.last_message
            self.wake(stream)


def _has_arrived(stream: Stream, number: int) -> bool:
    """Return whether this host admitted a call or a previous host answered it."""
    return number < stream.next or number in stream.replies or stream.receipt.covers(number)


def _has_lost_arguments(call: Turn, outcome: Outcome) -> bool:
    """Return whether a call failed because its large arguments were lost with their caller."""
    kind, _, text = (outcome.error or "").partition(": ")
    is_unreadable = kind == InvalidArguments.__name__ and f" {ValueLost.__name__}: " in text
    return is_unreadable and call.payload.startswith(LARGE_VALUE)


def _unanswered(stream: Stream, passed: _Passed) -> dict[int, Turn]:
    """Return a stream's queued and running calls on actors where messages passed a call."""
    keys = {kept.call.key: None for kept in passed.kept.values()}
    keys |= {placeholders[0].actor.key: None for placeholders in passed.unconfirmed.values()}
    return {
        turn.number: turn
        for actor in filter(None, map(stream.slot.actors.get, keys))
        for turn in filter(None, (actor.turn, *actor.queue))
        if turn.stream is stream
    }
