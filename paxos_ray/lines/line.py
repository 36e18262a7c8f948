"""The caller's end of a line."""

import asyncio
from collections.abc import Callable

from paxos_ray.lines.connection import LineEnd
from paxos_ray.lines.errors import LineLost, decode_error
from paxos_ray.lines.frames import ANSWER, CALL, FAILED, HELLO, FrameReader, frame
from paxos_ray.lines.handshake import REPLY_BYTES, Handshake
from paxos_ray.lines.local import connected
from paxos_ray.lines.tls import client_context
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import VERSION
from paxos_ray.wire.reports import LineAddress

Done = Callable[[bytes | None, Exception | None], None]
"""A callback that receives a call's result or error."""


class Line(LineEnd):
    """A connection for calling another process's methods. Use it from one event loop only."""

    def __init__(self, address: LineAddress) -> None:
        loop = asyncio.get_running_loop()
        self.address = address
        """The address of the other end."""
        self.methods: dict[str, bytes] = {}
        """The callable methods and their encoded names. Empty once the line is closed."""
        self.version = VERSION
        """The latest message version that both ends support."""
        self.ready: asyncio.Future[None] = loop.create_future()
        """Done when both ends have proved that they have the key."""
        self.closed: asyncio.Future[None] = loop.create_future()
        """Done when the line is closed, by either end or the network."""
        self._loop = loop
        self._handshake: Handshake | None = Handshake(address[2])
        self._reply = b""
        self._frames = FrameReader()
        self._calls: dict[int, Done] = {}
        self._silent_since = 0.0  # meaningful only while calls are in flight
        self._number = 0

    def call(self, method: str, argument: bytes, done: Done) -> None:
        """Call one of `methods`.

        `done` is later called with the result, the method's exception, or `LineLost`.
        """
        if not self.methods:
            self._loop.call_soon(done, None, LineLost("the line is closed"))
            return
        self._number += 1
        self._send(self._number, CALL, argument, self.methods[method])
        if not self._calls:
            self._silent_since = self._loop.time()
        self._calls[self._number] = done

    @property
    def busy(self) -> bool:
        """Whether any calls are in flight."""
        return bool(self._calls)

    @property
    def silent_s(self) -> float:
        """Seconds since data last arrived, or 0 if no calls are in flight."""
        return self._loop.time() - self._silent_since if self._calls else 0.0

    # -- called by the event loop -------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake to prove that this end has the key."""
        super().connection_made(transport)
        assert self._handshake is not None
        self._transport.write(self._handshake.hello())

    def data_received(self, data: bytes) -> None:
        """Finish the handshake and pass responses to their callbacks."""
        self._silent_since = self._loop.time()
        if self._handshake is not None:
            self._reply += data
            if len(self._reply) < REPLY_BYTES:
                return
            confirmation = self._handshake.confirm(self._reply[:REPLY_BYTES])
            if confirmation is None:
                self._reject_peer()
                return
            self._transport.write(confirmation + frame(0, HELLO, b"%d" % VERSION))
            self._handshake, data = None, self._reply[REPLY_BYTES:]
        for number, kind, body in self._frames.feed(data):
            if kind == HELLO:
                version, *methods = body.decode().split()
                self.version = min(VERSION, int(version))
                self.methods = {method: b"%s\0" % method.encode() for method in methods}
                if not self.ready.done():
                    self.ready.set_result(None)
                continue
            done = self._calls.pop(number, None)
            if done is None:
                self._on_unrequested(body)
                continue
            try:
                if kind == FAILED:
                    done(None, decode_error(body))
                else:
                    done(body if kind == ANSWER else None, None)
            except Exception:  # a failing callback must not close the line
                log.exception("a response could not be processed")

    def connection_lost(self, _: Exception | None) -> None:
        """Fail all in-flight calls."""
        self.methods = {}
        lost, self._calls = self._calls, {}
        for done in lost.values():
            self._loop.call_soon(
                done, None, LineLost("the line was closed before a response arrived")
            )
        for future in (self.ready, self.closed):
            if not future.done():
                future.set_result(None)

    def _on_unrequested(self, body: bytes) -> None:
        """Handle a frame that is no response to a call."""

    def _reject_peer(self) -> None:
        """Close the line because the other end does not have the key."""
        self.close()


async def connect(address: LineAddress, limit_s: float) -> Line:
    """Open a line to `address`. Can raise `OSError`, including `TimeoutError`."""
    ip, port, key = address
    async with asyncio.timeout(limit_s):
        loop = asyncio.get_running_loop()
        line = Line(address)
        context = client_context()
        local = None if context is not None else connected(key)
        if local is not None:
            await loop.create_unix_connection(lambda: line, sock=local)
        else:
            await loop.create_connection(lambda: line, ip, port, ssl=context)
        try:
            await line.ready
        except BaseException:
            line.close()
            raise
    if not line.methods:
        raise ConnectionRefusedError("the other end did not accept the key")
    return line
