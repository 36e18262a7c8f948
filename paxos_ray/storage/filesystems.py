"""Finds the filesystem that holds a directory, and knows which types are volatile or shared."""

from __future__ import annotations

import os
from pathlib import Path

from paxos_ray.system import mounts

MEMORY = ("tmpfs", "ramfs")
"""The types of filesystems that a restart of the machine empties."""

CONTAINER = ("overlay", "aufs", "fuse.fuse-overlayfs", "fuse-overlayfs")
"""The types of a container's own filesystem, which is deleted with the container."""

IN_CONTAINER = "the files will be deleted with their container"
"""How a warning of such a filesystem begins."""

_SHARED = (
    *("nfs", "cifs", "smb", "ceph", "gluster", "lustre", "gpfs", "9p", "afs"),
    *("beegfs", "wekafs", "panfs", "fuse"),
)


def is_shared(kind: str) -> bool:
    """Whether several machines can mount one filesystem of this type."""
    return kind.startswith(_SHARED) and kind not in CONTAINER


def filesystem_of(path: str | Path) -> tuple[str, str]:
    """The type and the source of the filesystem that has this directory, or will have it. Both are
    empty if they are unknown."""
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
