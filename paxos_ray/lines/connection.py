"""The base class of both ends of a line."""

from __future__ import annotations

import asyncio
import os
import socket
from typing import cast

from paxos_ray.system import keep_alive

RECEIVE_BYTES = 1 << 16
"""The most bytes that are received at once on asyncio's own event loop."""


class LineEnd(asyncio.Protocol):
    """One end of a line. It writes at once: an event loop may write only when its present callback
    is done, and the other end would wait for that."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The connection is open: tune its socket."""
        self._transport = cast(asyncio.Transport, transport)
        if hasattr(transport, "max_size"):
            # The default is so large that each receipt maps memory. That takes longer than a call.
            transport.max_size = RECEIVE_BYTES
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            keep_alive(sock)
        encrypted = transport.get_extra_info("ssl_object") is not None
        self._file = None if sock is None or encrypted else sock.fileno()

    def close(self) -> None:
        """Close the line, at once. Calls in progress raise `LineLost`."""
        self._transport.abort()

    def _write(self, data: bytes) -> None:
        """Send these bytes, after all earlier ones."""
        transport = self._transport
        if self._file is not None and not transport.get_write_buffer_size():
            if transport.is_closing():  # its file may belong to another connection by now
                return
            try:
                sent = os.write(self._file, data)
            except OSError:  # the transport finds out whether it has to wait, or the other end left
                sent = 0
            if sent == len(data):
                return
            data = data[sent:]
        transport.write(data)
