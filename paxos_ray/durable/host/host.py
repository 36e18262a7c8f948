"""The protocol of a host of durable actors, as a pure object: it has no threads, network or clock.

A host owns slots, has the turns of their actors run, and commits the outcomes to the store. These
rules make each call and message change its actor exactly once:

- *Fencing.* A host takes a slot by an entry that raises its epoch, and only reads its state
  afterwards. The store refuses commits of other epochs, and the host then forgets the slot. So it
  is always safe to take a slot from a host that only seemed dead.
- *Gapless commits.* The commits of an epoch are numbered, and only the next one is accepted: the
  end of a session may lose some while later ones arrive. A host that does not know the outcome of a
  commit forgets the slot, and claims it again.
- *Checked states.* The first commit after an actor was read has a checksum of that state. A replica
  with another state refuses it, so a damaged one cannot make a host overwrite the others. Reads of
  items, replies and journals are checked likewise.
- *Output commit.* Nothing leaves before its commit: no reply, and no message.
- *Atomic acknowledgement.* A message is removed by the commit of the turn that has handled it.
- *Numbered calls.* A caller numbers its calls to a slot, and the host admits only the next one. One
  that was admitted is not admitted again, and one that is committed gets its stored reply.
- *Low-water mark.* The replies up to a caller's low-water mark are dropped, by the commit that
  stores the mark. Calls up to the mark are ignored. When the caller's session ends, its marks are
  dropped, and its calls are refused.
- *Receipts.* While a call holds back that mark, a receipt does the same for the later calls.
- *Placeholders.* An actor takes no message before the earlier calls of its sender.
- *Kept calls.* The store has those calls, too. If they are lost, the messages behind them die.
- *Late eviction.* An actor stays in memory until its turns are committed.
- *Confirmed queries.* A query is answered after the earlier commits of its actor, and after a later
  linearizable read has shown that the epoch still holds.
- *Consistent items.* A turn reads the items of collections from the store only after the earlier
  commits of its actor, and only in its own epoch. A query that later turns have overtaken runs
  again.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from sys import maxsize
from typing import Final

from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.effects import FiredTimer
from paxos_ray.durable.data.protocol import (
    BARRIER,
    BATCH_BYTES,
    CONFIRM_BYTES,
    FIND_RUNS,
    HOLD_S,
    NOTE,
    PROBE,
    PROBE_KNOWN,
    RECEIPT,
    STOPPING,
    CallReply,
    HostResponse,
    IslandPort,
    Request,
    SlotCalls,
    WireCall,
)
from paxos_ray.durable.host.awaited import AwaitedActors
from paxos_ray.durable.host.handover import Handover
from paxos_ray.durable.host.slots import (
    Batch,
    Blame,
    Caller,
    HostedCode,
    Slot,
    Stream,
    Turn,
    TurnKind,
)
from paxos_ray.durable.host.stopping import stop
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns import MAX_REPLY_BYTES, Turns
from paxos_ray.machines.actors.calls import Change, Store, change_of
from paxos_ray.machines.actors.schema.answers import (
    HOSTS_CHANGED,
    ClaimedSlot,
    HostView,
    MailEvent,
    MailPage,
    Owner,
    RepliesPage,
)
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER, Receipt
from paxos_ray.machines.actors.schema.rows import (
    KEYED_MARK,
    NO_CALLER,
    Mail,
    checksum_of_mail,
    named,
)
from paxos_ray.machines.actors.schema.run_rows import FOR_RUNS, SIGNAL_RUN
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.values.paged_snapshot import Fields

VIEW_INTERVAL_S: Final = 1.0
"""How often a host reads its slots, in case it has missed an event."""

CALLER_IDLE_S: Final = 60.0
"""A caller that is silent for this time is dropped from memory."""

RESPONSE_BYTES: Final = 4 << 20
"""A response takes no more replies when it has this size."""

LOAD_INTERVAL_S: Final = 1.0
"""While the cache is full of actors that are ready to run, others are loaded at this interval."""

SUSPICIOUS_AFTER: Final = 2
"""A call may be the cause if this many hosts have died with it."""


class Host:
    """The host `id` of the actors called `name`. After each event call `flush`, and run the turns
    of `turns`. Call `tick` several times a second, except before `rests_until`."""

    def __init__(
        self,
        name: str,
        id: str,
        island: IslandPort,
        settings: HostSettings,
        code: HostedCode,
        batch_bytes: int = BATCH_BYTES,
    ) -> None:
        self.id = id
        self.ended: Exception | None = None
        """Why this host has to end, if so."""
        self.full: dict[str, int] = {}
        """See `IslandServices.full`."""
        self.slots: dict[int, Slot] = {}
        self.store = StoreClient(
            name, id, island, self._on_commit, self._on_news, self._end, batch_bytes
        )
        self.turns = Turns(self.store, settings, code, self._answer, self._confirm, self._stream_of)
        self.awaited = AwaitedActors(self.turns, self.store)
        self._callers: dict[str, Caller] = {}
        self._first_serial = 0
        self._to_notify: dict[Caller, None] = {}  # those that get a response in the next flush
        self._confirming: dict[Slot, list[Callable[[], None]]] = {}  # the answers of queries
        self._leaving = self.turns.handovers
        self._drain_s = settings.drain_s
        self._confirmed: dict[Stream, None] = {}  # their marks free large replies in the store
        self._had_room_at = 0.0
        self._to_claim: list[int] = []
        self._to_release: list[int] = []
        self._changing = False  # whether a claim or a release is in progress
        self._viewed_at = float("-inf")
        self._viewing = False
        self.is_stopping = False
        """Whether it hands over all its slots, though no other host is to get them."""

    @property
    def idle(self) -> bool:
        """Whether the host has nothing to do until the next call, message or timer."""
        scheduler = self.turns.scheduler
        is_running = any(slot.running for slot in self.slots.values())
        is_due = scheduler.ready or scheduler.postponed or self.turns.runs.steps.collecting
        return self.store.idle and not (is_due or is_running)

    @property
    def is_leaving(self) -> bool:
        """Whether the host has slots that are assigned to another host."""
        return bool(self._leaving)

    @property
    def asked_at(self) -> float:
        """See `StoreClient.asked_at`."""
        return self.store.asked_at

    def rests_until(self) -> float:
        """The time before which `tick` has nothing to do. Each event can make it earlier."""
        is_active = (
            self.ended is not None
            or self.turns.needs_ticks
            or self.awaited.needs_ticks
            or self.store.is_writing
            or self._confirmed
            or any(caller.respond is not None for caller in self._callers.values())
        )
        if is_active:
            return float("-inf")
        return min(self._viewed_at + VIEW_INTERVAL_S, self.turns.cache.next_eviction())

    def receive(self, request: Request, respond: Callable[[HostResponse], None]) -> None:
        """Take a caller's request. `respond` is called once, now or later."""
        caller = self._callers.get(request.caller) or self._add_caller(request.caller)
        if caller.respond is not None:
            self._respond(caller)  # to its last request
        caller.respond = respond
        caller.seen_at = self.turns.now
        if not caller.has_ended:
            for part in request.parts:
                self._take_calls(caller, part)
        if caller.replies or caller.moved or caller.has_ended:
            self._to_notify[caller] = None

    def on_event(self, event: Fields) -> None:
        """Take an event of the store. Events may be lost, repeated or late, so each is a hint."""
        if event == HOSTS_CHANGED or len(event) < 2:  # it names no slot and message
            self.refresh()
            return
        index, number, mail = MailEvent.parse(event)
        slot = self.slots.get(index)
        if slot is None:
            return
        # Below `needed`, it may be a message that an earlier owner has handled.
        is_next = number == slot.cursor + 1 and slot.cursor >= slot.needed
        if is_next and mail is not None:
            self._take_message(slot, number, mail)
        else:
            self._need_mail(slot, number)

    def refresh(self) -> None:
        """Read the slots again soon: events may have been missed."""
        self._viewed_at = float("-inf")

    def flush(self, now: float) -> None:
        """Send what can be sent. `now` is the time in seconds."""
        self.turns.now = now
        self.turns.runs.steps.is_island_full = OVER_QUOTA in self.full
        if self._leaving:
            self.turns.runs.steps.pass_on_results()  # they must not be lost with their slot
            is_overdue = any(handover.is_overdue for handover in self._leaving.values())
            for slot, handover in list(self._leaving.items()):
                handover.serves_nested = is_overdue
                self._drain(slot, now)
        if not self._changing and (self._to_release or self._to_claim):
            self._change_slots()
        # A view that is read during a claim or a release would be outdated by it.
        if not self._viewing and not self._changing and now - self._viewed_at >= VIEW_INTERVAL_S:
            self._viewing = True
            self._viewed_at = now
            self.store.load_view(self._on_view)
        for slot, answers in self._confirming.items():
            self.store.load_owner(slot, partial(self._on_owner, slot, answers))
        self._confirming = {}
        if self.turns.runs.live.arrived:
            self.turns.runs.live.flush(self._need_mail)
        scheduler = self.turns.scheduler
        unsent_bytes = self.store.unsent_bytes
        self.store.flush(now, scheduler.waited_s(now), self._has_room(now))
        if scheduler.tenants.windows and self.store.unsent_bytes < max(unsent_bytes, 1):
            scheduler.tenants.advance()  # a commit has left, or nothing waits for one
        callers = self._to_notify
        self._to_notify = {}
        for caller in callers:
            self._respond(caller)

    def tick(self, now: float) -> None:
        """Respond to requests that were held long enough, free memory, and `flush`. Work that is
        added here must be known to `rests_until`, or it can be a second late."""
        self.turns.now = now
        for caller in list(self._callers.values()):
            if now - caller.seen_at >= HOLD_S:
                self._respond(caller)
            if now - caller.seen_at >= CALLER_IDLE_S:
                self._drop_caller(caller)
        self._store_marks()
        self.awaited.tick()
        self.turns.tick()
        if self.is_stopping:
            self.turns.runs.note_held_results(self.turns.scheduler.running)
        self.flush(now)

    def _store_marks(self) -> None:
        """Commit the low-water marks that no reply has taken along, if they free stored replies."""
        streams = self._confirmed
        self._confirmed = {}
        for stream in streams:
            frees_replies = stream.stored_mark < min(stream.mark, stream.last_stored)
            if stream.loaded and self.store.level >= Feature.RECEIPTS:
                stream.is_receipt_due = _receipt_frees_replies(stream)
                frees_replies |= stream.is_receipt_due
            # A further commit would delay the release of a slot that is draining.
            if frees_replies and not (stream.slot.forgotten or stream.slot.draining):
                self.store.batch(stream.slot).replies.setdefault(stream, {})

    def _has_room(self, now: float) -> bool:
        """Whether to load more actors. Those in memory may stay busy, so others get a chance."""
        turns = self.turns
        if turns.scheduler.ready and turns.cache.is_full:
            if now - self._had_room_at < LOAD_INTERVAL_S or not turns.startable:
                return False
        self._had_room_at = now
        return True

    # -- calls --------------------------------------------------------------------------------

    def _add_caller(self, id: str) -> Caller:
        caller = Caller(id, self.turns.now, serial=self._first_serial)
        self._callers[id] = caller
        return caller

    def _stream_of(self, slot: Slot, id: str) -> Stream:
        stream = slot.streams.get(id)
        if stream is None:
            stream = Stream(self._callers.get(id) or self._add_caller(id), slot)
            slot.streams[id] = stream
            self._load_replies(stream, 0)
        return stream

    def _take_calls(self, caller: Caller, part: SlotCalls) -> None:
        slot = self.slots.get(part.slot)
        if slot is None:
            caller.moved.append(PROBE_KNOWN if part.slot == PROBE else part.slot)
            return
        stream = slot.streams.get(caller.id) or self._stream_of(slot, caller.id)
        freed_bytes = _raise_mark(stream, part.mark)
        if freed_bytes >= CONFIRM_BYTES or not part.calls:
            self._confirmed[stream] = None
        for call in part.calls:
            if call.number >= stream.next:
                stream.arrived[call.number] = call
            elif call.number == NOTE:
                self._take_note(stream, call)
            elif not call.key:  # the caller has its reply
                stream.replies.pop(call.number, None)
            elif call.number in stream.replies:  # the first reply may have been lost
                _add_reply(stream, call.number, stream.replies[call.number])
            # Any other copy is of a call in progress, whose reply is still to come.
        if part.last_message > slot.cursor:
            self._need_mail(slot, part.last_message)
        self._admit(stream)

    def _take_note(self, stream: Stream, note: WireCall) -> None:
        if note.method == RECEIPT:
            _take_receipt(stream, Receipt.unpack(note.payload))
            self._confirmed[stream] = None
        elif note.method == FIND_RUNS:
            actors = map(stream.slot.actors.get, pickle.loads(note.payload))
            keys = [actor.key for actor in actors if actor and actor.run]
            if keys:
                _add_reply(stream, NOTE, pickle.dumps(keys, 5))

    def _load_replies(self, stream: Stream, after: int) -> None:
        then = partial(self._on_replies, stream, after)
        self.store.load_replies(stream.slot, stream.caller.id, after, then)

    def _on_replies(self, stream: Stream, after: int, page: RepliesPage | None) -> None:
        if page is None:
            # Its replies are gone, so nothing shows which calls have run: rule "low-water mark".
            self._on_news([stream.caller.id], self.full)
            self.turns.placeholders.wake(stream)
            return
        last = maxsize - 1 if page.is_last else max(page.commits[-1].numbers)
        read = "replies", stream.caller.id, after, last
        self.store.note_read(stream.slot, read, len(page.commits))
        stream.loaded = page.is_last
        _raise_mark(stream, page.mark)
        stream.stored_mark = page.mark
        self._confirmed[stream] = None
        for commit in page.commits:
            if RECEIPT_NUMBER in commit.numbers:
                stream.stored_receipt = Receipt.unpack(commit.replies[0])
                _take_receipt(stream, stream.stored_receipt)
                continue
            stream.last_stored = max(stream.last_stored, *commit.numbers)
            for number, reply in zip(commit.numbers, commit.replies, strict=True):
                if number > stream.mark:
                    stream.replies[number] = reply
        if stream.loaded:
            self._admit(stream)
        else:
            self._load_replies(stream, last)

    def _admit(self, stream: Stream) -> None:
        """Give the next calls of a stream to their actors."""
        slot = stream.slot
        caller = stream.caller
        turns = self.turns
        # Without the stored replies, a call that an earlier owner has committed would run again.
        # Without the messages up to `needed`, it would overtake those of its caller.
        if not stream.loaded or slot.cursor < slot.needed or caller.has_ended:
            return
        if stream.next <= stream.receipt.last:
            stream.next = stream.receipt.next_open(stream.next)
        while stream.next in stream.arrived:
            call = stream.arrived.pop(stream.next)
            stream.next += 1
            if stream.next <= stream.receipt.last:
                stream.next = stream.receipt.next_open(stream.next)
            number, key, method, payload, lost_hosts, keyed, origin = call
            if not key:  # it only fills a gap in the numbers
                continue
            stream.open += 1
            if number in stream.replies:  # an earlier owner has committed it
                self._answer(stream, number, stream.replies[number])
                continue
            actor = turns.cache.get(slot, key, turns.now)
            turn = Turn(TurnKind.CALL, actor, number, method, payload, stream, keyed, origin)
            if lost_hosts >= SUSPICIOUS_AFTER or (caller.id, number) in slot.starts:
                since = lost_hosts - SUSPICIOUS_AFTER
                turn.blame = Blame(lost_hosts > 0, suspicious=True, suspected_losses=since)
            elif lost_hosts > 0:
                turn.blame = Blame(has_lost_host=True)
            if method in STOPPING:
                stop(turns, turn)
            else:
                turns.enqueue(turn)
        if turns.placeholders.waiting:
            turns.placeholders.wake(stream)

    def _answer(self, stream: Stream, number: int, reply: bytes) -> None:
        stream.open -= 1
        _subtract_pending(stream, len(reply))
        if number > stream.mark:
            stream.replies[number] = reply
            _add_reply(stream, number, reply)
            self._to_notify[stream.caller] = None

    def _respond(self, caller: Caller) -> None:
        """Respond to a caller, if one of its requests is held. It asks for any further replies."""
        respond = caller.respond
        if respond is None:
            return
        caller.respond = None
        replies = []
        size = 0
        for (index, number), reply in caller.replies.items():
            replies.append((index, number, reply))
            size += len(reply)
            if size >= RESPONSE_BYTES:
                break
        caller.replies = dict(islice(caller.replies.items(), len(replies), None))
        caller.reply_bytes -= size
        caller.serial += 1
        # A caller that learns of its end gives up its calls, so it first gets all their replies.
        has_ended = caller.has_ended and not caller.replies
        moved = caller.moved
        caller.moved = []
        respond(HostResponse(caller.serial, named(CallReply, replies), moved, has_ended))
        was_congested = caller.reply_bytes + size >= MAX_REPLY_BYTES
        if was_congested and caller.reply_bytes < MAX_REPLY_BYTES:
            self.turns.scheduler.review()

    def _drop_caller(self, caller: Caller) -> None:
        """Drop a caller from memory, unless the store does not know all about it yet."""
        streams = [
            slot.streams[caller.id] for slot in self.slots.values() if caller.id in slot.streams
        ]
        if any(stream.open or not (stream.loaded or caller.has_ended) for stream in streams):
            return
        placeholders = self.turns.placeholders
        if any(
            stream in placeholders.passed or stream in placeholders.waiting for stream in streams
        ):
            return
        del self._callers[caller.id]
        # If it calls again, it sees a gap, and so asks for any replies that it has missed.
        self._first_serial = max(self._first_serial, caller.serial + 1)
        for stream in streams:
            stream.arrived.clear()
            del stream.slot.streams[caller.id]

    # -- commits and queries ------------------------------------------------------------------

    def _on_commit(self, slot: Slot, batch: Batch, accepted: bool) -> None:
        if not accepted:  # later turns have built on it, so nothing in memory is valid
            self._forget(slot)
            return
        oldest = slot.batches.popleft()
        slot.committed = oldest.number
        for stream, replies in batch.replies.items():
            for number, reply in replies.items():
                self._answer(stream, number, reply)
        for then in batch.then:
            then()

    def _on_news(self, ended: list[str], full: dict[str, int]) -> None:
        self.full = full
        for id in ended:
            caller = self._callers.get(id)
            if caller is not None:
                caller.has_ended = True
                self._to_notify[caller] = None

    def _confirm(self, slot: Slot, answer: Callable[[], None]) -> None:
        self._confirming.setdefault(slot, []).append(answer)

    def _on_owner(self, slot: Slot, answers: list[Callable[[], None]], owner: Owner) -> None:
        # Another owner may have changed the actors since, so the answers could be stale: see the
        # rule "confirmed queries".
        if owner != Owner(self.id, slot.epoch):
            self._forget(slot)
            return
        for answer in answers:
            answer()

    # -- messages -----------------------------------------------------------------------------

    def _need_mail(self, slot: Slot, number: int) -> None:
        """Read the slot's messages up to this number, unless they have arrived."""
        if number > slot.cursor:
            slot.needed = max(slot.needed, number)
            if not slot.fetching:
                slot.fetching = True
                then = partial(self._on_mail, slot, slot.needed)
                self.store.load_mail(slot, slot.cursor, then)

    def _on_mail(self, slot: Slot, needed: int, page: MailPage) -> None:
        slot.fetching = False
        self._note_mail(slot, page)
        for number, mail in page.messages.items():
            self._take_message(slot, number, mail)
        if page.last_message is not None:
            slot.cursor = page.last_message  # the numbers that are missing were handled before
            if slot.needed == needed:  # a caller may know the numbers of a store that was retired
                slot.needed = min(needed, page.last_message)
        self._need_mail(slot, slot.needed)
        # Their calls may have waited for these messages. A placeholder can add a stream meanwhile.
        for stream in list(slot.streams.values()):
            self._admit(stream)
        if self.turns.runs.live.behind:
            self.turns.runs.live.on_mail(slot)

    def _note_mail(self, slot: Slot, page: MailPage) -> None:
        messages = page.messages.values()
        last = max(page.messages) if page.last_message is None else page.last_message
        signals = [mail.method for mail in messages].count(SIGNAL_RUN)
        size = sum([len(mail.payload) for mail in messages])
        read = "mail", slot.cursor, last, signals
        self.store.note_read(slot, read, len(messages) - signals, size)

    def _take_message(self, slot: Slot, number: int, mail: Mail) -> None:
        slot.cursor = number
        if self.store.level >= Feature.CHECKED_STATES:
            slot.unchecked_mail = number, mail
            if KEYED_MARK in mail.id:
                seen = checksum_of_mail(mail)
                self.store.note_read(slot, ("message", number), seen)
        turn = Turn(
            TurnKind.RUN_MESSAGE if mail.method in FOR_RUNS else TurnKind.MESSAGE,
            self.turns.cache.get(slot, mail.key, self.turns.now),
            number,
            mail.method,
            mail.payload,
            message_id=mail.id,
            attempts=mail.attempts,
            timer=FiredTimer(mail.timer_id, mail.timer_name) if mail.timer_id else None,
        )
        has_lost_host = number <= slot.last_at_crash
        suspicious = number <= slot.suspicious_until or (NO_CALLER, number) in slot.starts
        if has_lost_host or suspicious:
            turn.blame = Blame(has_lost_host, suspicious)
        if mail.method != BARRIER or self.turns.placeholders.take(turn):
            self.turns.enqueue(turn)

    # -- slots --------------------------------------------------------------------------------

    def _on_view(self, view: HostView | None) -> None:
        self._viewing = False
        if view is None:
            self._end(LookupError("the island has given up this host"))
            return
        self.full = view.full
        self._to_claim = []
        self._to_release = []
        for seen in view.slots:
            slot = self.slots.get(seen.slot)
            is_assigned = seen.assigned == self.id and not self.is_stopping
            if slot is None:
                # It may own a slot that it has forgotten. A new claim fences its old commits.
                if is_assigned and seen.owner in ("", self.id):
                    self._to_claim.append(seen.slot)
                elif seen.owner == self.id:
                    self._to_release.append(seen.slot)
            elif seen.epoch > slot.epoch:  # it was taken from this host
                self._forget(slot)
            elif seen.epoch == slot.epoch:  # a lower one was read before the claim
                self._need_mail(slot, seen.last_message)
                if is_assigned and slot in self._leaving:  # it was assigned back
                    del self._leaving[slot]
                    slot.draining = True  # so that its actors are advanced
                    self._set_draining(slot, False)
                elif not is_assigned and slot not in self._leaving:
                    self._leaving[slot] = Handover(slot, self.turns.now, self._drain_s)

    def _change_slots(self) -> None:
        """Release or claim slots that are not in memory."""
        is_release = bool(self._to_release)  # first, since another host waits for these
        if is_release:
            indices = self._to_release
            self._to_release = []
        else:
            indices = self._to_claim
            self._to_claim = []
        self._changing = True
        # The view that has listed them may be older than this host's last claim.
        indices = [index for index in indices if index not in self.slots]
        group = self.store.name
        change: Change[list[Fields] | None]
        if is_release:
            change = change_of(group, Store.release, self.id, indices)
        elif (watch := self.turns.idle_watch) is not None:
            change = change_of(group, Store.claim_and_watch, self.id, indices, watch.keep_ms)
        else:
            change = change_of(group, Store.claim_with_crashes, self.id, indices)
        self.store.change_slots(change, self._on_changed)

    def _on_changed(self, claimed: list[ClaimedSlot] | None) -> None:
        self._changing = False
        if claimed is None:
            self.refresh()
            return
        for claim in claimed:
            slot = Slot(
                claim.slot,
                claim.epoch,
                needed=0,
                suspicious_until=claim.suspicious_until,
                starts=dict(claim.starts),
                last_at_crash=claim.last_at_crash,
            )
            self.slots[slot.index] = slot
            self._need_mail(slot, claim.last_message)

    def _drain(self, slot: Slot, now: float) -> None:
        """Release a slot that is assigned to another host as soon as nothing is lost by that."""
        handover = self._leaving[slot]
        handover.update(now)
        if handover.is_over and not slot.batches:
            self.turns.runs.hand_over(slot)  # it may add a batch, which has to be committed first
        if handover.is_over and not slot.batches:
            self._forget(slot)
            self._to_release.append(slot.index)
        else:
            self._set_draining(slot, handover.is_paused)

    def _set_draining(self, slot: Slot, draining: bool) -> None:
        was_draining = slot.draining
        slot.draining = draining
        if was_draining and not draining:
            for actor in list(slot.actors.values()):
                self.turns.advance(actor)

    def _forget(self, slot: Slot) -> None:
        """Drop all about a slot. Its callers send their calls again, to whoever claims it."""
        slot.forgotten = True  # for the turns, commits and reads that are still in progress
        del self.slots[slot.index]
        self._leaving.pop(slot, None)
        self.turns.forget(slot)
        for stream in slot.streams.values():
            _subtract_pending(stream, stream.pending_bytes)
            stream.caller.moved.append(slot.index)
            self._to_notify[stream.caller] = None
        self.refresh()

    def _end(self, reason: Exception) -> None:
        self.ended = self.ended or reason
        for slot in list(self.slots.values()):
            self._forget(slot)


