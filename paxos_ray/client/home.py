"""Pickles that refer to "this island" instead of naming it.

Durable actor state, messages and code can contain handles. Handles stored this way contain no
secret, and still work after the island is restored under a different name.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from paxos_ray.machines.classes.running_method import in_replicated_method


class IslandId(NamedTuple):
    """Tells apart the islands that one process uses, since each folder has its own names.

    `location` is an embedded island's real path or a gateway's URL, and empty for other islands. It
    is never stored, because a folder can be moved.
    """

    name: str
    location: str = ""

    @property
    def place(self) -> str:
        """The location for messages, without a URL's `?ca=`, which may hold a misplaced secret."""
        return self.location.partition("?ca=")[0]

    def __str__(self) -> str:
        return f"{self.name!r} in {self.place}" if self.location else repr(self.name)


class IslandClient:
    """A `Client`, or an object that finds one when it is used.

    Reading these attributes never connects.
    """

    island: str
    """The island's name."""

    island_id: IslandId
    """Identifies the island. Compare this instead of the name."""


gateway_checks: dict[IslandId, Callable[[IslandId], Any]] = {}
"""For each attached gateway, a function that returns its client if it serves the given island.

Otherwise, it returns False, or None while the gateway is still expected to identify itself.
"""

own_gateways: dict[IslandId, dict[IslandId, Any]] = {}
"""The clients that those functions have returned, by island and gateway."""


class OwnIslands(dict[IslandId, bool]):
    """Tells whether an ID refers to the island `own`, on which this process runs actors.

    A worker may share a module with its web servers, and so call its own island through a gateway.
    Such handles keep their ID and their connection, but follow the rules for the own island. This
    is a dict so that the usual case costs no call. A lookup may briefly await a gateway's greeting,
    and returns None if that is still expected.
    """

    def __init__(self, own: IslandId) -> None:
        super().__init__({own: True})
        self._own = own

    def __missing__(self, island: IslandId) -> bool | None:
        check = gateway_checks.get(island) if island.name == self._own.name else None
        client = False if check is None else check(self._own)
        if client:
            own_gateways.setdefault(self._own, {})[island] = client
        return client and True


def is_same_island(one: IslandClient, other: IslandClient) -> bool:
    """Return whether the handles of two clients can be equal."""
    if in_replicated_method():  # a replay must agree, even after the folder was moved
        return one.island == other.island
    return one.island_id == other.island_id


home: ContextVar[Any] = ContextVar("paxos_ray home", default=None)
"""While this is set to a client, clients of the same island are pickled as `home_client`."""


def home_client() -> Any:
    """Return the client in `home`. Pickles refer to this function by name."""
    client = home.get()
    if client is None:
        raise TypeError(
            "this value has a handle that only the durable actors of its island can use"
        )
    return client
