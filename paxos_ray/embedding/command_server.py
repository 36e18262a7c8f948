"""Serves commands and clients in other processes through the socket of an island's owner."""

import asyncio
import os
import pickle
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, override
from weakref import WeakSet

from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.interfaces import CallFailed, ProcessEnded
from paxos_ray.core.position import Position
from paxos_ray.embedding import owner_socket, volume_socket
from paxos_ray.embedding.command_calls import (
    ADMIT,
    ATTACH,
    ATTACH_FORWARDED,
    CALL,
    GROUP_STAGE,
    MAKE_WAY,
    ClientWelcome,
    Request,
    Stage,
    Welcome,
)
from paxos_ray.embedding.group_starts import Use
from paxos_ray.embedding.ownership import Ownership
from paxos_ray.embedding.remote_sessions import RemoteSessions, RemoteWatch
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.embedding.unfit_processes import is_reloader
from paxos_ray.lines.server import LineServer, PacedLine, Respond
from paxos_ray.local.server import Done, outcome_of
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.retry import Deadline, spawn
from paxos_ray.system.fork_safety import ForkStep, on_fork
from paxos_ray.system.logs import log
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call, Receiver, Routes
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.errors import NotAdmitted, PaxosError
from paxos_ray.wire.requests import unknown_request_error

if TYPE_CHECKING:
    from paxos_ray.embedding.hosts import EmbeddedHosts

# How long the previous owner's commands have to reconnect before their sessions are closed.
_RETURN_TIMEOUT_S = 3.0
_STOP_TIMEOUT_S = 5.0
_ACCEPT_RETRY_DELAY_S = 1.0
_VOLUME_POLL_INTERVAL_S = 0.5
_LAST_EVENTS_TIMEOUT_S = 0.25
_MAX_PIECES = 4  # concurrent large-value pieces per connection