def _add_reply(stream: Stream, number: int, reply: bytes) -> None:
    """Have a reply sent, unless it is about to be."""
    caller = stream.caller
    name = (stream.slot.index, number)
    if name not in caller.replies:
        caller.replies[name] = reply
        caller.reply_bytes += len(reply)


def _subtract_pending(stream: Stream, size: int) -> None:
    size = min(size, stream.pending_bytes)  # only the replies of turns that have run were added
    stream.pending_bytes -= size
    stream.caller.reply_bytes -= size


def _take_receipt(stream: Stream, receipt: Receipt) -> None:
    """Drop the replies that a receipt covers, and ignore those calls from now on."""
    if receipt.size > stream.receipt.size:
        stream.receipt = receipt
    for by_number in (stream.replies, stream.arrived):
        for number in list(filter(stream.receipt.covers, by_number)):
            del by_number[number]


def _receipt_frees_replies(stream: Stream) -> bool:
    """Whether the store may have replies that only the stream's latest receipt covers."""
    receipt = stream.receipt
    stored = stream.stored_receipt
    if receipt.size <= stored.size or stream.mark >= min(receipt.last, stream.last_stored):
        return False
    return stream.last_stored > stored.last or any(map(receipt.covers, stored.unanswered))


def _raise_mark(stream: Stream, mark: int) -> int:
    """Drop the replies up to a low-water mark, and ignore those calls from now on. Returns the size
    of the replies."""
    if mark <= stream.mark:
        return 0
    replies = stream.replies
    arrived = stream.arrived
    size = 0
    numbers: Sequence[int] = range(stream.mark + 1, mark + 1)
    if len(numbers) > len(replies) + len(arrived):  # the first mark can be in the millions
        numbers = [number for number in (*replies, *arrived) if number <= mark]
    for number in numbers:
        size += len(replies.pop(number, b""))
        arrived.pop(number, None)
    stream.mark = mark
    stream.next = max(stream.next, mark + 1)
    return size
