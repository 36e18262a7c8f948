"""Decides whether the files in a folder may run as an embedded island.

An island must never run in two places. Its citizen may run alone only if its file shows that no
other citizen exists or was requested. The file is authoritative: as the only voter, the citizen
stored each new target size and government before any other citizen received the state. If the
citizen has moved away, the folder has no citizen file but keeps the `STORED` marker.

A copy of a folder is indistinguishable from the original unless the original has an archive.
"""

import os
import tempfile
import warnings
from collections.abc import Sequence
from pathlib import Path

from paxos_ray.island.stored_launch import latest_options
from paxos_ray.storage.directory import FOUNDING, LOCK, STORED
from paxos_ray.storage.disk_space import CONTAINER, IN_CONTAINER, MEMORY, filesystem_of, is_shared
from paxos_ray.storage.file import delete_files
from paxos_ray.storage.inventory import (
    RestartPlan,
    StoredCitizen,
    citizen_paths,
    describe_file,
    plan_restart,
)
from paxos_ray.storage.locations import as_folder_error
from paxos_ray.storage.owner import OWNER
from paxos_ray.system.files import sync_to_disk
from paxos_ray.wire.errors import MissingFiles, NotStored, SharedDisk, StorageError

_DOCKER_DESKTOP_MOUNT = "fakeowner"  # the filesystem type of a host folder in a container


def check_before_locking(directory: Path) -> None:
    """Raise `StorageError` if citizens on Ray have moved out of this directory.

    Through release 0.14, they leave only their lock file behind. After locking, it would look like
    an owner's.
    """
    with as_folder_error(directory):
        if (directory / LOCK).exists() and not (directory / OWNER).exists():
            if not citizen_paths(directory):
                raise _moved_away(directory)


def own_files(directory: Path) -> list[StoredCitizen]:
    """Return the citizen files in a directory that this process owns.

    Deletes files left by an interrupted first start.
    """
    files = [describe_file(path) for path in citizen_paths(directory)]
    is_new = (directory / FOUNDING).exists() and not (directory / STORED).exists()
    if not is_new or any(file.governments or file.unfinished for file in files):
        return files
    for file in files:
        delete_files(Path(file.path))
    return []


def plan_alone(name: str, directory: Path, files: Sequence[StoredCitizen]) -> RestartPlan | None:
    """Return the plan for restarting the only citizen from these files.

    Returns None if the directory is free for a new island. Raises `StorageError` if the island
    could also be running elsewhere.
    """
    plan = plan_restart(name, files)
    if plan is None:
        if (directory / STORED).exists():
            raise _moved_away(directory)
        return None
    if (doubt := _why_not_alone(plan)) is not None:
        storage = str(directory.parent)
        raise StorageError(
            directory,
            f"island {name!r} cannot be embedded, because it could then run twice: {doubt}. Start "
            f"it on Ray with paxos_ray.launch({name!r}, storage={storage!r}). To move it into a "
            "single process, take a backup there and pass it to embed as from_backup, with "
            "hold=False and another folder. If you no longer need its data, shut it down and "
            "delete this folder",
        )
    return plan


def _why_not_alone(plan: RestartPlan) -> str | None:
    """Explain why the island may have other citizens, or return None if it cannot."""
    governments = [plan.government, *(each for f in plan.returning for each in f.governments)]
    ids = {id for government in governments for id in government.citizens}
    if len(ids) > 1:
        return f"it has {len(ids)} citizens"
    if len(plan.returning) != 1:
        return "its citizen's file is not in this folder"
    for file in plan.unusable:
        is_restore_mark = file.unfinished and not file.size
        if not is_restore_mark:
            return f"{Path(file.path).name} may belong to a later citizen, but {file.problem}"
    if (options := latest_options(plan)) is None:
        return "the record of its size is damaged"
    target = options[1]
    most = target.citizens if target.autoscale is None else target.autoscale.maximum
    if most > 1:
        return (
            f"it was configured to grow to {most} citizens on Ray and may have done so (if not, "
            "launch it with citizens=1 and shut it down to clear this)"
        )
    return None


def not_stored(name: str, directory: Path) -> MissingFiles:
    """Return the error for a missing island when creating one is not allowed."""
    return MissingFiles(
        f"island {name!r} has no files in {directory}, and create=False (--no-create) forbids "
        "starting an empty one. Check the path and that its volume is mounted. If the files are "
        "lost, restore a backup. For a first start, omit the option"
    )


def _moved_away(directory: Path) -> StorageError:
    return StorageError(
        directory,
        "an island was stored here, but its files are gone. If it was launched on Ray, its "
        "citizens are on other nodes now: take a backup there and pass it to embed as "
        "from_backup, with hold=False and another folder. To start an empty island, delete this "
        "folder",
    )


def mark_founding(directory: Path) -> None:
    """Mark the files written from now on as disposable until `mark_stored` is called."""
    (directory / FOUNDING).touch(0o600)


def mark_stored(directory: Path, sync: bool) -> None:
    """Record that an island has been stored in this directory."""
    if not (directory / STORED).exists():
        mark_founding(directory)
        os.replace(directory / FOUNDING, directory / STORED)
        if sync:
            sync_to_disk(directory)


def check_filesystem(directory: str, sync: bool) -> None:
    """Warn the caller of `embed` if the files may be lost or locking may not work.

    Raises `StorageError` if synced files would be in memory. Files in the temporary directory are
    not expected to last.
    """
    kind, source = filesystem_of(directory)
    if is_shared(kind):
        warnings.warn(
            f"{directory} is on a filesystem that machines can share ({kind}, {source}). Unless "
            "it supports locks and honors fsync, the island can run twice or lose writes: use a "
            "local disk",
            SharedDisk,
            stacklevel=3,
        )
    elif kind == _DOCKER_DESKTOP_MOUNT:
        warnings.warn(
            f"{directory} is on a Docker Desktop bind mount ({kind}), where file locks are "
            "reported to be unreliable. Without them, the island can run twice and damage its "
            "files: use a named volume",
            SharedDisk,
            stacklevel=3,
        )
    elif kind in CONTAINER or (sync and kind in MEMORY):
        if Path(directory).resolve().is_relative_to(Path(tempfile.gettempdir()).resolve()):
            return
        if kind in MEMORY:
            raise StorageError(
                directory,
                f"this is in memory ({kind}): use a folder on a disk. If the island only needs to "
                "outlive its process, use the temporary directory, or storage_sync=False",
            )
        text = f"{IN_CONTAINER}: {directory} ({kind}). Use a disk or a volume"
        warnings.warn(text, NotStored, stacklevel=3)
