"""A durable actor host, implemented as a pure object without threads, network or clock.

A group's keys are divided into *slots*, each of which belongs to one host at a time. A host loads
the actors in its slots from the group's *store*, schedules their turns, and commits the outcomes to
the store in batches. The host itself keeps no durable state. Whenever it is unsure about a slot, it
*forgets* the slot: it drops all of the slot's in-memory state, and the next owner starts from the
store.

`Host` connects the following parts and is the entry point for the driver, which is either
`durable.runtime` or the simulator:

- `callers` admits calls and returns their replies.
- `slot_mail` reads the slots' messages from the store.
- `turns` runs calls and messages as actor turns, and `runs` adds workflows on top.
- `ownership` claims and releases slots.
- `store_client` sends the reads and commits for all the other parts.

The following rules ensure that each call and message changes its actor exactly once. Comments cite
them by name.

- *Fencing.* A host claims a slot with an entry that increments the slot's *epoch*, and only then
  reads the slot's state. The store rejects commits from other epochs, and the host then forgets the
  slot. It is therefore always safe to take a slot from a host that only appeared dead.
- *Gapless commits.* The commits in an epoch are numbered, and only the next one is accepted,
  because some can be lost when a session ends while later ones still arrive. A host that does not
  know a commit's outcome forgets the slot and claims it again.
- *Checked states.* The first commit after an actor is read includes a checksum of the state that
  was read. A replica with a different state rejects the commit, so a corrupted replica cannot make
  a host overwrite the others. Reads of items, replies and journals are checked the same way.
- *Output commit.* No reply or message is sent before its commit.
- *Atomic acknowledgement.* A message is removed by the commit of the turn that handled it.
- *Numbered calls.* A caller numbers its calls to a slot, and the host admits only the next one. A
  call is never admitted twice, and a committed call receives its stored reply.
- *Low-water mark.* A caller's mark is the number up to which it has received all replies. The
  commit that stores the mark drops those replies, and calls up to the mark are ignored. When the
  caller's session ends, its marks are dropped and its calls are rejected.
- *Receipts.* An unanswered call holds back the mark. The caller then confirms later replies with a
  receipt. As with the mark, those replies are dropped and their calls are ignored.
- *Placeholders.* An actor never handles a message before the sender's earlier calls. If those calls
  are unanswered, the sender first posts a placeholder that names them. See `placeholders`.
- *Kept calls.* The sender also posts a copy of each of those calls, in case its process exits
  before they run. If a call is lost anyway, the messages behind it become dead letters.
- *Creations first.* A call finds its actor missing only if a read that started after the call
  arrived shows no waiting creation. See `current_mail`.
- *Late eviction.* An actor stays in memory until its turns are committed.
- *Confirmed queries.* A query is answered after its actor's earlier commits, and after a later
  linearizable read shows that the epoch is still current. If the query loads its actor, that read
  can serve as the confirmation.
- *Consistent items.* A turn reads collection items from the store only after its actor's earlier
  commits, and only in its own epoch. A query that was overtaken by later turns runs again.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.protocol import BATCH_BYTES, HostResponse, IslandPort, Request
from paxos_ray.durable.host.callers import Callers
from paxos_ray.durable.host.hosted_code import HostedCode
from paxos_ray.durable.host.ownership import Ownership
from paxos_ray.durable.host.slot_mail import SlotMail
from paxos_ray.durable.host.slots import Actor, Batch, Slot, Stream
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.awaited import AwaitedActors
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.machines.actors.schema.answers import (
    HOSTS_CHANGED,
    NEW_ACTOR,
    HostView,
    MailEvent,
    NewActorEvent,
    Owner,
)
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.values.paged_snapshot import Fields

VIEW_INTERVAL_S: Final = 1.0
"""How often a host reads its *view*, the store's list of its slots, in case it missed an event."""

LOAD_INTERVAL_S: Final = 1.0
"""How often more actors are loaded while the cache is full of actors that are ready to run."""


