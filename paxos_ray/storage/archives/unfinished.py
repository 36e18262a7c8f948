"""Marks the folder of a restore that is still uploading its state to a new archive.

Each attempt creates an island with a new cluster id. Without the marker, the next attempt would
reject the archive as another island's."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from paxos_ray.storage.archives.layout import LOG, ArchiveFolder, files
from paxos_ray.storage.locations import delete, names_in, write_bytes
from paxos_ray.wire.errors import StorageError

_PREFIX = "unfinished-restore-"


def mark_unfinished(url: str, republic: str) -> None:
    """Record that the island with this cluster id has not started yet. Raises `StorageError`."""
    write_bytes(f"{url}/{_PREFIX}{republic}", b"")


def clear_unfinished(url: str) -> None:
    """Delete the markers of all attempts. One that remains is void once its island writes a log."""
    with suppress(StorageError):
        delete([f"{url}/{name}" for name in names_in(url) if name.startswith(_PREFIX)])


def are_unfinished(url: str, folders: Sequence[ArchiveFolder]) -> bool:
    """Whether interrupted restores left all these folders. Raises `StorageError`."""
    names = names_in(url)
    return all(
        _PREFIX + folder.republic in names and all(file.kind != LOG for file in files(folder))
        for folder in folders
    )
