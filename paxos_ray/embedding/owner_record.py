"""The file `OWNER` in an island's directory says which process has it, and how to reach that."""

from __future__ import annotations

import json
import os
import socket
import sys
from pathlib import Path
from typing import NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.wire.version import __version__

FORMAT = 1

PROTOCOL = 1
"""The version of the calls that commands make through an owner's socket."""

_RECORD_BYTES = 4_096  # always this many, so that a full disk does not keep it from changing
_MAX_NAME_LENGTH = 64
_MAX_SESSIONS = 48


class Owner(NamedTuple):
    """The process that has a directory, or had it last."""

    pid: int = 0
    group: int = 0
    """The id of the process group."""
    machine: str = ""
    command: str = ""
    """The name of its script, without the arguments: those can have passwords."""
    release: str = ""
    protocol: int = 0
    is_visitor: bool = False
    """Whether it is a command, which leaves when a program wants the directory."""
    is_ending: bool = False
    """Whether the last program has begun an orderly stop, or was asked to by a signal. Its end is
    then no death of its hosts and steps."""
    token: str = ""
    """Makes the key of its socket; empty while it does not listen."""
    socket_path: str = ""
    """Where it listens, on a system without abstract sockets."""
    sessions: tuple[Position, ...] = ()
    """The sessions of commands, which the next owner does not end."""
    grace_s: float = 0.0
    """The owner's grace period. A program that waits for the owner to stop allows for it."""

    def __str__(self) -> str:
        if not self.pid:
            return "another process"
        where = "" if self.machine == _machine() else f" on {self.machine}"
        return f"process {self.pid} ({self.command}){where}"


def this_process() -> Owner:
    """The fields that describe this process."""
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
    """Replace the content of the open file. Raises `OSError`."""
    fields = owner._replace(sessions=owner.sessions[-_MAX_SESSIONS:])._asdict()
    if not owner.grace_s:  # the record is then exactly that of 0.15
        del fields["grace_s"]
    record = json.dumps({"format": FORMAT, **fields})
    os.pwrite(file, record.ljust(_RECORD_BYTES - 1).encode() + b"\n", 0)


def read_owner(file: int) -> Owner:
    """The content of the open file. Fields that are missing or damaged have their defaults: the
    file is not synced, and the island does not depend on it. Raises `OSError`."""
    try:
        fields = dict(json.loads(os.pread(file, _RECORD_BYTES, 0)))
        sessions = tuple(Position(*map(int, name)) for name in fields.pop("sessions", ()))
    except (ValueError, TypeError):
        return Owner()
    known = {
        name: fields[name]
        for name, default in Owner._field_defaults.items()
        if type(fields.get(name)) is type(default)
    }
    return Owner(**known, sessions=sessions)


def _machine() -> str:
    return socket.gethostname()[:_MAX_NAME_LENGTH]
