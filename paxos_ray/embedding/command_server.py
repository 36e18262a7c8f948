"""Serves the commands of other processes, through the socket of an island's owner."""

from __future__ import annotations

import asyncio
import logging
import os
import pickle
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakSet

from typing_extensions import override

from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.interfaces import CallFailed, ProcessEnded
from paxos_ray.core.position import Position
from paxos_ray.embedding import owner_socket
from paxos_ray.embedding.command_calls import ADMIT, CALL, MAKE_WAY, Request, Welcome
from paxos_ray.embedding.hosts import EmbeddedHosts
from paxos_ray.embedding.ownership import Ownership
from paxos_ray.embedding.reloaders import is_reloader
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.lines.server import LineServer, Respond, ServedLine
from paxos_ray.local.server import outcome_of
from paxos_ray.machines import encode_close
from paxos_ray.retry import spawn
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.errors import NotAdmitted, PaxosError

log = logging.getLogger("paxos_ray")

_RETURN_TIMEOUT_S = 3.0  # for the commands of the last owner, before their sessions are ended
_STOP_TIMEOUT_S = 5.0
_ACCEPT_RETRY_DELAY_S = 1.0


class CommandServer:
    """Listens until the `server` ends. It does all work in the clients' event loop, and never waits
    for a command.

    `stop` stops the island within a time. `before_sessions` is called in a thread before the first
    session of a command is opened."""

    def __init__(
        self,
        ownership: Ownership,
        server: EmbeddedServer,
        stop: Callable[[float], object],
        before_sessions: Callable[[], None] | None = None,
    ) -> None:
        self.server = server
        self.hosts: EmbeddedHosts | None = None
        self.connections: set[_Connection] = set()
        self._ownership = ownership
        self._stop = stop
        self._before_sessions = before_sessions
        self._prepared: asyncio.Task[None] | None = None
        self._listener: socket.socket | None = None
        self._is_closed = False
        self._loop = shared_loop()
        state = server.citizen.state
        with state.lock:
            present = set(state.applied_log.replica.session_names())
        self._note_sessions(frozenset(ownership.predecessor.sessions) & present)
        owner_socket.remove(ownership.predecessor.socket_path)

    def listen(self, hosts: EmbeddedHosts | None) -> None:
        """Begin to accept commands. If that is impossible, the island works without them. A visitor
        has no `hosts`."""
        self.hosts = hosts
        token = os.urandom(16).hex()
        self.key = self._ownership.address(token).key
        try:
            self._listener, path = owner_socket.listen(self.key)
        except OSError as error:
            log.warning("commands cannot reach %s: %s", self._ownership.directory, error)
            return
        _listening.add(self)
        self._ownership.note(token=token, socket_path=path)
        self._loop.call_soon_threadsafe(self._begin)
        self.server.lifetime.callback(self.close)

    def close(self) -> None:
        """Stop listening, and close all connections. Their sessions stay for the next owner."""
        if self in _listening:
            self._is_closed = True
            owner_socket.remove(self._ownership.owner.socket_path)
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._close)

    # -- in the event loop --------------------------------------------------------------------

    @property
    def is_over(self) -> bool:
        """Whether the island has stopped in this process, or is stopping."""
        return self._is_closed or not self.server.running or self.server.thread.error is not None

    def make_way(self, _: bytes, respond: Respond) -> None:
        """See `MAKE_WAY`."""
        if not is_reloader():
            respond(None, None)
            return
        respond(b"", None)
        if self.server.running:
            arguments = [_STOP_TIMEOUT_S]
            threading.Thread(None, self._stop, "paxos_ray stop", arguments, daemon=True).start()

    async def prepare_sessions(self) -> None:
        """Return when sessions may be opened."""
        if self._before_sessions is not None:
            self._prepared = self._prepared or spawn(in_thread(self._before_sessions))
            await self._prepared

    def keep_session(self, name: Position) -> None:
        """Let this session of a command outlive this owner."""
        self._note_sessions(self.server.command_sessions | {name})

    def end_sessions(self, names: frozenset[Position]) -> None:
        """End these sessions, except those that a connected command has."""
        if self.is_over:
            return
        names = names.difference(*(each.sessions for each in self.connections))
        for name in names:
            self.server.ask("write", (encode_close(name),), lambda *_: None)
        if names:
            self._note_sessions(self.server.command_sessions - names)

    def _note_sessions(self, names: frozenset[Position]) -> None:
        self.server.command_sessions = names
        self._ownership.note(sessions=tuple(sorted(names)))

    def _begin(self) -> None:
        if inherited := self.server.command_sessions:
            self._loop.call_later(_RETURN_TIMEOUT_S, self.end_sessions, inherited)
        self._await_commands()

    def _await_commands(self) -> None:
        if self._listener is not None:
            self._loop.add_reader(self._listener.fileno(), self._accept, self._listener)

    def _accept(self, listener: socket.socket) -> None:
        try:
            accepted, _ = listener.accept()
        except (BlockingIOError, ConnectionError):
            return
        except OSError:  # too many open files
            self._loop.remove_reader(listener.fileno())
            self._loop.call_later(_ACCEPT_RETRY_DELAY_S, self._await_commands)
            return
        if self.is_over or not owner_socket.is_trusted(accepted):
            accepted.close()
        else:
            spawn(self._loop.connect_accepted_socket(partial(_Connection, self), accepted))

    def _close(self) -> None:
        if self._listener is not None:
            self._loop.remove_reader(self._listener.fileno())
            self._listener.close()
            self._listener = None
        for connection in list(self.connections):
            connection.close()

    def files(self) -> list[int]:
        """The descriptors of its sockets."""
        listener = [] if self._listener is None else [self._listener.fileno()]
        return [*listener, *(each.file for each in self.connections)]


