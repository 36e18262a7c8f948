"""Corrupts files the way a failing disk does."""

import os
from pathlib import Path


def flip(path: Path, unnoticed: bool = False) -> None:
    """Flip the byte in the middle of a file. If `unnoticed` is true, preserve its mtime."""
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(before.st_size // 2)
        (byte,) = file.read(1)
        file.seek(before.st_size // 2)
        file.write(bytes([byte ^ 0xFF]))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns + (not unnoticed) * 10**9))
