"""Detect whether a process has embedded the island in a directory.

`embedding.ownership` takes the lock that this module tests.
"""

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
"""The name of the file that the owner locks and describes itself in."""

LEAVING_TIMEOUT_S = 30.0
"""How long a process has to give up the island. It may need to read a long log."""

_RETRY_DELAY_S = 0.02


def owner_problem(directory: Path) -> str | None:
    """Describe the process that has embedded this directory's island, if any."""
    with suppress(OSError), (directory / OWNER).open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return _describe(file.read())
    return None


@contextmanager
def without_owner(directory: Path) -> Iterator[None]:
    """Prevent any process from embedding this directory's island during the block.

    Raises `StorageError` if one already has.
    """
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
    """Prevent commands from opening this directory's embedded island during the block.

    If a command already has the island open, first wait for it to leave. Does nothing if the
    directory holds no embedded island on this machine.
    """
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
    except ValueError, KeyError, TypeError:
        return False


def _describe(record: bytes) -> str:
    try:
        fields = json.loads(record)
        owner = f"process {fields['pid']} ({fields['command']})"
    except ValueError, KeyError, TypeError:  # the owner has not written its record yet
        owner = "a process"
    return f"{owner} has embedded this island: end that program, or call shutdown in it"
