"""An archive's large values, in one directory shared by all of its islands.

See `value_files` for the file format. When the island stops referring to a value, an empty
`<name>.<time>.unused` file records the time so that the value can be deleted along with the last
restore point that needs it.
"""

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

type PieceSource = Callable[[Content, int], bytes | None]
"""Returns the numbered piece of a value, or None if the source does not have it."""


class _Incomplete(Exception):
    """Pieces are missing or do not match the value's digest."""


def values_in(archive: str) -> str:
    """Return the URL of an archive's large-value directory, with a trailing slash."""
    return f"{archive.rstrip('/')}/values/"


class ArchivedValues:
    """The large values in the archive at `url`, listed at construction time.

    All methods can raise `StorageError`.
    """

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
        """Mark a value as in use and return whether the archive contains it."""
        name = value_name(content.id, self._encryption)
        if name in self._unused:
            delete([self._folder + self._unused.pop(name)])
        return name in self._ids

    def write(self, content: Content, source: PieceSource) -> bool:
        """Add a value if the source's copy is intact. Returns whether it is now archived."""
        name = value_name(content.id, self._encryption)
        if self.upload(content, source):
            self._ids.add(name)
        return name in self._ids

    def upload(self, content: Content, source: PieceSource) -> bool:
        """Write a value without updating the listing, which makes it thread-safe."""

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
            return True
        return False

    def prune(self, referenced: Collection[str], earliest: datetime) -> None:
        """Mark unreferenced values as unused, and delete expired ones.

        `referenced` contains the IDs still in use. A value expires if it became unused before
        `earliest`.
        """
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
