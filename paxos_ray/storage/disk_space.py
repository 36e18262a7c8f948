"""A disk's space, whether it accepts writes, and whether its filesystem is volatile or shared.

The usable space is how much can be written before the disk counts as full.
"""

import os
import shutil
import tempfile
from pathlib import Path
from typing import NamedTuple

from paxos_ray.system.files import mounts, sync_open_file

RESERVE_BYTES = 128 << 20
"""The free space below which a disk counts as full.

A small disk reserves a tenth of its size instead. The reserve is for in-flight writes and
elections.
"""

TRIAL_BYTES = 1 << 20
"""How much `write_problem` writes. A citizen's write-ahead log alone grows to about this size."""

_SPARE_INODES = 50

MEMORY = ("tmpfs", "ramfs")
"""Filesystem types whose contents are lost on reboot."""

CONTAINER = ("overlay", "aufs", "fuse.fuse-overlayfs", "fuse-overlayfs")
"""Filesystem types that belong to a container and are deleted with it."""

IN_CONTAINER = "the files will be deleted with their container"
"""The start of the warning about a container filesystem."""

_SHARED = (
    *("nfs", "cifs", "smb", "ceph", "gluster", "lustre", "gpfs", "9p", "afs"),
    *("beegfs", "wekafs", "panfs", "fuse"),
)


class DiskState(NamedTuple):
    """A disk's size and free space, and any other reason why a directory on it is unusable."""

    total_bytes: int
    free_bytes: int
    problem: str = ""

    @property
    def reserve_bytes(self) -> int:
        """See `RESERVE_BYTES`."""
        return min(RESERVE_BYTES, self.total_bytes // 10)

    @property
    def usable_bytes(self) -> int:
        """The free bytes beyond the reserve. Negative if the reserve is in use."""
        return self.free_bytes - self.reserve_bytes

    @property
    def is_unusable(self) -> bool:
        """Whether the disk is full or the directory cannot be written."""
        return self.usable_bytes < 0 or bool(self.problem)


def usable_bytes(path: Path) -> int:
    """Return the free bytes beyond the reserve on the disk that contains `path`.

    The result is negative if the reserve is in use. Raises `OSError`.
    """
    total, _, free = shutil.disk_usage(path)
    return DiskState(total, free).usable_bytes


def usable_bytes_for(directory: str) -> int:
    """Return `usable_bytes` for a directory that may not exist yet.

    Other releases run this task by name.
    """
    return usable_bytes(_nearest_existing(directory))


def measure_disk(directory: Path, with_margin: bool = False) -> DiskState:
    """Return the state of a directory's disk without writing to it. Raises `OSError`.

    `with_margin` requires more free inodes than deleting a citizen's files would release.
    """
    total, _, free = shutil.disk_usage(directory)
    filesystem, problem = os.statvfs(directory), ""
    inodes = max(_SPARE_INODES, filesystem.f_files // 100) if with_margin else 1
    if filesystem.f_flag & os.ST_RDONLY:
        problem = "the filesystem is read-only"
    elif filesystem.f_files and filesystem.f_favail < inodes:  # some filesystems have no limit
        problem = "the filesystem has run out of inodes"
    elif not os.access(directory, os.W_OK):
        problem = "write permission is missing"
    return DiskState(total, free, problem)


def write_problem(directory: Path) -> str:
    """Write a temporary file and return why that failed, or "" if it succeeded.

    Unlike the free space, this also reveals an exhausted quota or a failing device.
    """
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(os.urandom(TRIAL_BYTES))  # a filesystem may compress zeros
            file.flush()
            sync_open_file(file.fileno())
    except OSError as error:
        return error.strerror or str(error)
    return ""


def probe_disk(directory: str, with_margin: bool) -> tuple[int, int, str]:
    """Return the fields of a `DiskState` for a directory that may not exist yet.

    See `measure_disk` for `with_margin`. Other releases run this task by name.
    """
    path = _nearest_existing(directory)
    total, free, problem = state = measure_disk(path, with_margin)
    # A trial write to a full disk could take the last space from a citizen.
    return total, free, problem if state.is_unusable else write_problem(path)


def _nearest_existing(directory: str) -> Path:
    path = Path(directory)
    return next(each for each in (path, *path.parents) if os.path.exists(each))


def is_shared(kind: str) -> bool:
    """Return whether multiple machines can mount one filesystem of this type."""
    return kind.startswith(_SHARED) and kind not in CONTAINER


def filesystem_of(path: str | Path) -> tuple[str, str]:
    """Return the type and source of a directory's filesystem.

    The directory does not have to exist yet. Both strings are empty if unknown.
    """
    real_path = os.path.realpath(path)
    best, result = "", ("", "")
    try:
        mounted = mounts()
    except OSError:
        return result
    for source, mount, kind in mounted:
        inside = real_path == mount or real_path.startswith(mount.rstrip("/") + "/")
        if inside and len(mount) >= len(best):
            best, result = mount, (kind, source)
    return result
