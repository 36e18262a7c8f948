"""How much can be written to a disk before it counts as full."""

from __future__ import annotations

import shutil
from pathlib import Path

RESERVE_BYTES = 128 << 20
"""A disk with less free space counts as full. A small disk reserves a tenth of its size instead.
The reserve is for writes that are under way, and for elections."""


def usable_bytes(path: Path) -> int:
    """The free bytes beyond the reserve on the disk that has this path; negative if the reserve is
    in use. Raises `OSError`."""
    total, _, free = shutil.disk_usage(path)
    return free - min(RESERVE_BYTES, total // 10)


def usable_bytes_for(directory: str) -> int:
    """The `usable_bytes` of a directory that need not exist yet. Other releases run this task by
    its name."""
    path = Path(directory)
    return usable_bytes(next(each for each in (path, *path.parents) if each.exists()))
