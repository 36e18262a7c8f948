"""Lets other processes' sessions and watches survive a change of an island's owner.

A new owner ends all sessions but those recorded here, since they belonged to its predecessor. A
command has a few seconds to reconnect. A client's session stays until it expires, as on Ray: ending
it early would take the locks of a client that is merely slow, and leave the outcome of its calls
unknown.
"""

import json
import os
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.embedding.ownership import Ownership
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.local.server import Done
from paxos_ray.machines.operations import encode_close
from paxos_ray.machines.replica.event_buffer import FoundEvents
from paxos_ray.retry import Deadline
from paxos_ray.storage.owner import OWNER
from paxos_ray.system.files import sync_to_disk
from paxos_ray.wire import calls
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.fields import from_fields

CLIENTS = f"{OWNER}.clients"
"""The file that lists client sessions, which do not fit in the owner's record."""

FORMAT = 1

_MAX_WORKERS = 200

_NEXT_POLL_S = 1.0  # an active watcher polls again within this time


class ClientRecord(NamedTuple):
    """The contents of `CLIENTS`.

    `workers` contains the random IDs of recent workers that had clients.
    """

    sessions: frozenset[Position] = frozenset()
    workers: tuple[str, ...] = ()


class RemoteSessions:
    """The open sessions of commands and clients, initially those that the last owner recorded."""

    def __init__(self, ownership: Ownership, server: EmbeddedServer) -> None:
        self._ownership = ownership
        self._server = server
        self._is_synced = False
        still_open = self._open_sessions()
        self.of_commands = frozenset(ownership.predecessor.sessions)
        self._of_clients, self._workers = read_clients(ownership.directory)
        self.worker_id = os.urandom(8).hex()
        self._record(self.of_commands & still_open, self._of_clients & still_open)

    def record_worker(self) -> tuple[str, ...]:
        """Add this worker to the folder's history and return the history as it is on disk."""
        if self.worker_id not in self._workers:
            workers = (*self._workers, self.worker_id)[-_MAX_WORKERS:]
            with suppress(OSError):
                self._write(ClientRecord(self._of_clients, workers))
                self._workers = workers
        return self._workers

    def sync_from_now_on(self) -> None:
        """Prepare for a gateway, whose clients outlive a reboot of this machine."""
        if self._server.settings.storage_sync and not self._is_synced:
            self._is_synced = True
            with suppress(OSError):
                self._write(ClientRecord(self._of_clients, self._workers))

    def add(self, name: Position, is_client: bool) -> None:
        """Record a new client or command session."""
        if is_client:
            # Nothing reports the end of a session that a gateway forwarded.
            self._record(self.of_commands, (self._of_clients & self._open_sessions()) | {name})
        else:
            self._record(self.of_commands | {name}, self._of_clients)

    def end(self, names: frozenset[Position]) -> None:
        """End these sessions, which releases their locks."""
        for name in names:
            self._server.ask(*calls.write(encode_close(name)), lambda *_: None)
        self._record(self.of_commands - names, self._of_clients - names)

    def _open_sessions(self) -> set[Position]:
        state = self._server.citizen.state
        with state.lock:
            return set(state.applied_log.replica.session_names())

    def _record(self, of_commands: frozenset[Position], of_clients: frozenset[Position]) -> None:
        self._server.remote_sessions = of_commands | of_clients
        if of_commands != self.of_commands:
            self.of_commands = of_commands
            self._ownership.note(sessions=tuple(sorted(of_commands)))
        if of_clients != self._of_clients:
            self._of_clients = of_clients
            with suppress(OSError):  # at worst, the next owner ends a session
                self._write(ClientRecord(of_clients, self._workers))

    def _write(self, record: ClientRecord) -> None:
        write_clients(self._ownership.directory, record, self._is_synced)


def read_clients(directory: Path) -> ClientRecord:
    """Read the file. A missing or damaged one counts as empty."""
    try:
        fields = json.loads((directory / CLIENTS).read_bytes())
        sessions = frozenset(Position(*map(int, name)) for name in fields["sessions"])
        return ClientRecord(sessions, tuple(fields["workers"]))
    except OSError, ValueError, KeyError, TypeError:
        return ClientRecord()


def write_clients(directory: Path, record: ClientRecord, is_synced: bool = False) -> None:
    """Replace the file atomically, and with `is_synced` also durably."""
    fields = {"format": FORMAT, "sessions": sorted(record.sessions), "workers": record.workers}
    draft = directory / f"{CLIENTS}.new"
    draft.touch(0o600)
    draft.write_text(json.dumps(fields) + "\n")
    if is_synced:
        sync_to_disk(draft)
    draft.replace(directory / CLIENTS)
    if is_synced:
        sync_to_disk(directory)


class _Poll(NamedTuple):
    watcher: str
    requests: bytes
    done: Done


class RemoteWatch:
    """Serves one connection's long polls for events in the event loop, across an orderly restart.

    Events are kept only in memory, and the next owner starts from the final checkpoint. A watcher
    that has not reached that position would get `EventsGone` even if it had missed nothing. A
    stopping owner therefore keeps serving each watcher until it reaches the end of the log.
    """

    def __init__(self, server: EmbeddedServer) -> None:
        self.caught_up = threading.Event()
        """Set after `finish`, once the watcher has been sent all events."""
        self._server = server
        self._pending: _Poll | None = None
        self._next_poll = Deadline(0.0)
        self._is_finishing = False

    def poll(self, done: Done, watcher: str, requests: bytes, limit_s: float) -> None:
        """Serve one call of `watch`."""
        poll = self._pending = _Poll(watcher, requests, done)
        if not self._is_finishing:
            self._server.ask(*calls.watch(watcher, requests, limit_s), partial(self._respond, poll))
        elif not self.caught_up.is_set():
            self.finish()

    def finish(self) -> None:
        """Respond without waiting from now on, since the log will no longer grow."""
        self._is_finishing = True
        if (poll := self._pending) is not None:
            sealed = self._server.watch(poll.watcher, poll.requests, 0.0)
            self._respond(poll, sealed, None)  # the caller ignores the long poll's late response
            if not any(from_fields(FoundEvents, fields).events for fields in unseal(sealed)):
                self.caught_up.set()
        elif self._next_poll.expired:
            self.caught_up.set()

    def _respond(self, poll: _Poll, result: Any, error: Exception | None) -> None:
        if self._pending is poll:
            self._pending = None
            self._next_poll = Deadline(_NEXT_POLL_S)
        poll.done(result, error)
