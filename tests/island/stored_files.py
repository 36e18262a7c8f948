"""Watches the files and the archive of an island on Ray."""

from pathlib import Path

from paxos_ray import Island, StorageError
from paxos_ray.storage.file import CitizenFile
from tests.support.soon import await_status


def files(directory: Path, name: str) -> list[Path]:
    return sorted((directory / name).glob("*.citizen"))


def is_free(path: Path) -> bool:
    """Whether the citizen's process has ended."""
    try:
        CitizenFile(path).close()
    except StorageError:
        return False
    return True


def await_archive(island: Island) -> None:
    """Wait until all that was written so far is archived."""
    top = max(citizen.applied or (0, 0) for citizen in island.status().citizens)
    await_status(island, lambda seen: (seen.archive.position or (0, 0)) >= top)
