"""The base class of both ends of a line."""

import asyncio
import os
import socket
from contextlib import suppress
from typing import cast

from paxos_ray.lines.frames import frame_head
from paxos_ray.system.files import keep_alive

RECEIVE_BYTES = 1 << 16
"""The maximum number of bytes per read on asyncio's built-in event loop."""

SEND_BYTES = 2 << 20
"""The send buffer size for Unix sockets, subject to system limits.

TCP buffers grow automatically. Any part of a message that does not fit must wait for the event
loop, on which a leader also writes its file.
"""

_MAX_JOINED_BYTES = 1 << 16  # up to this size, copying a body is faster than a second write


class LineEnd(asyncio.Protocol):
    """One end of a line.

    Writes go to the socket immediately. An event loop may defer them until the current callback
    returns, which would keep the other end waiting.
    """

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Tune the new connection's socket."""
        self._transport = cast(asyncio.Transport, transport)
        if hasattr(transport, "max_size"):
            # The default is so large that every read maps memory, which is slower than a call.
            transport.max_size = RECEIVE_BYTES
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            keep_alive(sock)
        elif sock is not None:
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BYTES)
        encrypted = transport.get_extra_info("ssl_object") is not None
        self._socket_file: int | None = None if sock is None else sock.fileno()
        self._file = None if encrypted else self._socket_file

    def close(self) -> None:
        """Close the line immediately. In-flight calls raise `LineLost`."""
        self._transport.abort()

    def fileno(self) -> int | None:
        """Return the socket's descriptor, or None if the line is closed."""
        return None if self._transport.is_closing() else self._socket_file

    def _send(self, number: int, kind: int, body: bytes | memoryview, name: bytes = b"") -> None:
        """Send a frame, after all earlier ones."""
        head = frame_head(number, kind, body, name)
        if len(body) <= _MAX_JOINED_BYTES:
            self._write(head + body)
        else:
            self._write(head)
            self._write(memoryview(body))

    def _write(self, data: bytes | memoryview) -> None:
        transport = self._transport
        if self._file is not None and not transport.get_write_buffer_size():
            if transport.is_closing():  # another connection may have reused the descriptor
                return
            try:
                sent = os.write(self._file, data)
            except OSError:  # let the transport handle a full buffer or a disconnect
                sent = 0
            if sent == len(data):
                return
            data = data[sent:]
        transport.write(data)
