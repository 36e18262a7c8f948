"""The called end of lines: accepts connections, and calls the methods of one object."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import cast

from paxos_ray.lines.connection import LineEnd
from paxos_ray.lines.errors import encode_error
from paxos_ray.lines.frames import ANSWER, FAILED, HELLO, NOTHING, FrameReader, frame
from paxos_ray.lines.handshake import CONFIRM_BYTES, HELLO_BYTES, Proof, new_key
from paxos_ray.lines.local import listening
from paxos_ray.lines.tls import server_context
from paxos_ray.system import raise_file_limit
from paxos_ray.wire.codec import VERSION, set_reply_version
from paxos_ray.wire.reports import LineAddress

log = logging.getLogger("paxos_ray")

PROOF_S = 3.0
"""How long a new connection has to prove that it has the key, in seconds. This includes the
handshake of TLS."""

STRANGERS = 64
"""The most connections that have not proved that yet. A further one ends the oldest of them."""

MOST = 4_000
"""The most lines to one process. Further callers use Ray."""

Respond = Callable[[bytes | None, BaseException | None], None]
"""Takes the result of a call, or its error."""

LineMethod = Callable[[bytes, Respond], None]
"""A method as lines call it: with the argument. It gives the answer now or later."""


class LineServer:
    """Serves `methods` to all callers that have its key."""

    def __init__(self, methods: Mapping[str, LineMethod]) -> None:
        self.methods = {name.encode(): method for name, method in methods.items()}
        self.key = new_key()
        self.lines: set[_Served] = set()
        self.strangers: deque[_Served] = deque()
        self._servers: list[asyncio.Server] = []

    async def listen(self, host: str, ports: tuple[int, int] | None = None) -> LineAddress:
        """Accept lines at this address of the machine, on a free port, or one in the range `ports`
        (first and last). Returns the address for callers. Raises `OSError` if there is none."""
        loop, context = asyncio.get_running_loop(), server_context()
        raise_file_limit()  # each caller takes a descriptor
        accept = partial(_Served, self) if context is None else partial(_BeforeTls, self, context)
        # With a full backlog the system would be silent, as if this node were cut off.
        create = partial(loop.create_server, backlog=socket.SOMAXCONN)
        for port in (0,) if ports is None else range(ports[0], ports[1] + 1):
            try:
                self._servers.append(await create(accept, host, port))
            except OSError:
                if ports is None or port == ports[1]:
                    raise
            else:
                break
        if context is None:  # callers on the same machine
            with contextlib.suppress(OSError):  # only Linux has such sockets
                own = listening(self.key)
                self._servers.append(await loop.create_unix_server(accept, sock=own))
        return host, int(self._servers[0].sockets[0].getsockname()[1]), self.key

    def close(self) -> None:
        """Stop listening, and close all lines."""
        for server in self._servers:
            server.close()
        for line in (*self.lines, *self.strangers):
            line.close()


class _BeforeTls(asyncio.Protocol):
    """Hands a new connection to `_Served` before its handshake. A server with TLS would show it
    only afterwards, so that silent strangers could be neither counted nor closed."""

    def __init__(self, server: LineServer, context: ssl.SSLContext) -> None:
        self._server = server
        self._context = context

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        with contextlib.suppress(OSError):  # too many open files
            _Served(self._server).start_tls(transport.get_extra_info("socket").dup(), self._context)
        cast(asyncio.Transport, transport).abort()  # it has read nothing


class _Served(LineEnd):
    """One connection."""

    def __init__(self, server: LineServer) -> None:
        self._server = server
        self._proof: Proof | None = Proof(server.key)
        self._replied = False
        self._version = VERSION  # the latest that both ends know
        self._received = b""
        self._frames = FrameReader()
        self._handshaking: socket.socket | None = None

    def start_tls(self, accepted: socket.socket, context: ssl.SSLContext) -> None:
        """Serve a connection on which nothing was read yet, beginning with the handshake."""
        self._handshaking = accepted
        self._await_proof()
        self._handshake = asyncio.create_task(self._shake_hands(accepted, context))

    def close(self) -> None:
        """Close the connection, at once."""
        if self._handshaking is None:
            super().close()
        else:
            with contextlib.suppress(OSError):  # the handshake fails, and its transport closes it
                self._handshaking.shutdown(socket.SHUT_RDWR)

    # -- called by the event loop -------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._handshaking is None:
            self._await_proof()
        self._handshaking = None

    def data_received(self, data: bytes) -> None:
        if self._proof is not None:
            self._received += data
            if not self._prove(self._proof):
                return
            data, self._received = self._received, b""
        for number, kind, body in self._frames.feed(data):
            if kind == HELLO:
                self._version = min(VERSION, int(body))
            else:
                name, _, argument = body.partition(b"\0")
                self._call(number, name, argument)

    def connection_lost(self, _: Exception | None) -> None:
        self._timer.cancel()
        self._server.lines.discard(self)
        if self in self._server.strangers:
            self._server.strangers.remove(self)

    # -- inside -------------------------------------------------------------------------------

    def _await_proof(self) -> None:
        strangers = self._server.strangers
        if len(strangers) >= STRANGERS:
            strangers.popleft().close()
        strangers.append(self)
        self._timer = asyncio.get_running_loop().call_later(PROOF_S, self.close)

    async def _shake_hands(self, accepted: socket.socket, context: ssl.SSLContext) -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.connect_accepted_socket(lambda: self, accepted, ssl=context)
        except OSError as error:
            self.connection_lost(error)

    def _prove(self, proof: Proof) -> bool:
        """Go on with the proof. Returns whether the caller has the key; what follows the proof is
        then left in `_received`."""
        if not self._replied:
            if len(self._received) < HELLO_BYTES:
                return False
            reply = proof.reply(self._received) if len(self._received) == HELLO_BYTES else None
            if reply is None:
                self.close()
                return False
            self._transport.write(reply)
            self._replied, self._received = True, b""
            return False
        if len(self._received) < CONFIRM_BYTES:
            return False
        server = self._server
        if not proof.accepts(self._received[:CONFIRM_BYTES]) or len(server.lines) >= MOST:
            self.close()
            return False
        self._timer.cancel()
        server.strangers.remove(self)
        server.lines.add(self)
        self._proof, self._received = None, self._received[CONFIRM_BYTES:]
        self._transport.write(frame(0, HELLO, b" ".join((b"%d" % VERSION, *server.methods))))
        return True

    def _call(self, number: int, name: bytes, argument: bytes) -> None:
        answer = partial(self._answer, number)
        set_reply_version(self._version)
        try:
            self._server.methods[name](argument, answer)
        except Exception as error:  # noqa: BLE001 - the caller gets it
            answer(None, error)

    def _answer(self, number: int, result: bytes | None, error: BaseException | None) -> None:
        if error is not None:
            self._write(frame(number, FAILED, encode_error(error)))
        elif result is None:
            self._write(frame(number, NOTHING, b""))
        else:
            self._write(frame(number, ANSWER, result))
