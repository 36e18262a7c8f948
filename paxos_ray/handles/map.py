"""The handle for replicated maps."""

from collections.abc import Iterator
from typing import Any

from paxos_ray.handles.local_copy import LocalCopy
from paxos_ray.handles.map_methods import Get, MapIncrement, Transaction
from paxos_ray.handles.standard import ChangeMethod, QueryMethod, StandardObject, scan_pages
from paxos_ray.machines.standard.map import Map as Machine
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names, serve_names


class Map[V = Any](StandardObject):
    """A replicated map from string keys to values, ordered by key.

    It supports versions, times to live (TTLs), transactions, and ephemeral keys, which are deleted
    when the session that wrote them ends. `island.map(name, of=Order)` returns a `Map[Order]`.

    Example:
        ```python
        stock = island.map("stock")
        stock.put("rope", 3)
        print(stock.get("rope"))  # 3
        ```
    """

    __slots__ = ()

    machine = Machine
    _events_with_values = {"put": tuple[str, V, int]}  # noqa: RUF012 - a `ClassVar` of the base

    put = ChangeMethod(Machine[V].put)
    put_if_absent = ChangeMethod(Machine[V].put_if_absent)
    put_if_version = ChangeMethod(Machine[V].put_if_version)
    compare_and_set = ChangeMethod(Machine[V].compare_and_set)
    increment = MapIncrement(Machine[V].increment)
    delete = ChangeMethod(Machine[V].delete)
    delete_range = ChangeMethod(Machine[V].delete_range)
    delete_prefix = ChangeMethod(Machine[V].delete_prefix)
    touch = ChangeMethod(Machine[V].touch)
    transaction = Transaction(Machine[V].transaction)

    get: Get[V] = Get(Machine[V].get)
    entry = QueryMethod(Machine[V].entry)
    contains = QueryMethod(Machine[V].contains)
    range = QueryMethod(Machine[V].range)
    prefix = QueryMethod(Machine[V].prefix)
    page = QueryMethod(Machine[V].page)
    count = QueryMethod(Machine[V].count)
    revision = QueryMethod(Machine[V].revision)

    def scan(
        self, prefix: str = "", *, timeout_s: Duration | None = None
    ) -> Iterator[tuple[str, V, int]]:
        """Iterate over `(key, value, version)` tuples, however large the map is.

        The map is read one page at a time, so pages may reflect different points in time. In a
        coroutine, use `page` instead.

        Args:
            prefix: Include only keys that start with this prefix. By default, includes all keys.
            timeout_s: Maximum time to wait for each page, in seconds. By default, waits forever.
        """
        return scan_pages(lambda cursor: self.page(prefix, cursor, timeout_s=timeout_s))

    def local_copy(self, *, timeout_s: Duration = 30.0) -> LocalCopy[V]:
        """Return an in-process copy of the map that is updated in the background.

        Reading the copy does not call the island. This method blocks until the copy is complete. In
        a coroutine, use `await asyncio.to_thread(stock.local_copy)`.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Raises:
            TimedOut: The copy was not complete in time.
            IslandShutDown: The island was shut down.
            WrongKind: The name belongs to another kind of object.
        """
        return LocalCopy(self._without_type(), timeout_s, self._decode)


keep_names(__name__)


serve_names(__name__)  # for methods that 0.3 to 0.5 pickled
