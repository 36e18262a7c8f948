"""How calls and answers are written on a line: each is a frame, with a head and a body."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

CALL: Final = 0
"""A call. The body is the name of the method, a zero byte, and the argument."""

ANSWER: Final = 1
"""The result of a call, which is bytes."""

NOTHING: Final = 2
"""The result None."""

FAILED: Final = 3
"""The error that a call has raised, see `errors`."""

HELLO: Final = 4
"""The first frame of each end: the latest version of messages that it knows. The server's is
followed by the names of the methods that can be called, separated by spaces."""

_HEAD = struct.Struct(">QQB")
_SIZE = _HEAD.size

Frame = tuple[int, int, bytes]
"""The number of a call, the kind of the frame, and the body."""


def frame(number: int, kind: int, body: bytes, name: bytes = b"") -> bytes:
    """The bytes of a frame. For a call, `name` is the method's, with a zero byte."""
    return _HEAD.pack(len(name) + len(body), number, kind) + name + body


class FrameReader:
    """Finds the frames in the bytes that a line receives."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Sequence[Frame]:
        """The frames that are complete with `data`."""
        if not self._buffer and len(data) >= _SIZE:  # usually it is exactly one frame
            size, number, kind = _HEAD.unpack_from(data)
            if len(data) == _SIZE + size:
                return ((number, kind, data[_SIZE:]),)
        buffer = self._buffer
        buffer += data
        frames, start = [], 0
        while len(buffer) - start >= _SIZE:
            size, number, kind = _HEAD.unpack_from(buffer, start)
            end = start + _SIZE + size
            if len(buffer) < end:
                break
            with memoryview(buffer) as view:
                frames.append((number, kind, bytes(view[start + _SIZE : end])))
            start = end
        del buffer[:start]
        return frames
