"""The large values in an archive. All islands that have written there share one folder for them.

`value_files` describes their files. When the island no longer refers to a value, an empty file
`<name>.<time>.unused` records the time, so that the value can be deleted with the last moment that
needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import UTC, datetime

from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.storage.backups.value_files import (
    KEY_SUFFIX,
    key_file_of,
    value_name,
    write_naming_key,
    writing_value,
)
from paxos_ray.storage.locations import delete, names_in, write_bytes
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

    def __init__(self, url: str, encryption: Encryption | None = None) -> None:
        self._encryption = encryption
        self._folder = values_in(url)
        names = names_in(self._folder)
        self._ids = {name for name in names if "." not in name}
        self._unused = {name.partition(".")[0]: name for name in names if name.endswith(_UNUSED)}
        self._key_files = {name for name in names if name.endswith(KEY_SUFFIX)}
        if encryption is not None:
            own_key_file = encryption.id + KEY_SUFFIX
            if own_key_file not in self._key_files:
                write_naming_key(self._folder, encryption)
            self._key_files.discard(own_key_file)

    def keep(self, content: Content) -> bool:
        """Record that the island refers to this value. Returns whether the archive has it."""
        name = value_name(content.id, self._encryption)
        if name in self._unused:
            delete([self._folder + self._unused.pop(name)])
        return name in self._ids

    def write(self, content: Content, source: PieceSource) -> bool:
        """Add a value, if the source has an intact copy. Returns whether the archive has the value
        now."""

        def copied() -> Iterator[bytes]:
            for number in range(content.pieces):
                if (piece := source(content, number)) is None:
                    return
                write(piece)
                yield piece

        name = value_name(content.id, self._encryption)
        with suppress(_Incomplete):
            with writing_value(self._folder + name, self._encryption) as write:
                if digest_of(copied()) != content.id:
                    raise _Incomplete
            self._ids.add(name)
        return name in self._ids

    def prune(self, referenced: Collection[str], earliest: datetime) -> None:
        """Mark the values whose ids are no longer `referenced` as unused, and delete those that
        were unused before `earliest`."""
        now = int(datetime.now(UTC).timestamp())
        in_use = {value_name(id, self._encryption) for id in referenced}
        for id in sorted(self._ids - in_use):
            name = self._unused.get(id)
            if name is None:
                name = f"{id}.{now}{_UNUSED}"
                write_bytes(self._folder + name, b"")
                self._unused[id] = name
            elif int(name.split(".")[1]) < earliest.timestamp():
                delete([self._folder + id, self._folder + name])
                self._ids.remove(id)
                del self._unused[id]
        unused_keys = self._key_files.difference(map(key_file_of, self._ids))
        delete([self._folder + name for name in sorted(unused_keys)])
        self._key_files -= unused_keys
