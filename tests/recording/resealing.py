"""Changes a record so that its checksums do not show it."""

from collections.abc import Callable
from pathlib import Path

from paxos_ray.recording.files import seal

Change = Callable[[list[bytes]], list[bytes]]


def resealed(path: Path, change: Change) -> None:
    """Change the lines of a record and correct the checksums."""
    total, lines = 0, []
    for line in change([line.rpartition(b',"sum"')[0] for line in path.read_bytes().splitlines()]):
        tail, total = seal(line, total)
        lines.append(line + tail)
    path.write_bytes(b"".join(lines))
