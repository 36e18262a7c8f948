"""Messaging between a citizen and an object's process, one request at a time."""

import array
import os
import pickle
import socket
from collections.abc import Sequence
from struct import Struct
from typing import Any

_SIZE = Struct(">Q")
_CHUNK_BYTES = 1 << 16
_MAX_FILES = 4


class Channel:
    """One end of the connection.

    A channel never reads past the end of a message, so a forked process can take it over after any
    message.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def send(self, message: Any, files: Sequence[int] = ()) -> None:
        """Send a message and open files. Raise `OSError` if the other end is closed."""
        packed = pickle.dumps(message, protocol=5)
        size = _SIZE.pack(len(packed))
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", files))] if files else []
        sent = self._connection.sendmsg([size, packed], rights) - len(size)
        if sent < len(packed):
            self._connection.sendall(memoryview(packed)[sent:])

    def receive(self) -> tuple[Any, list[int]]:
        """Wait for the next message and return it with any attached files.

        No files are returned if this process cannot open all of them. Raises `EOFError` or
        `OSError` on failure.
        """
        packed, files, flags, _ = socket.recv_fds(self._connection, _CHUNK_BYTES, _MAX_FILES)
        packed = self._complete(packed, _SIZE.size)
        (size,) = _SIZE.unpack_from(packed)
        packed = self._complete(packed, _SIZE.size + size)
        while files and flags & socket.MSG_CTRUNC:
            os.close(files.pop())
        for file in files:
            os.set_inheritable(file, False)
        return pickle.loads(memoryview(packed)[_SIZE.size :]), files

    def _complete(self, received: bytes, size: int) -> bytes:
        """Keep reading a partially received message until it has `size` bytes."""
        while len(received) < size:
            more = self._connection.recv(size - len(received), socket.MSG_WAITALL)
            if not more:
                raise EOFError
            received += more
        return received

    def close(self) -> None:
        """Close this end in this process."""
        self._connection.close()
