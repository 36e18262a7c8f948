"""Mark the directory of a restore that is still uploading to a new archive.

Each attempt creates an island with a new cluster ID and uploads its state. Without the marker, the
next attempt would reject the archive as another island's.
"""

from collections.abc import Sequence
from contextlib import suppress

from paxos_ray.storage.archives.layout import LOG, ArchiveFolder, files
from paxos_ray.storage.locations import delete, names_in, write_bytes
from paxos_ray.wire.errors import StorageError

_PREFIX = "unfinished-restore-"


def mark_unfinished(url: str, republic: str) -> None:
    """Record that the island with this cluster ID has not started yet.

    Raises `StorageError`.
    """
    write_bytes(f"{url}/{_PREFIX}{republic}", b"")


def clear_unfinished(url: str) -> None:
    """Delete the markers from all attempts.

    A leftover marker is ignored once its island writes a log.
    """
    with suppress(StorageError):
        delete([f"{url}/{name}" for name in names_in(url) if name.startswith(_PREFIX)])


def are_unfinished(url: str, folders: Sequence[ArchiveFolder]) -> bool:
    """Return whether all of these directories were left by interrupted restores.

    Raises `StorageError`.
    """
    names = names_in(url)
    return all(
        _PREFIX + folder.republic in names and all(file.kind != LOG for file in files(folder))
        for folder in folders
    )