class _Connection(ServedLine):
    """The line of one command. Its sessions end with it, so a dead command keeps no lock."""

    def __init__(self, commands: CommandServer) -> None:
        methods = {MAKE_WAY: commands.make_way, ADMIT: self._admit, CALL: self._serve}
        super().__init__(LineServer(methods, commands.key))
        self.sessions: frozenset[Position] = frozenset()
        self._commands = commands
        self._is_admitted = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.file: int = transport.get_extra_info("socket").fileno()
        self._commands.connections.add(self)

    @override
    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._commands.connections.discard(self)
        self._commands.end_sessions(self.sessions)

    def _admit(self, proof: bytes, respond: Respond) -> None:
        server = self._commands.server
        server.credentials.introductory.verify(ADMIT, proof)
        self._is_admitted = True
        respond(pickle.dumps(tuple(Welcome(server.credentials.root, server.citizen_id))), None)

    def _serve(self, pickled: bytes, respond: Respond) -> None:
        if not self._is_admitted:
            raise NotAdmitted("the command has not shown the island's secret")
        commands, done = self._commands, partial(self._answer, respond)
        method, arguments, host = Request._make(pickle.loads(pickled))
        hosts = commands.hosts
        if commands.is_over:
            self.close()
        elif host is not None and hosts is not None:
            hosts.ask(host, method, arguments, done)
        elif host is not None:
            done(None, ProcessEnded("the host has ended"))
        elif method == "supervise":
            if hosts is not None:
                hosts.supervise()
            done(None, None)
        elif method == "start_hosts":
            if hosts is not None:
                hosts.start(*arguments)
            done(None, None)
        elif method == "adopt":
            self.sessions |= commands.server.command_sessions.intersection(arguments)
            done(None, None)
        elif method == "open":
            spawn(self._open(done))
        else:
            commands.server.ask(method, arguments, done)

    async def _open(self, done: Callable[[Any, Exception | None], None]) -> None:
        def opened(sealed: Any, error: Exception | None) -> None:
            if error is None:
                name = unseal(sealed).position
                self.sessions |= {name}
                self._commands.keep_session(name)
                if self not in self._commands.connections:
                    self._commands.end_sessions(self.sessions)
            done(sealed, error)

        try:
            await self._commands.prepare_sessions()
        except (CallFailed, PaxosError, TimeoutError) as error:
            done(None, error)
        else:
            self._commands.server.ask("open", (), opened)

    def _answer(self, respond: Respond, result: Any, error: Exception | None) -> None:
        if self not in self._commands.connections:
            return
        if error is not None and self._commands.is_over:  # the command asks the next owner
            self.close()
        else:
            respond(*outcome_of(pickle.dumps, (result, error)))


_listening: WeakSet[CommandServer] = WeakSet()


def _leave_sockets_to_parent() -> None:
    """Commands would not notice the end of an owner while its forked child has their sockets."""
    if files := [file for each in _listening for file in each.files()]:
        nothing = os.open(os.devnull, os.O_RDWR)
        for file in files:
            os.dup2(nothing, file, inheritable=False)
        os.close(nothing)
    _listening.clear()


os.register_at_fork(after_in_child=_leave_sockets_to_parent)
