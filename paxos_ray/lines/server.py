"""The server side of lines, which accepts connections and calls one object's methods."""

import asyncio
import contextlib
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import cast, override

from paxos_ray.lines.connection import LineEnd
from paxos_ray.lines.errors import encode_error
from paxos_ray.lines.frames import ANSWER, FAILED, HELLO, NOTHING, FrameReader, frame
from paxos_ray.lines.handshake import CONFIRM_BYTES, HELLO_BYTES, Handshake, new_key
from paxos_ray.lines.local import listening
from paxos_ray.system.files import raise_file_limit
from paxos_ray.system.resources import reuse_large_buffers
from paxos_ray.wire.codec import VERSION, set_reply_version
from paxos_ray.wire.reports import LineAddress

HANDSHAKE_TIMEOUT_S = 3.0
"""Seconds that a new connection has to authenticate, including the TLS handshake."""

MAX_STRANGERS = 64
"""The maximum number of unauthenticated connections. Beyond this, the oldest is closed."""

MAX_LINES = 4_000
"""The maximum number of lines to one process. Additional callers use Ray."""

Respond = Callable[[bytes | None, BaseException | None], None]
"""A callback that sends a call's result or error."""

type LineMethod = Callable[[bytes, Respond], None]
"""A method served over a line. It receives the argument and responds now or later."""


class LineServer:
    """Serves `methods` to callers that have `key`, which defaults to a newly generated key."""

    def __init__(self, methods: Mapping[str, LineMethod], key: bytes | None = None) -> None:
        self.methods = {name.encode(): method for name, method in methods.items()}
        self.key = key or new_key()
        self.lines: set[ServedLine] = set()
        self.strangers: deque[ServedLine] = deque()
        self.caller: ServedLine | None = None
        """The line of the current call. A method must read it before it returns."""
        self._servers: list[asyncio.Server] = []

    async def listen(self, ip: str, ports: tuple[int, int] | None = None) -> LineAddress:
        """Listen on a local IP address and return the address for callers.

        Uses any free port, or one in the inclusive range `ports`. Raises `OSError` if no port is
        available.
        """
        from paxos_ray.lines.tls import server_context

        loop, context = asyncio.get_running_loop(), server_context()
        raise_file_limit()  # each caller takes a descriptor
        reuse_large_buffers()
        accept = (
            partial(ServedLine, self) if context is None else partial(_BeforeTls, self, context)
        )
        # With a full backlog, the OS would not respond, as if this node were partitioned.
        create = partial(loop.create_server, backlog=socket.SOMAXCONN)
        for port in (0,) if ports is None else range(ports[0], ports[1] + 1):
            try:
                self._servers.append(await create(accept, ip, port))
            except OSError:
                if ports is None or port == ports[1]:
                    raise
            else:
                break
        if context is None:  # callers on the same machine
            with contextlib.suppress(OSError):  # only Linux has such sockets
                sock = listening(self.key)
                self._servers.append(await loop.create_unix_server(accept, sock=sock))
        return ip, int(self._servers[0].sockets[0].getsockname()[1]), self.key

    def caller_addresses(self) -> frozenset[str]:
        """Return the IP addresses of connected callers, excluding Unix socket connections."""
        names = (line.peer_name() for line in self.lines)
        return frozenset(name[0] for name in names if isinstance(name, tuple))

    def close(self) -> None:
        """Stop listening and close all lines."""
        for server in self._servers:
            server.close()
        for line in (*self.lines, *self.strangers):
            line.close()


class _BeforeTls(asyncio.Protocol):
    """Hands a new connection to `ServedLine` before TLS starts.

    A TLS server exposes a connection only after the TLS handshake, so idle unauthenticated
    connections could be neither counted nor closed.
    """

    def __init__(self, server: LineServer, context: ssl.SSLContext) -> None:
        self._server = server
        self._context = context

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        with contextlib.suppress(OSError):  # too many open files
            accepted = transport.get_extra_info("socket").dup()
            ServedLine(self._server).start_tls(accepted, self._context)
        cast(asyncio.Transport, transport).abort()  # nothing has been read yet


