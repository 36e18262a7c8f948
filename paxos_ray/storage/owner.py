"""Shows whether a process has embedded the island in a directory. `embedding.ownership` takes the
lock that is tested here."""

from __future__ import annotations

import fcntl
import json
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import StorageError

OWNER = ".owner"
"""The name of the file that the owner locks, and that describes it."""

LEAVING_TIMEOUT_S = 30.0
"""The time for a process that makes way. It may first have to read a long log."""

_RETRY_DELAY_S = 0.02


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


@contextmanager
def without_visitors(directory: Path) -> Iterator[None]:
    """A context in which no command opens the embedded island in this directory, if this machine
    has one there. It begins when a command that has opened it has left."""
    with ExitStack() as claim:
        with suppress(OSError), (directory / OWNER).open("rb", buffering=0) as file:
            claim.callback(os.close, folder := os.open(directory, os.O_RDONLY))
            fcntl.flock(folder, fcntl.LOCK_SH)  # see `embedding.ownership.is_wanted`
            patience = Deadline(LEAVING_TIMEOUT_S)
            while owner_problem(directory) and _is_visitor(file) and not patience.expired:
                time.sleep(_RETRY_DELAY_S)
        yield


def _is_visitor(file: BinaryIO) -> bool:
    file.seek(0)
    try:
        return json.load(file)["is_visitor"] is True
    except (ValueError, KeyError, TypeError):
        return False


def _describe(record: bytes) -> str:
    try:
        fields = json.loads(record)
        owner = f"process {fields['pid']} ({fields['command']})"
    except (ValueError, KeyError, TypeError):  # it has not written that yet
        owner = "a process"
    return f"{owner} has embedded this island: end that program, or call shutdown in it"
