"""Tracks a host's queued *nested* calls: calls made by other actors' methods.

The calling method holds a thread and its own actor until it receives the reply. Anything that
delays a nested call therefore delays other actors too, and can lead to a deadlock. The host
prioritizes everything ahead of the call. If it runs out of threads anyway, it rejects nested calls
one by one until its turns make progress again.
"""

from paxos_ray.durable.host.slots import Slot, Turn
from paxos_ray.durable.host.turns.failures import failure
from paxos_ray.durable.host.turns.suspicious_turns import SuspiciousTurns
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.machines.errors import MachineError, TurnCancelled


class NestedCalls:
    """The nested calls among a host's `turns`, until they leave their actors' queues."""

    def __init__(self, turns: TurnControl, suspicious: SuspiciousTurns) -> None:
        self._turns = turns
        self._store = turns.store
        self._suspicious = suspicious
        self.queued: dict[Turn, None] = {}

    def add(self, call: Turn) -> None:
        """Track a call that joined its actor's queue, and prioritize everything ahead of it."""
        actor = call.actor
        self.queued[call] = None
        actor.nested += 1
        self._store.hurry(actor.key)
        self._suspicious.release(actor)  # the isolated turn may be the caller
        if actor.turn is not None and actor.nested == 1:
            self._turns.scheduler.hurry(actor.turn)

    def remove(self, call: Turn) -> None:
        """Stop tracking a call that left its actor's queue."""
        del self.queued[call]
        call.actor.nested -= 1

    def forget(self, slot: Slot) -> None:
        """Drop the calls to a forgotten slot."""
        for call in [each for each in self.queued if each.actor.slot is slot]:
            del self.queued[call]

    def refuse(self, call: Turn, error: MachineError) -> None:
        """Fail a queued call, unless it is about to run."""
        if call in self.queued and (call.actor.turn or call.actor.run):
            self._turns.discard(call.actor, {call: failure(error)}.get)

    def tick(self) -> None:
        """If the host is stuck, fail a call that cannot get a thread.

        This lets the methods that are waiting for the call release their threads.
        """
        scheduler = self._turns.scheduler
        call = scheduler.call_to_refuse(self._turns.now)
        if call is None:
            return
        error = TurnCancelled(
            f"{call.method} was not run: {len(scheduler.running):,} methods wait or run in "
            "its host, which has no more threads. Add hosts, or use send instead of nested calls"
        )
        if call is call.actor.turn or call.actor.is_copy:  # it has left the queue
            self._turns.abort(call, failure(error))
        else:
            self.refuse(call, error)
