"""List the islands stored on a node, and check or delete their files.

Other releases run this module's public functions as Ray tasks, so do not rename them or `Findings`.
"""

import contextlib
import shutil
from collections.abc import Collection
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from paxos_ray.storage.directory import FOUNDING, RESTORED, STORED, delete_ignore_file, delete_lock
from paxos_ray.storage.file import SUFFIX, CitizenFile, StoredLog, size_on_disk
from paxos_ray.storage.inventory import (
    NodeDirectory,
    StoredCitizen,
    citizen_paths,
    inspect_directory,
)
from paxos_ray.storage.large_values import CITIZEN_GLOB, files_in, folder_of, folders_in, is_intact
from paxos_ray.storage.locations import as_folder_error
from paxos_ray.storage.owner import OWNER, without_owner
from paxos_ray.storage.pairing import check_rows
from paxos_ray.wire.errors import StorageError

_MARKS = FOUNDING, RESTORED, STORED
_ISLAND_FILES = f"*{SUFFIX}", f"*{SUFFIX}-*", f"{CITIZEN_GLOB}{SUFFIX}.*", *_MARKS


def browse(storage: str, only: str | None, running: Collection[str]) -> dict[str, NodeDirectory]:
    """List each island's files under `storage` on this node, by subdirectory name.

    `only` restricts the result to one subdirectory. Files of the islands in `running` are not
    opened, because that would prevent a starting citizen from opening its own file. Raises
    `StorageError`.
    """
    root = Path(storage)
    with as_folder_error(root, "read"):
        folders = sorted(entry.name for entry in root.iterdir()) if root.is_dir() else []
        listings = {
            name: _list_without_opening(root / name)
            if name in running
            else inspect_directory(str(root / name), False)
            for name in folders
            if only in (None, name)
        }
    return {
        name: entry for name, entry in listings.items() if entry.citizens or folders_in(root / name)
    }


def _list_without_opening(directory: Path) -> NodeDirectory:
    files = citizen_paths(directory)
    return NodeDirectory(
        "", "", tuple(StoredCitizen(str(file), size_on_disk(file)) for file in files)
    )


class Findings(NamedTuple):
    """The result of checking a citizen's files.

    Attributes:
        problem: What is wrong with the citizen's own file, or None.
        intact: The IDs of the large values with an intact copy.
        damaged: The ID and path of each value that has only damaged copies.
    """

    problem: str | None
    intact: frozenset[str] = frozenset()
    damaged: tuple[tuple[str, str], ...] = ()


def examine(path: str) -> Findings:
    """Check a citizen's file and large values by reading them in full."""
    files = list(files_in(folder_of(Path(path))))
    intact = frozenset(id for id, file in files if is_intact(id, file))
    damaged = {id: str(file) for id, file in files if id not in intact}
    return Findings(fault(path), intact, tuple(damaged.items()))


def fault(path: str) -> str | None:
    """Read a citizen's file and state file, and describe any problem."""
    try:
        with contextlib.closing(CitizenFile(Path(path))) as file:
            if (problem := file.damage() or _gap(file.read())) is None:
                check_rows(file)
    except StorageError as error:
        return error.why
    return problem


def _gap(log: StoredLog) -> str | None:
    """Describe the first gap in the log, or return None if there is none."""
    accepted = () if log.register is None else log.register.entries
    for before, after in pairwise((*log.entries, *accepted)):
        if after.previous != before.position:
            return f"entries are missing between {before.position} and {after.position}"
    reflected = log.reflected
    if reflected is not None and not log.entries[0].previous <= reflected <= log.top:
        return f"the log does not continue the checkpoint at {reflected}"
    return None


def delete(directory: str) -> None:
    """Delete the citizen files in a directory, and then the directory if it is empty.

    Raises `StorageError` on failure or if a program has embedded the island.
    """
    path = Path(directory)
    with as_folder_error(path, "deleted"), without_owner(path):
        for file in [file for pattern in _ISLAND_FILES for file in path.glob(pattern)]:
            file.unlink(missing_ok=True)  # another node may share the disk
        delete_lock(directory)
        for folder in folders_in(path):
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(folder)
        delete_ignore_file(path)  # a copied directory may have had no lock file
        for file in sorted(path.glob(f"{OWNER}*"), reverse=True):  # delete the lock last
            file.unlink(missing_ok=True)
    with contextlib.suppress(OSError):
        path.rmdir()
