"""Line framing: each call and response is a frame with a header and a body."""

import struct
from collections.abc import Sequence
from typing import Final

CALL: Final = 0
"""A call. The body is the name of the method, a zero byte, and the argument."""

ANSWER: Final = 1
"""A call's result, as bytes."""

NOTHING: Final = 2
"""A result of None."""

FAILED: Final = 3
"""The exception that a call raised. See `errors`."""

HELLO: Final = 4
"""The first frame from each end, containing the latest message version it supports.

The server appends the names of the callable methods, separated by spaces.
"""

PART: Final = 5
"""Bytes to append to the body of the next call or result with this number. See `PartedFrames`."""

RECEIPT: Final = 6
"""Acknowledges the oldest unacknowledged `PART`. Only lines to a gateway use these two kinds."""

_HEAD = struct.Struct(">QQB")
_SIZE = _HEAD.size

type Frame = tuple[int, int, bytes]
"""The call number, frame kind and body."""


def frame_head(number: int, kind: int, body: bytes | memoryview, name: bytes = b"") -> bytes:
    """Encode the part of a frame before `body`.

    For a call, `name` is the method name followed by a zero byte.
    """
    return _HEAD.pack(len(name) + len(body), number, kind) + name


def frame(number: int, kind: int, body: bytes) -> bytes:
    """Encode a frame."""
    return frame_head(number, kind, body) + body


class FrameReader:
    """Splits a line's incoming bytes into frames, copying each body once."""

    def __init__(self) -> None:
        # State of the partially received frame:
        self._head = b""
        self._pieces: list[memoryview] = []
        self._received = 0  # body bytes in `_pieces`

    @property
    def expected_bytes(self) -> int:
        """The size that the partially received frame has announced, or 0."""
        return _HEAD.unpack(self._head)[0] if len(self._head) == _SIZE else 0

    def feed(self, data: bytes) -> Sequence[Frame]:
        """Consume `data` and return the frames that it completes."""
        if not self._head and len(data) >= _SIZE:  # usually it is exactly one frame
            size, number, kind = _HEAD.unpack_from(data)
            if len(data) == _SIZE + size:
                return ((number, kind, data[_SIZE:]),)
        frames, rest = [], memoryview(data)
        while rest:
            start = _SIZE - len(self._head)
            self._head += rest[:start]
            if len(self._head) < _SIZE:
                break
            size, number, kind = _HEAD.unpack(self._head)
            end = start + size - self._received
            piece, rest = rest[start:end], rest[end:]
            self._pieces.append(piece)
            self._received += len(piece)
            if self._received == size:
                frames.append((number, kind, b"".join(self._pieces)))
                self._head, self._pieces, self._received = b"", [], 0
        return frames
