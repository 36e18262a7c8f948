"""Where a citizen without storage keeps its large values."""

# `ValueFiles` documents the methods.
# ruff: noqa: D102

from collections.abc import Hashable, Iterable, Iterator
from functools import partial
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.transport.large_values import put_piece
from paxos_ray.wire.large_values import Content, parts_of


class ObjectStore:
    """Keeps pieces in Ray's object store as objects owned by this process.

    Ray spills them to disk when the store is full. See `ValueFiles` for the methods.
    """

    def __init__(self) -> None:
        self._drafts: dict[str, dict[int, Any]] = {}  # ID -> piece number -> reference
        self._values: dict[str, dict[int, Any]] = {}

    def ids(self) -> list[str]:
        return list(self._values)

    def version(self, id: str) -> Hashable | None:
        pieces = self._values.get(id)
        return None if pieces is None else pieces[0].binary()

    def write(self, content: Content, number: int, piece: bytes) -> None:
        self._drafts.setdefault(content.id, {})[number] = put_piece(piece)

    def written(self, content: Content) -> Iterator[bytes]:
        return (_get(self._drafts[content.id][number]) for number in range(content.pieces))

    def complete(self, content: Content) -> None:
        self._values[content.id] = self._drafts.pop(content.id)

    def abandon(self, id: str) -> None:
        self._drafts.pop(id, None)

    def stored(self, content: Content) -> Iterator[bytes]:
        return (self.read(content, number) for number in range(content.pieces))

    def read(self, content: Content, number: int) -> bytes:
        return _get(self._values[content.id][number])

    def read_parts(self, content: Content, spans: Iterable[tuple[int, int]]) -> list[bytes]:
        return parts_of(content, spans, partial(self.read, content))

    def use_spare(self, id: str) -> bool:
        return False

    def make_private(self, content: Content) -> None:
        pass

    def delete(self, id: str) -> None:
        self.abandon(id)
        self._values.pop(id, None)


def _get(reference: Any) -> bytes:
    """Fetch a piece. Raise `LookupError` if Ray lost it."""
    try:
        piece: bytes = ray.get(reference)
    except RayError as error:
        raise LookupError(str(error)) from error
    return piece
