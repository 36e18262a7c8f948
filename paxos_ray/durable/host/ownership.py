"""Keeps a host's slot ownership in sync with the store's assignments.

The store *assigns* each slot to a host, but the host *owns* the slot only after claiming it, which
it does once no other host owns it. A host periodically reads its *view*, which lists the assignee
and the owner of each relevant slot. If one of its slots is assigned to another host, it lets the
running turns finish and commit (see `handover`) and then releases the slot.

A view can be stale by the time it arrives. This is harmless, because the store checks every claim
and commit, and the next view corrects any mistakes.
"""

from collections.abc import Callable

from paxos_ray.durable.host.callers import Callers
from paxos_ray.durable.host.handover import Handover
from paxos_ray.durable.host.slot_mail import SlotMail
from paxos_ray.durable.host.slots import Slot
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import ClaimedSlot, HostView


class Ownership:
    """Adds and removes the `slots` of the host `id`.

    `refresh` requests a new view. A departing slot waits up to `drain_s` seconds for each running
    turn.
    """

    def __init__(
        self,
        id: str,
        slots: dict[int, Slot],
        turns: Turns,
        mail: SlotMail,
        callers: Callers,
        refresh: Callable[[], None],
        drain_s: float,
    ) -> None:
        self._id = id
        self._slots = slots
        self._turns = turns
        self._handovers = turns.handovers
        self._store = turns.store
        self._mail = mail
        self._callers = callers
        self._refresh = refresh
        self.drain_s = drain_s
        self.to_claim: list[int] = []
        self.to_release: list[int] = []
        self.is_changing = False
        """Whether a claim or a release is in progress. There is only one at a time."""

    def follow(self, view: HostView, is_stopping: bool) -> None:
        """Reconcile the slots in memory with a view. If `is_stopping`, hand over all of them."""
        self.to_claim = []
        self.to_release = []
        for seen in view.slots:
            slot = self._slots.get(seen.slot)
            is_assigned = seen.assigned == self._id and not is_stopping
            if slot is None:
                # The host may still own a slot that it forgot. A new claim fences its old commits.
                if is_assigned and seen.owner in ("", self._id):
                    self.to_claim.append(seen.slot)
                elif seen.owner == self._id:
                    self.to_release.append(seen.slot)
            elif seen.epoch > slot.epoch:  # the slot was taken from this host
                self.forget(slot)
            elif seen.epoch == slot.epoch:  # a view with a lower epoch predates the claim
                self._mail.read_until(slot, seen.last_message)
                if is_assigned and slot in self._handovers:  # it was assigned back
                    del self._handovers[slot]
                    self._resume(slot)
                elif not is_assigned and slot not in self._handovers:
                    self._handovers[slot] = Handover(slot, self._turns.now, self.drain_s)

    def send_change(self) -> None:
        """Release the slots in `to_release` or, if there are none, claim those in `to_claim`.

        Releases come first because another host is waiting for them.
        """
        self.is_changing = True
        store = self._store
        if self.to_release:
            indices = self._not_in_memory(self.to_release)
            self.to_release = []
            release = change_of(store.name, Store.release, self._id, indices)
            store.change_slots(release, self._on_changed)
        else:
            indices = self._not_in_memory(self.to_claim)
            self.to_claim = []
            watch = self._turns.idle_watch
            keep_ms = 0 if watch is None else watch.keep_ms
            claim = change_of(store.name, Store.claim_slots, self._id, indices, keep_ms=keep_ms)
            store.change_slots(claim, self._on_changed)

    def _not_in_memory(self, indices: list[int]) -> list[int]:
        # The view that listed these slots may predate this host's last claim.
        return [index for index in indices if index not in self._slots]

    def _on_changed(self, claimed: list[ClaimedSlot] | None) -> None:
        self.is_changing = False
        if claimed is None:  # a release, or a claim with an unknown outcome
            self._refresh()
            return
        for claim in claimed:
            slot = Slot(
                claim.slot,
                claim.epoch,
                needed=0,
                suspicious_until=claim.suspicious_until,
                starts=dict(claim.starts),
                last_at_crash=claim.last_at_crash,
                last_at_claim=claim.last_message,
            )
            self._slots[slot.index] = slot
            self._mail.read_until(slot, claim.last_message)

    def drain(self, now: float) -> None:
        """Release each reassigned slot as soon as that can be done without losing work."""
        self._turns.runs.steps.pass_on_results()  # results must not be lost with their slot
        # While one slot is overdue, all slots serve nested calls, because its turns may be waiting
        # for any of them.
        is_overdue = any(handover.is_overdue for handover in self._handovers.values())
        for slot, handover in list(self._handovers.items()):
            handover.serves_nested = is_overdue
            handover.update(now)
            if handover.is_over and not slot.batches:
                self._turns.runs.hand_over(slot)  # it may add a batch, which is committed first
            if handover.is_over and not slot.batches:
                self.forget(slot)
                self.to_release.append(slot.index)
            elif handover.is_paused:
                slot.draining = True
            elif slot.draining:
                self._resume(slot)

    def _resume(self, slot: Slot) -> None:
        """Allow a slot's actors to start turns again."""
        slot.draining = False
        for actor in list(slot.actors.values()):
            self._turns.advance(actor)

    def forget(self, slot: Slot) -> None:
        """Drop a slot's in-memory state. The next view determines whether to claim it again."""
        slot.forgotten = True  # for the turns, commits and reads that are still in progress
        del self._slots[slot.index]
        self._handovers.pop(slot, None)
        self._turns.forget(slot)
        self._callers.forget(slot)
        self._refresh()
