"""The handle of replicated sequences."""

from __future__ import annotations

from paxos_ray.handles.standard import Change, Query, StandardObject
from paxos_ray.machines.standard.sequence import Sequence as Machine
from paxos_ray.released_names import keep_names


class Sequence(StandardObject):
    """A replicated sequence: a source of unique numbers."""

    __slots__ = ()

    machine = Machine

    reserve = Change(Machine.reserve)
    advance = Change(Machine.advance)

    next = Query(Machine.next)


keep_names(__name__)
