"""Shows whether a process has embedded the island in a directory. `embedding.ownership` takes the
lock that is tested here."""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from paxos_ray.wire.errors import StorageError

OWNER = ".owner"
"""The name of the file that the owner locks, and that describes it."""


def owner_problem(directory: Path) -> str | None:
    """Says which process has embedded the island in this directory; None if none has."""
    with suppress(OSError), (directory / OWNER).open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return _describe(file.read())
    return None


@contextmanager
def without_owner(directory: Path) -> Iterator[None]:
    """A context in which no process can embed the island in this directory. Raises `StorageError`
    if one has."""
    try:
        file = os.open(directory / OWNER, os.O_RDWR)
    except FileNotFoundError:
        yield
        return
    with open(file, "rb") as opened:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StorageError(directory, _describe(opened.read())) from None
        yield


def _describe(record: bytes) -> str:
    try:
        fields = json.loads(record)
        owner = f"process {fields['pid']} ({fields['command']})"
    except (ValueError, KeyError, TypeError):  # it has not written that yet
        owner = "a process"
    return f"{owner} has embedded this island: end that program, or call shutdown in it"