class ServedLine(LineEnd):
    """The server's end of one line."""

    def __init__(self, server: LineServer) -> None:
        self._server = server
        self._handshake: Handshake | None = Handshake(server.key)
        self._replied = False
        self._version = VERSION  # the latest version that both ends support
        self._received = b""
        self._frames = FrameReader()
        self._tls_socket: socket.socket | None = None
        self.on_close: Callable[[], None] | None = None

    def start_tls(self, accepted: socket.socket, context: ssl.SSLContext) -> None:
        """Serve a connection that has not been read from yet, starting with the handshake."""
        self._tls_socket = accepted
        self._await_handshake()
        self._tls_task = asyncio.create_task(self._negotiate_tls(accepted, context))

    def peer_name(self) -> object:
        """Return the caller's socket address."""
        return self._transport.get_extra_info("peername")

    def close(self) -> None:
        """Close the connection immediately."""
        if self._tls_socket is None:
            super().close()
        else:
            # This fails the TLS handshake, whose transport then closes the socket.
            with contextlib.suppress(OSError):
                self._tls_socket.shutdown(socket.SHUT_RDWR)

    # -- called by the event loop -------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start waiting for the handshake."""
        super().connection_made(transport)
        if self._tls_socket is None:
            self._await_handshake()
        self._tls_socket = None

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or dispatch fully received calls."""
        if self._handshake is not None:
            self._received += data
            if not self._continue_handshake(self._handshake):
                return
            data, self._received = self._received, b""
        for number, kind, body in self._frames.feed(data):
            if kind == HELLO:
                self._version = min(VERSION, int(body))
            else:
                name, _, argument = body.partition(b"\0")
                self._call(number, name, argument)

    def connection_lost(self, _: Exception | None, /) -> None:
        """Unregister the closed line from the server."""
        self._timer.cancel()
        self._server.lines.discard(self)
        if self in self._server.strangers:
            self._server.strangers.remove(self)
        if self.on_close is not None:
            self.on_close()

    # -- internals ----------------------------------------------------------------------------

    def _await_handshake(self) -> None:
        strangers = self._server.strangers
        if len(strangers) >= MAX_STRANGERS:
            strangers.popleft().close()
        strangers.append(self)
        self._timer = asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT_S, self.close)

    async def _negotiate_tls(self, accepted: socket.socket, context: ssl.SSLContext) -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.connect_accepted_socket(lambda: self, accepted, ssl=context)
        except OSError as error:
            self.connection_lost(error)

    def _continue_handshake(self, handshake: Handshake) -> bool:
        """Process received handshake bytes and return whether the caller is authenticated.

        On success, any bytes after the handshake are left in `_received`.
        """
        if not self._replied:
            if len(self._received) < HELLO_BYTES:
                return False
            reply = handshake.reply(self._received) if len(self._received) == HELLO_BYTES else None
            if reply is None:
                self.close()
                return False
            self._transport.write(reply)
            self._replied, self._received = True, b""
            return False
        if len(self._received) < CONFIRM_BYTES:
            return False
        server = self._server
        if not handshake.accepts(self._received[:CONFIRM_BYTES]) or len(server.lines) >= MAX_LINES:
            self.close()
            return False
        self._timer.cancel()
        server.strangers.remove(self)
        server.lines.add(self)
        self._handshake, self._received = None, self._received[CONFIRM_BYTES:]
        self._transport.write(frame(0, HELLO, b" ".join((b"%d" % VERSION, *server.methods))))
        return True

    def _call(self, number: int, name: bytes, argument: bytes) -> None:
        respond = partial(self._respond, number)
        set_reply_version(self._version)
        self._server.caller = self
        try:
            self._server.methods[name](argument, respond)
        except Exception as error:  # noqa: BLE001 - the error is sent to the caller
            respond(None, error)

    def _respond(self, number: int, result: bytes | None, error: BaseException | None) -> None:
        if error is not None:
            self._send(number, FAILED, encode_error(error))
        elif result is None:
            self._send(number, NOTHING, b"")
        else:
            self._send(number, ANSWER, result)


class PacedLine(ServedLine):
    """Stops accepting calls while it is paused, or while its caller is not reading responses.

    Further calls then stay in the caller's process, so it cannot fill the server's memory."""

    def __init__(self, server: LineServer) -> None:
        super().__init__(server)
        self._pauses = 0
        self._backlog: deque[tuple[int, bytes, bytes]] = deque()  # at most one socket read

    def pause(self) -> None:
        """Accept no calls until the matching `resume`."""
        self._pauses += 1

    def resume(self) -> None:
        """Undo one `pause`."""
        self._pauses -= 1
        while self._backlog and not (self._pauses or self._transport.is_closing()):
            call = self._backlog.popleft()
            if not self._backlog:
                self._transport.resume_reading()
            super()._call(*call)

    @override
    def pause_writing(self) -> None:
        self.pause()

    @override
    def resume_writing(self) -> None:
        self.resume()

    @override
    def _call(self, number: int, name: bytes, argument: bytes) -> None:
        if not self._pauses:
            super()._call(number, name, argument)
        elif not self._transport.is_closing():
            self._backlog.append((number, name, argument))
            self._transport.pause_reading()
