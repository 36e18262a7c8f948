"""The handle for replicated sets."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.handles.standard import ChangeMethod, QueryMethod, StandardObject, scan_pages
from paxos_ray.machines.standard.base import PAGE_BYTES, PAGE_ENTRIES
from paxos_ray.machines.standard.set import Set as Machine
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import serve_names

_PageQuery = QueryMethod
"""A `Set.page` that a release up to 0.14 stored refers to this name."""


class Set[V = Any](StandardObject):
    """A replicated set that preserves insertion order.

    `island.set(name, of=Order)` returns a `Set[Order]`.

    Example:
        ```python
        tags = island.set("tags")
        tags.add_many(["new", "sale", "new"])
        print(tags.members())  # ['new', 'sale']
        ```
    """

    __slots__ = ()

    machine = Machine
    _events_with_values = dict.fromkeys(("added", "removed"), tuple[str, V])

    add = ChangeMethod(Machine[V].add)
    add_many = ChangeMethod(Machine[V].add_many)
    remove = ChangeMethod(Machine[V].remove)
    remove_many = ChangeMethod(Machine[V].remove_many)
    clear = ChangeMethod(Machine[V].clear)

    contains = QueryMethod(Machine[V].contains)
    size = QueryMethod(Machine[V].size)
    members = QueryMethod(Machine[V].members)
    page = QueryMethod(Machine[V].page)

    def scan(self, *, timeout_s: Duration | None = None) -> Iterator[V]:
        """Iterate over all values, one page at a time, like `Map.scan`.

        Args:
            timeout_s: Maximum time to wait for each page, in seconds. By default, waits forever.
        """
        return scan_pages(
            lambda cursor: self.page(PAGE_ENTRIES, cursor or 0, PAGE_BYTES, timeout_s=timeout_s)
        )

    def _encode_key(self, key: Any) -> Any:
        if self._value_type is None or key is None:
            return key
        return self._value_type.encode(key, "the key")

    def _decode_change(self, change: Change) -> Change:
        decoded = super()._decode_change(change)
        return change if decoded is change else replace(decoded, key=decoded.event[1])


serve_names(__name__)  # for methods that 0.3 to 0.5 pickled
