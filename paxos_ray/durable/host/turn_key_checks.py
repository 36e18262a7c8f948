"""Decides which calls from other actors' methods must wait for a lookup of their turn key.

A lookup costs a read, and waits for the actor's earlier commits. It is unnecessary for a first
attempt's call, which nearly every call is. Such a call can still be a duplicate if it is resent, or
if it arrives after the same call from a later attempt. See `machines.actors.schema.turn_keys`.
"""

from collections import OrderedDict
from typing import Final

from paxos_ray.durable.data.protocol import Keyed
from paxos_ray.durable.host.slots import Slot, Turn
from paxos_ray.machines.actors.schema import turn_keys

TRUST_S: Final = 5.0
"""How long a calling host counts as a member of its group after a lookup has shown that it is."""

REMEMBER_S: Final = 60.0
"""How long a first attempt's calls are looked up after a call from a later attempt."""

_NEEDS_LOOKUP: Final = turn_keys.MAY_REPEAT | turn_keys.IS_CLEANUP | turn_keys.IS_SHARED


class TurnKeyChecks:
    """What a host has learned from its lookups of turn keys."""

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