class Host:
    """The host `id` of the group `name`.

    The driver forwards requests and events, and runs the turns that `turns.next` returns. The host
    only buffers the results so that they can be batched into one commit or response. The driver
    must therefore call `flush` after each request, event or turn. It must also call `tick` several
    times a second, except before the time that `rests_until` returns.
    """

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
        """The reason this host must shut down, if any."""
        self.full: dict[str, int] = {}
        """The groups that cannot accept more messages, plus `OVER_QUOTA` if the island is full.

        See `IslandServices.full`.
        """
        self.slots: dict[int, Slot] = {}
        """The slots that the host owns, by index."""
        self.is_stopping = False
        """Whether the host is handing over all its slots, although no other host will take them."""
        self.view_interval_s = VIEW_INTERVAL_S
        """How often the view is read.

        A driver can increase this if it calls `refresh` after the island's state changes.
        """
        self._unconfirmed: dict[Slot, list[Callable[[], None]]] = {}  # see `_confirm`
        self._had_room_at = 0.0
        self._viewed_at = -inf
        self._is_viewing = False

        store = StoreClient(
            name, id, island, self._on_commit, self._on_news, self._end, batch_bytes
        )
        self.store = store
        self.turns = Turns(store, settings, code, self._answer, self._confirm, self._stream_of)
        self.awaited = AwaitedActors(self.turns)
        self._mail = SlotMail(self.turns, self._after_mail)
        self._callers = Callers(self.slots, self.turns, self._mail)
        self.large_calls = self._callers.large
        self._ownership = Ownership(
            id, self.slots, self.turns, self._mail, self._callers, self.refresh, settings.drain_s
        )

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
        return bool(self.turns.handovers)

    @property
    def has_released_all(self) -> bool:
        """Whether the host has no slots, and is neither claiming nor releasing any."""
        ownership = self._ownership
        return not (self.slots or ownership.to_release or ownership.is_changing)

    def actor(self, key: str) -> Actor | None:
        """Return the actor with this encoded key if it is in memory."""
        slot = self.slots.get(slot_of(key))
        return None if slot is None else slot.actors.get(key)

    def rests_until(self) -> float:
        """Return the time until which `tick` has nothing to do. Any event can move it earlier."""
        is_active = (
            self.ended is not None
            or self.turns.needs_ticks
            or self.awaited.needs_ticks
            or self.store.is_writing
            or self._callers.needs_ticks
        )
        if is_active:
            return -inf
        return min(self._viewed_at + self.view_interval_s, self.turns.cache.next_eviction())

    def receive(self, request: Request, respond: Callable[[HostResponse], None]) -> None:
        """Handle a caller's request. `respond` is called once, either now or later."""
        self._callers.receive(request, respond)

    def on_event(self, event: Fields) -> None:
        """Handle a store event. Events may be lost, duplicated or late, so they are only hints."""
        if event in (HOSTS_CHANGED, RETIRED):  # the next view shows the effect on this host
            self.refresh()
            return
        if event[0] == NEW_ACTOR:
            new = NewActorEvent._make(event[1:])
            if (slot := self.slots.get(new.slot)) is not None:
                self.store.on_new_actor(slot, new)
            return
        index, number, mail = MailEvent.parse(event)
        if (slot := self.slots.get(index)) is not None:
            self._mail.on_published(slot, number, mail)

    def refresh(self) -> None:
        """Read the view again soon: events may have been missed."""
        self._viewed_at = -inf

    def stop(self, drain_s: float | None = None) -> None:
        """Hand over all slots. `drain_s` overrides the setting of that name."""
        self.is_stopping = True
        if drain_s is not None:
            self._ownership.drain_s = drain_s
        self.refresh()

    def flush(self, now: float) -> None:
        """Send the claims, reads, commits and responses that are due. `now` is in seconds."""
        turns = self.turns
        store = self.store
        ownership = self._ownership
        turns.now = now
        turns.runs.steps.is_island_full = OVER_QUOTA in self.full
        if turns.handovers:
            ownership.drain(now)
        # A view read during a claim or release would already be stale.
        if not ownership.is_changing:
            if ownership.to_release or ownership.to_claim:
                ownership.send_change()
            elif not self._is_viewing and now - self._viewed_at >= self.view_interval_s:
                self._is_viewing = True
                self._viewed_at = now
                store.load_view(self._on_view)
        for slot, answers in self._unconfirmed.items():
            store.load_owner(slot, partial(self._on_owner, slot, answers))
        self._unconfirmed = {}
        if turns.current_mail.arrived:
            turns.current_mail.flush(self._mail.read_until)

        scheduler = turns.scheduler
        unsent_before = store.unsent_bytes
        store.flush(now, scheduler.waited_s(now), self._has_room(now))
        # Give each tenant its next few turns once a commit is sent or there is nothing to commit.
        if scheduler.tenants.windows:
            if store.unsent_bytes < unsent_before or not store.unsent_bytes:
                scheduler.tenants.advance()
        if self._callers.to_notify:
            self._callers.flush()

    def tick(self, now: float) -> None:
        """Do time-based work, then call `flush`.

        `rests_until` must account for any work added here. Otherwise the work can be up to
        `view_interval_s` late.
        """
        self.turns.now = now
        self._callers.tick(now)
        self.awaited.tick()
        self.turns.tick()
        if self.is_stopping:
            self.turns.runs.note_held_results(self.turns.scheduler.running)
        self.flush(now)

    def _has_room(self, now: float) -> bool:
        """Return whether to load more actors.

        A host with a full cache first runs the turns that are ready. Those actors could stay busy
        forever, so the host occasionally loads others anyway.
        """
        turns = self.turns
        if turns.scheduler.ready and turns.cache.is_full:
            if now - self._had_room_at < LOAD_INTERVAL_S or not turns.startable:
                return False
        self._had_room_at = now
        return True

    # -- store responses ----------------------------------------------------------------------

    def _on_commit(self, slot: Slot, batch: Batch, accepted: bool) -> None:
        if not accepted:  # later turns built on this commit, so nothing in memory is valid
            self._ownership.forget(slot)
            return
        oldest = slot.batches.popleft()
        slot.committed = oldest.number
        for stream, replies in batch.replies.items():
            for number, reply in replies.items():
                self._callers.answer(stream, number, reply)
        for then in batch.then:
            then()

    def _on_news(self, ended_callers: list[str], full: dict[str, int]) -> None:
        """Handle the updates that the store piggybacks on every commit response."""
        self.full = full
        if ended_callers:
            self._callers.on_ended(ended_callers)

    def _on_view(self, view: HostView | None) -> None:
        self._is_viewing = False
        if view is None:
            self._end(LookupError("the island has given up this host"))
            return
        self.full = view.full
        self._ownership.follow(view, self.is_stopping)

    def _on_owner(self, slot: Slot, answers: list[Callable[[], None]], owner: Owner) -> None:
        # Another owner may have changed the actors in the meantime, so the results could be stale.
        if owner != Owner(self.id, slot.epoch):
            self._ownership.forget(slot)
            return
        for answer in answers:
            answer()

    def _end(self, reason: Exception) -> None:
        self.ended = self.ended or reason
        for slot in list(self.slots.values()):
            self._ownership.forget(slot)

    # -- callbacks for `Turns` and `SlotMail`, which are created before `Callers` -------------

    def _confirm(self, slot: Slot, answer: Callable[[], None]) -> None:
        """Call `answer` once a read that starts later shows that the host still owns the slot.

        This is the rule "confirmed queries". All of a slot's queries until the next `flush` share
        one read.
        """
        self._unconfirmed.setdefault(slot, []).append(answer)

    def _answer(self, stream: Stream, number: int, reply: bytes) -> None:
        self._callers.answer(stream, number, reply)

    def _stream_of(self, slot: Slot, id: str) -> Stream:
        return self._callers.stream_of(slot, id)

    def _after_mail(self, slot: Slot) -> None:
        """Resume the calls and live queries that were waiting for a slot's messages."""
        for stream in list(slot.streams.values()):  # a placeholder can add a stream meanwhile
            self._callers.admit(stream)
        if self.turns.current_mail.behind:
            self.turns.current_mail.on_mail(slot)
