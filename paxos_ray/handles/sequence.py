"""The handle for replicated sequences."""

from paxos_ray.handles.standard import ChangeMethod, QueryMethod, StandardObject
from paxos_ray.machines.standard.sequence import Sequence as Machine
from paxos_ray.released_names import keep_names


class Sequence(StandardObject):
    """A replicated source of unique numbers.

    Example:
        ```python
        invoices = island.sequence("invoices")
        print(invoices.reserve(10))  # 1
        print(invoices.reserve())  # 11
        ```
    """

    __slots__ = ()

    machine = Machine

    reserve = ChangeMethod(Machine.reserve)
    advance = ChangeMethod(Machine.advance)

    next = QueryMethod(Machine.next)


keep_names(__name__)
