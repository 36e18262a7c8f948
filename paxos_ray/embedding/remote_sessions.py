"""Records which sessions belong to other processes, so that they survive a change of owner.

A new owner ends all other sessions, since those belonged to its predecessor. A command has a few
seconds to reconnect. A client's session stays until it expires, as on Ray: ending it early would
take the locks of a client that is merely slow, and leave the outcome of its calls unknown."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

from paxos_ray.core.position import Position
from paxos_ray.embedding.ownership import Ownership
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.machines import encode_close
from paxos_ray.storage.owner import OWNER

CLIENTS = f"{OWNER}.clients"
"""The file that lists the sessions of clients. The owner's record is too small for them."""

FORMAT = 1


class RemoteSessions:
    """The open sessions of commands and clients, initially those that the last owner recorded."""

    def __init__(self, ownership: Ownership, server: EmbeddedServer) -> None:
        self._ownership = ownership
        self._server = server
        state = server.citizen.state
        with state.lock:
            still_open = set(state.applied_log.replica.session_names())
        self.of_commands = frozenset(ownership.predecessor.sessions)
        self._of_clients = read_sessions(ownership.directory)
        self._record(self.of_commands & still_open, self._of_clients & still_open)

    def add(self, name: Position, is_client: bool) -> None:
        """Record a new session of a client, or else of a command."""
        if is_client:
            self._record(self.of_commands, self._of_clients | {name})
        else:
            self._record(self.of_commands | {name}, self._of_clients)

    def end(self, names: frozenset[Position]) -> None:
        """End these sessions, which releases their locks."""
        for name in names:
            self._server.ask("write", (encode_close(name),), lambda *_: None)
        self._record(self.of_commands - names, self._of_clients - names)

    def _record(self, of_commands: frozenset[Position], of_clients: frozenset[Position]) -> None:
        self._server.remote_sessions = of_commands | of_clients
        if of_commands != self.of_commands:
            self.of_commands = of_commands
            self._ownership.note(sessions=tuple(sorted(of_commands)))
        if of_clients != self._of_clients:
            self._of_clients = of_clients
            write_sessions(self._ownership.directory, of_clients)


def read_sessions(directory: Path) -> frozenset[Position]:
    """Read the sessions of clients. A missing or damaged file counts as empty."""
    try:
        names = json.loads((directory / CLIENTS).read_bytes())["sessions"]
        return frozenset(Position(*map(int, name)) for name in names)
    except (OSError, ValueError, KeyError, TypeError):
        return frozenset()


def write_sessions(directory: Path, names: frozenset[Position]) -> None:
    """Replace the list atomically. It needs no fsync, since no client survives a reboot."""
    draft = directory / f"{CLIENTS}.new"
    with suppress(OSError):  # at worst, the next owner ends a session
        draft.touch(0o600)
        draft.write_text(json.dumps({"format": FORMAT, "sessions": sorted(names)}) + "\n")
        draft.replace(directory / CLIENTS)