class CommandServer:
    """Accepts connections until `server` stops.

    All work runs in the clients' event loop and never blocks on a caller. `stop` stops the island
    within a timeout. `before_sessions` runs in a thread before the first command session opens.
    """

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
        self.follows_stop = ownership.predecessor.is_ending
        self._ownership = ownership
        self._stop = stop
        self._before_sessions = before_sessions
        self._prepared: asyncio.Task[None] | None = None
        self._listeners: list[socket.socket] = []
        self._is_closed = False
        self._loop = shared_loop()
        self.sessions = RemoteSessions(ownership, server)
        volume_socket.remove(ownership.directory)
        owner_socket.remove(ownership.predecessor.socket_path)

    def listen(self, hosts: EmbeddedHosts | None) -> None:
        """Start accepting commands. If that fails, the island runs without them.

        `hosts` is None for a visitor.
        """
        self.hosts = hosts
        token = os.urandom(16).hex()
        self.key = self._ownership.address(token).key
        try:
            listener, path = owner_socket.listen(self.key)
        except OSError as error:
            log.warning(
                "clients and commands cannot reach %s: %s", self._ownership.directory, error
            )
            return
        self._listeners.append(listener)
        _listening.add(self)
        self._ownership.note(token=token, socket_path=path)
        self._loop.call_soon_threadsafe(self._begin, listener)
        self.server.lifetime.callback(self.close)

    def close(self) -> None:
        """Stop listening and close all connections, keeping sessions for the next owner."""
        if self in _listening:
            self._is_closed = True
            owner_socket.remove(self._ownership.owner.socket_path)
            volume_socket.remove(self._ownership.directory)
            with suppress(RuntimeError):  # the loop is closed
                self._send_last_events()
                self._loop.call_soon_threadsafe(self._close)

    def _send_last_events(self) -> None:
        watches = [connection.watch for connection in self.connections.copy()]
        for watch in watches:
            self._loop.call_soon_threadsafe(watch.finish)
        deadline = Deadline(_LAST_EVENTS_TIMEOUT_S)
        for watch in watches:
            watch.caught_up.wait(deadline.left_s())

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
        """Wait until sessions can be opened."""
        if self._before_sessions is not None:
            self._prepared = self._prepared or spawn(in_thread(self._before_sessions))
            await self._prepared

    def end_sessions(self, names: frozenset[Position]) -> None:
        """End these sessions, except those that a connected caller still uses."""
        if not self.is_over:
            self.sessions.end(names.difference(*(line.sessions for line in self.connections)))

    def _begin(self, listener: socket.socket) -> None:
        if inherited := self.sessions.of_commands:
            self._loop.call_later(_RETURN_TIMEOUT_S, self.end_sessions, inherited)
        self._await_callers(listener)
        if volume_socket.is_supported():
            self._serve_containers()

    def _serve_containers(self) -> None:
        """Open a second socket, in the directory, once a caller requests it."""
        directory = self._ownership.directory
        if self.is_over:
            return
        if not volume_socket.is_requested(directory, self.key):
            self._loop.call_later(_VOLUME_POLL_INTERVAL_S, self._serve_containers)
            return
        try:
            listener = volume_socket.listen(directory)
        except OSError as error:
            log.warning("clients in other containers cannot reach %s: %s", directory, error)
        else:
            self._listeners.append(listener)
            self._await_callers(listener)

    def _await_callers(self, listener: socket.socket) -> None:
        if listener in self._listeners:
            self._loop.add_reader(listener.fileno(), self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        try:
            accepted, _ = listener.accept()
        except BlockingIOError, ConnectionError:
            return
        except OSError:  # too many open files
            self._loop.remove_reader(listener.fileno())
            self._loop.call_later(_ACCEPT_RETRY_DELAY_S, self._await_callers, listener)
            return
        if self.is_over or not owner_socket.is_trusted(accepted):
            accepted.close()
        else:
            spawn(self._loop.connect_accepted_socket(partial(_Connection, self), accepted))

    def _close(self) -> None:
        while self._listeners:
            listener = self._listeners.pop()
            self._loop.remove_reader(listener.fileno())
            listener.close()
        for connection in list(self.connections):
            connection.close()

    def files(self) -> list[int]:
        """Return the file descriptors of the server's sockets."""
        files = [listener.fileno() for listener in self._listeners]
        return files + [file for line in self.connections if (file := line.fileno()) is not None]


class _Connection(PacedLine):
    """One caller's connection.

    Its sessions end when it closes, so a dead process cannot keep holding a lock. A gateway's
    connection is the exception, since its client may be alive and reconnect elsewhere.
    """

    def __init__(self, commands: CommandServer) -> None:
        methods = {
            MAKE_WAY: commands.make_way,
            ADMIT: self._admit,
            ATTACH: self._attach,
            ATTACH_FORWARDED: self._attach_forwarded,
            CALL: self._serve,
            GROUP_STAGE: self._report_stage,
        }
        super().__init__(LineServer(methods, commands.key))
        self.sessions: frozenset[Position] = frozenset()
        self._commands = commands
        self.watch = RemoteWatch(commands.server)
        self._is_admitted = False
        self._is_client = False
        self._is_forwarded = False
        self._pieces = 0

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._commands.connections.add(self)
        if self._commands.is_over:
            self.close()

    @override
    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._commands.connections.discard(self)
        self._end_sessions()

    def _end_sessions(self) -> None:
        if not self._is_forwarded:
            self._commands.end_sessions(self.sessions)

    def _admit(self, proof: bytes, respond: Respond) -> None:
        server = self._commands.server
        server.credentials.introductory.verify(ADMIT, proof)
        self._is_admitted = True
        respond(pickle.dumps(tuple(Welcome(server.credentials.root, server.citizen_id))), None)

    def _attach(self, proof: bytes, respond: Respond) -> None:
        respond(pickle.dumps(self._welcome_client(ATTACH, proof)), None)

    def _attach_forwarded(self, proof: bytes, respond: Respond) -> None:
        self._is_forwarded = True
        welcome = self._welcome_client(ATTACH_FORWARDED, proof)
        self._commands.sessions.sync_from_now_on()
        respond(pickle.dumps((welcome, PYTHON)), None)

    def _welcome_client(self, method: str, proof: bytes) -> tuple[Any, ...]:
        server = self._commands.server
        server.credentials.introductory.verify(method, proof)
        self._is_admitted = self._is_client = True
        history = self._commands.sessions.record_worker()
        welcome = ClientWelcome(
            server.credentials.root, server.citizen_id, history, self._commands.follows_stop
        )
        return tuple(welcome)

    def _check_admitted(self) -> None:
        if not self._is_admitted:
            raise NotAdmitted("the caller has not provided the island's secret")

    def _report_stage(self, pickled: bytes, respond: Respond) -> None:
        self._check_admitted()
        hosts = self._commands.hosts
        stage = Stage.READY if hosts is None else hosts.stage_of(pickle.loads(pickled))
        respond(stage.value, None)

    def _serve(self, pickled: bytes, respond: Respond) -> None:
        self._check_admitted()
        commands, done = self._commands, partial(self._answer, respond)
        name, arguments, host = Request._make(pickle.loads(pickled))
        method, hosts = calls.METHODS.get(name), commands.hosts
        if method is calls.watch:
            self.watch.poll(done, *arguments)
        elif commands.is_over:
            pass  # the line closes soon, and the caller then asks the next owner
        elif host is not None and hosts is not None:
            hosts.ask(host, name, arguments, done)
        elif host is not None:
            done(None, ProcessEnded("the host has ended"))
        elif method is None:
            done(None, unknown_request_error(name))
        elif method is calls.open:
            spawn(self._open(done))
        elif method.receiver is Receiver.OWNER:
            routes = Routes(
                calls.supervise.route(self._supervise),
                calls.start_hosts.route(self._start_hosts),
                calls.adopt.route(self._adopt),
            )
            done(routes.serve(Call(name, arguments)), None)
        elif method.carries_piece:
            self._transfer_piece(name, arguments, done)
        else:
            commands.server.ask(name, arguments, done)

    def _supervise(self) -> None:
        if (hosts := self._commands.hosts) is not None:
            hosts.supervise()

    def _start_hosts(self, group: str) -> None:
        if (hosts := self._commands.hosts) is not None:
            hosts.record_use(group, Use.CLIENT if self._is_client else Use.INDIRECT)

    def _adopt(self, *sessions: Position) -> None:
        self.sessions |= self._commands.server.remote_sessions.intersection(sessions)

    def _transfer_piece(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        def transferred(result: Any, error: Exception | None) -> None:
            done(result, error)
            self._pieces -= 1
            if self._pieces == _MAX_PIECES - 1:
                self.resume()

        self._pieces += 1
        if self._pieces == _MAX_PIECES:
            self.pause()
        self._commands.server.ask(method, arguments, transferred)

    async def _open(self, done: Done) -> None:
        def opened(sealed: Any, error: Exception | None) -> None:
            if self._commands.is_over:  # the stop may already have ended this session
                return
            if error is None:
                name = unseal(sealed).position
                self.sessions |= {name}
                self._commands.sessions.add(name, self._is_client)
                if self not in self._commands.connections:
                    self._end_sessions()
            done(sealed, error)

        try:
            await self._commands.prepare_sessions()
        except (CallFailed, PaxosError, TimeoutError) as error:
            done(None, error)
        else:
            self._commands.server.ask(*calls.open(), opened)

    def _answer(self, respond: Respond, result: Any, error: Exception | None) -> None:
        if self not in self._commands.connections:
            return
        if error is None or not self._commands.is_over:  # otherwise the caller asks the next owner
            respond(*outcome_of(pickle.dumps, (result, error)))


_listening: WeakSet[CommandServer] = WeakSet()


def _leave_sockets_to_parent() -> None:
    if files := [file for server in _listening for file in server.files()]:
        owner_socket.leave_to_parent(files)
    _listening.clear()


on_fork(ForkStep.COMMAND_SOCKETS, in_child=_leave_sockets_to_parent)
