"""The handle of replicated lists."""

from __future__ import annotations

from typing import Generic

from paxos_ray.handles.standard import Change, Query, StandardObject
from paxos_ray.machines.standard.list import List as Machine
from paxos_ray.machines.values.argument_kinds import V


class List(StandardObject, Generic[V]):
    """A replicated list. Values are added and removed at both ends, and those between can be
    replaced. `List[Order]` is the type of `island.list(name, of=Order)`."""

    __slots__ = ()

    machine = Machine
    _events_with_values = dict.fromkeys(("added", "removed", "set"), tuple[str, int, V])

    append = Change(Machine[V].append)
    extend = Change(Machine[V].extend)
    appendleft = Change(Machine[V].appendleft)
    pop = Change(Machine[V].pop)
    popleft = Change(Machine[V].popleft)
    set = Change(Machine[V].set)
    trim = Change(Machine[V].trim)
    clear = Change(Machine[V].clear)

    get = Query(Machine[V].get)
    items = Query(Machine[V].items)
    size = Query(Machine[V].size)
