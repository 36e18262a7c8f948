"""The handle of replicated maps."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Generic

from paxos_ray.handles.local_copy import LocalCopy
from paxos_ray.handles.map_methods import Get, Increment, Transaction
from paxos_ray.handles.scan import scan_pages
from paxos_ray.handles.standard import Change, Query, StandardObject
from paxos_ray.machines.standard.map import Map as Machine
from paxos_ray.machines.standard.page_limit import PAGE_ENTRIES
from paxos_ray.machines.values.argument_kinds import V
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names


class Map(StandardObject, Generic[V]):
    """A replicated map from text keys to values, in the order of the keys. It has versions, times
    to live, keys that are deleted when the session that put them ends, and transactions.
    `Map[Order]` is the type of `island.map(name, of=Order)`."""

    __slots__ = ()

    machine = Machine
    _events_with_values = {"put": tuple[str, V, int]}  # noqa: RUF012 - a `ClassVar` of the base

    put = Change(Machine[V].put)
    put_if_absent = Change(Machine[V].put_if_absent)
    put_if_version = Change(Machine[V].put_if_version)
    compare_and_set = Change(Machine[V].compare_and_set)
    increment = Increment(Machine[V].increment)
    delete = Change(Machine[V].delete)
    delete_range = Change(Machine[V].delete_range)
    delete_prefix = Change(Machine[V].delete_prefix)
    touch = Change(Machine[V].touch)
    transaction = Transaction(Machine[V].transaction)

    get = Get[V](Machine[V].get)
    entry = Query(Machine[V].entry)
    contains = Query(Machine[V].contains)
    range = Query(Machine[V].range)
    prefix = Query(Machine[V].prefix)
    page = Query(Machine[V].page)
    count = Query(Machine[V].count)
    revision = Query(Machine[V].revision)

    def scan(
        self, prefix: str = "", *, timeout_s: Duration | None = None
    ) -> Iterator[tuple[str, V, int]]:
        """Iterate over `(key, value, version)` of the keys that begin with `prefix`, however large
        the map is. It reads one page at a time, and waits at most `timeout_s` seconds for each; so
        the pages may be of different moments. In a coroutine, use `page`."""
        return scan_pages(
            lambda cursor: self.page(prefix, cursor, timeout_s=timeout_s),
            lambda cursor: self.prefix(prefix, PAGE_ENTRIES, cursor, timeout_s=timeout_s),
        )

    def local_copy(self, *, timeout_s: Duration = 30.0) -> LocalCopy[V]:
        """A copy of the map in this process, which follows the map by itself and is read without a
        call. Waits until it is complete. In a coroutine, use `await
        asyncio.to_thread(stock.local_copy)`. Raises `TimedOut`, `IslandShutDown`, `WrongKind`."""
        return LocalCopy(self._without_type(), timeout_s, self._decode)


keep_names(__name__)
