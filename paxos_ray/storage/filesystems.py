"""Identify a directory's filesystem and whether it is volatile or shared."""

import os
from pathlib import Path

from paxos_ray.system.files import mounts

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
