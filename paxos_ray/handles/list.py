"""The handle of replicated lists."""

from __future__ import annotations

from typing import Generic

from paxos_ray.handles.standard import ChangeMethod, QueryMethod, StandardObject
from paxos_ray.machines.standard.list import List as Machine
from paxos_ray.machines.values.argument_kinds import V


class List(StandardObject, Generic[V]):
    """A replicated list. Values are added and removed at both ends, and those between can be
    replaced. `List[Order]` is the type of `island.list(name, of=Order)`."""

    __slots__ = ()

    machine = Machine
    _events_with_values = dict.fromkeys(("added", "removed", "set"), tuple[str, int, V])

    append = ChangeMethod(Machine[V].append)
    extend = ChangeMethod(Machine[V].extend)
    appendleft = ChangeMethod(Machine[V].appendleft)
    pop = ChangeMethod(Machine[V].pop)
    popleft = ChangeMethod(Machine[V].popleft)
    set = ChangeMethod(Machine[V].set)
    trim = ChangeMethod(Machine[V].trim)
    clear = ChangeMethod(Machine[V].clear)

    get = QueryMethod(Machine[V].get)
    items = QueryMethod(Machine[V].items)
    size = QueryMethod(Machine[V].size)
