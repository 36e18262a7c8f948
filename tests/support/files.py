"""Writes the files of a stored island, without Ray."""

import contextlib
import fcntl
import os
import sys
from pathlib import Path

from paxos_ray.core import Citizen, Entry, Government, Position
from paxos_ray.core.log import NOTHING
from paxos_ray.recording.files import safe_name
from paxos_ray.storage.file import CitizenFile, FileOwner, file_name
from paxos_ray.storage.journal import DiskChange

GOVERNED = Position(3, 0)
OWNER = FileOwner("a", "republic", "cookie", "shop", b"proof", b"about")


def store(
    storage: Path, island: str, id: str, voters: str = "abc", entries: int = 3, republic: str = "r"
) -> Path:
    """Write the file for citizen `id`, one of `voters`, and return its path."""
    half = len(voters) // 2 + 1
    citizens = {
        each: Citizen(id=each, cookie=_cookie_of(each), properties={"address": f"node of {each}"})
        for each in voters
    }
    government = Government(
        position=GOVERNED,
        majority=tuple(voters[:half]),
        minority=tuple(voters[half:]),
        acclimated=tuple(voters),
        arrived={each: Position(number, 0) for number, each in enumerate(voters, 1)},
        citizens=citizens,
    )
    log = [Entry(GOVERNED, NOTHING, 0, government)]
    for number in range(1, entries + 1):
        log.append(Entry(Position(3, number), log[-1].position, number, b"body"))
    path = storage / safe_name(island) / file_name(id, _cookie_of(id))
    file = CitizenFile(path, FileOwner(id, republic, _cookie_of(id), island, b"", b""))
    file.write([DiskChange(1, None, log, log[-1].position, None, government.ballot)])
    file.close()
    return path


def _cookie_of(id: str) -> str:
    return id.encode().hex() * 16


def open_files(folder: Path) -> list[str]:
    """Return the paths at or under `folder` that this process has open."""
    paths = []
    for descriptor in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):  # already closed, or not a file
            paths.append(_path_of(descriptor))
    return [path for path in paths if Path(path).is_relative_to(folder)]


def _path_of(descriptor: int) -> str:
    if sys.platform == "darwin":
        return os.fsdecode(fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(1024)).split(b"\0")[0])
    return os.readlink(f"/dev/fd/{descriptor}")
