"""The large values in an archive. All islands that have written there share one folder for them.

A value's file has its id as the name. When the island no longer refers to it, an empty file
`<id>.<time>.unused` records the time, so that the value can be deleted with the last moment that
needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import UTC, datetime

from paxos_ray.storage.locations import delete, names_in, write_bytes, writing
from paxos_ray.wire.large_values import Content, digest_of

_UNUSED = ".unused"

PieceSource = Callable[[Content, int], bytes | None]
"""Returns the piece of a value that has this number; None if the source lacks it."""


class _Incomplete(Exception):
    """Pieces are missing, or do not match the value's digest."""


def values_in(archive: str) -> str:
    """The URL of the folder with the large values of this archive, ending with a slash."""
    return f"{archive.rstrip('/')}/values/"


class ArchivedValues:
    """The large values in the archive at `url`, as listed when this object is made. All methods
    raise `StorageError`."""

    def __init__(self, url: str) -> None:
        self._folder = values_in(url)
        names = names_in(self._folder)
        self._ids = {name for name in names if "." not in name}
        self._unused = {name.partition(".")[0]: name for name in names if name.endswith(_UNUSED)}

    def keep(self, content: Content) -> bool:
        """Record that the island refers to this value. Returns whether the archive has it."""
        if content.id in self._unused:
            delete([self._folder + self._unused.pop(content.id)])
        return content.id in self._ids

    def write(self, content: Content, source: PieceSource) -> bool:
        """Add a value, if the source has an intact copy. Returns whether the archive has the value
        now."""

        def copied() -> Iterator[bytes]:
            for number in range(content.pieces):
                if (piece := source(content, number)) is None:
                    return
                file.write(piece)
                yield piece

        with suppress(_Incomplete):
            with writing(self._folder + content.id) as path, path.open("wb") as file:
                if digest_of(copied()) != content.id:
                    raise _Incomplete
            self._ids.add(content.id)
        return content.id in self._ids

    def prune(self, referenced: Collection[str], earliest: datetime) -> None:
        """Mark the values whose ids are no longer `referenced` as unused, and delete those that
        were unused before `earliest`."""
        now = int(datetime.now(UTC).timestamp())
        for id in sorted(self._ids.difference(referenced)):
            name = self._unused.get(id)
            if name is None:
                name = f"{id}.{now}{_UNUSED}"
                write_bytes(self._folder + name, b"")
                self._unused[id] = name
            elif int(name.split(".")[1]) < earliest.timestamp():
                delete([self._folder + id, self._folder + name])
                self._ids.remove(id)
                del self._unused[id]
