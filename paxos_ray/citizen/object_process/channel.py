"""Messages between a citizen and the process of an object. There is one request at a time."""

from __future__ import annotations

import array
import os
import pickle
import socket
from collections.abc import Sequence
from struct import Struct
from typing import Any

_SIZE = Struct(">Q")
_PIECE = 1 << 16
_FILES = 4
_INT = array.array("i").itemsize


class Channel:
    """One end of the connection. It never reads more than one message. So after any message, a copy
    of the process can continue with this end."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def send(self, message: Any, files: Sequence[int] = ()) -> None:
        """Send a message, together with open files. Raises `OSError` if the other end is
        closed."""
        packed = pickle.dumps(message, protocol=5)
        size = _SIZE.pack(len(packed))
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", files))] if files else []
        sent = self._connection.sendmsg([size, packed], rights) - len(size)
        if sent < len(packed):
            self._connection.sendall(memoryview(packed)[sent:])

    def receive(self) -> tuple[Any, list[int]]:
        """Wait for the next message. Returns it, and the files that came with it: none if this
        process cannot open them all. Raises `EOFError`, `OSError`."""
        room = socket.CMSG_SPACE(_FILES * _INT)
        packed, given, flags, _ = self._connection.recvmsg(_PIECE, room)
        packed = self._whole(packed, _SIZE.size)
        (size,) = _SIZE.unpack_from(packed)
        packed = self._whole(packed, _SIZE.size + size)
        files = array.array("i")
        for _, _, data in given:
            files.frombytes(data[: len(data) // _INT * _INT])
        while files and flags & socket.MSG_CTRUNC:
            os.close(files.pop())
        for file in files:
            os.set_inheritable(file, False)
        return pickle.loads(memoryview(packed)[_SIZE.size :]), list(files)

    def _whole(self, begun: bytes, size: int) -> bytes:
        """The first `size` bytes of a message, of which some were received already."""
        while len(begun) < size:
            more = self._connection.recv(size - len(begun), socket.MSG_WAITALL)
            if not more:
                raise EOFError
            begun += more
        return begun

    def close(self) -> None:
        """Close this end in this process."""
        self._connection.close()
