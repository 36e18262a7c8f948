"""The handle for replicated lists."""

from typing import Any

from paxos_ray.handles.standard import ChangeMethod, QueryMethod, StandardObject
from paxos_ray.machines.standard.list import List as Machine


class List[V = Any](StandardObject):
    """A replicated list that grows and shrinks at both ends.

    `island.list(name, of=Order)` returns a `List[Order]`.

    Example:
        ```python
        recent = island.list("recent")
        recent.extend(["rope", "tea", "salt"])
        print(recent.items(-2))  # ['tea', 'salt']
        ```
    """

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
