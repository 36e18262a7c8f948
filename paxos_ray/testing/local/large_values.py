"""The large values of an island in this process."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

from paxos_ray.client.interfaces import RemoteCall
from paxos_ray.wire.large_values import Content


class CompletedCall:
    """See `client.interfaces.RemoteCall`. It has its result already."""

    def __init__(self, result: Any) -> None:
        self._result = result

    def future(self) -> Future[Any]:
        """See `RemoteCall`."""
        made: Future[Any] = Future()
        made.set_result(self._result)
        return made

    def wait(self, timeout_s: float | None = None) -> Any:
        """See `RemoteCall`."""
        return self._result


class LocalKeepers:
    """See `client.interfaces.ValueStores`. All values are kept as long as the island."""

    def __init__(self, citizen: str) -> None:
        self._citizens = (citizen,)
        self._pieces: dict[str, dict[int, bytes]] = {}

    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """See `Keepers`."""
        return self._citizens, self._citizens

    def keep(
        self, ids: Sequence[str], content: Content, number: int, piece: bytes
    ) -> dict[str, RemoteCall]:
        """See `Keepers`."""
        self._pieces.setdefault(content.id, {})[number] = piece
        return {id: self.has(id, content) for id in ids}

    def has(self, id: str, content: Content) -> RemoteCall:
        """See `Keepers`."""
        return CompletedCall(len(self._pieces.get(content.id, ())) == content.pieces)

    def read(self, id: str, content: Content, number: int) -> RemoteCall:
        """See `Keepers`."""
        return CompletedCall(self._pieces.get(content.id, {}).get(number))
