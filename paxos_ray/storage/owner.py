"""The `OWNER` file, which says who has embedded an island's directory and how to reach it.

`embedding.ownership` takes the lock that this module tests.
"""

import fcntl
import json
import os
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.retry import Deadline
from paxos_ray.system.files import opened
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.version import __version__

OWNER = ".owner"
"""The name of the file that the owner locks and describes itself in."""

LEAVING_TIMEOUT_S = 30.0
"""How long a process has to give up the island. It may need to read a long log."""

FORMAT = 1

PROTOCOL = 1
"""The version of the calls that commands make through an owner's socket."""

_RECORD_BYTES = 4_096  # fixed size, so updates work even on a full disk
_MAX_NAME_LENGTH = 64
_MAX_SESSIONS = 48
_RETRY_DELAY_S = 0.02


class Owner(NamedTuple):
    """A directory's current or most recent owner process."""

    pid: int = 0
    group: int = 0
    """The process group ID."""
    machine: str = ""
    command: str = ""
    """The script name. Arguments are omitted because they may contain passwords."""
    release: str = ""
    protocol: int = 0
    is_visitor: bool = False
    """Whether the owner is a command, which yields the directory to any waiting program."""
    is_ending: bool = False
    """Whether the last program started an orderly shutdown or was signaled to.

    If so, its exit does not count as a crash of its hosts and steps.
    """
    token: str = ""
    """The seed for the socket key. Empty while the owner is not listening."""
    socket_path: str = ""
    """The socket's path, on systems without abstract sockets."""
    sessions: tuple[Position, ...] = ()
    """Command sessions, which the next owner leaves open."""
    grace_s: float = 0.0
    """The owner's grace period, which a waiting program adds to its timeout."""

    def __str__(self) -> str:
        if not self.pid:
            return "another process"
        where = "" if self.machine == _machine() else f" on {self.machine}"
        return f"process {self.pid} ({self.command}){where}"


def this_process() -> Owner:
    """Return an `Owner` that describes this process."""
    script = Path(sys.argv[0] if sys.argv else "")
    spec = getattr(sys.modules.get("__main__"), "__spec__", None)
    program = script.name
    if program == "__main__.py":
        program = spec.parent if spec and spec.parent else script.parent.name
    if program in ("", "-", "-c"):
        program = "python"
    return Owner(
        os.getpid(), os.getpgrp(), _machine(), program[:_MAX_NAME_LENGTH], __version__, PROTOCOL
    )


def write_owner(file: int, owner: Owner) -> None:
    """Overwrite the record in the open file. Raises `OSError`."""
    fields = owner._replace(sessions=owner.sessions[-_MAX_SESSIONS:])._asdict()
    if not owner.grace_s:  # keeps the record identical to 0.15's
        del fields["grace_s"]
    record = json.dumps({"format": FORMAT, **fields})
    os.pwrite(file, record.ljust(_RECORD_BYTES - 1).encode() + b"\n", 0)


def read_owner(file: int) -> Owner:
    """Read the record from the open file. Raises `OSError`.

    Missing or corrupt fields take their defaults: the file is not fsynced, and the island does not
    depend on it.
    """
    try:
        fields = dict(json.loads(os.pread(file, _RECORD_BYTES, 0)))
        sessions = tuple(Position(*map(int, name)) for name in fields.pop("sessions", ()))
    except ValueError, TypeError:
        return Owner()
    known = {
        name: fields[name]
        for name, default in Owner._field_defaults.items()
        if type(fields.get(name)) is type(default)
    }
    return Owner(**known, sessions=sessions)


def _machine() -> str:
    return socket.gethostname()[:_MAX_NAME_LENGTH]


def owner_problem(directory: Path) -> str | None:
    """Describe the process that has embedded this directory's island, if any."""
    with suppress(OSError), opened(directory / OWNER) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return _describe(file)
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
    with open(file, "rb"):
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StorageError(directory, _describe(file)) from None
        yield


@contextmanager
def without_visitors(directory: Path) -> Iterator[None]:
    """Prevent commands from opening this directory's embedded island during the block.

    If a command already has the island open, first wait for it to leave. Does nothing if the
    directory holds no embedded island on this machine.
    """
    with ExitStack() as claim:
        with suppress(OSError), opened(directory / OWNER) as file:
            folder = claim.enter_context(opened(directory))
            fcntl.flock(folder, fcntl.LOCK_SH)  # see `embedding.ownership.is_wanted`
            patience = Deadline(LEAVING_TIMEOUT_S)
            while owner_problem(directory) and read_owner(file).is_visitor and not patience.expired:
                time.sleep(_RETRY_DELAY_S)
        yield


def _describe(file: int) -> str:
    return f"{read_owner(file)} has embedded this island: end that program, or call shutdown in it"
