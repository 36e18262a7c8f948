"""The format in which large arguments and replies travel between a caller and a host.

The sender replaces the bytes with an *announcement*. The receiver then asks for one piece after
another, in the ordinary requests and responses. No message is therefore larger than a small call
can make it, and other calls travel between the pieces.

Nothing here recovers from a loss. The caller resends its calls, which repeats the announcements,
and the receiver asks again from where it stopped.
"""

import struct
from io import BytesIO
from typing import Final, NamedTuple, Self

from paxos_ray.durable.data.protocol import encode_error
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.machines.errors import OperationFailed

MAX_WHOLE_BYTES = MESSAGE_BYTES + 4_096
"""The largest payload or reply that is sent whole. It leaves space for a trace header."""

PIECE_BYTES = 2 << 20

PIECE: Final = "<piece>"
"""The method name of a note that carries a packed `Piece`. A host's have negative numbers."""

LARGE_ARGUMENTS: Final = b"\x80\x05cpaxos_ray\nlarge_arguments_need_hosts_of_0_19\n."
"""The prefix of an announced payload. An earlier host fails to load it, and shows this name."""

LARGE_REPLY: Final = encode_error(
    OperationFailed("the call succeeded, but receiving its large result needs paxos_ray 0.19")
)
"""The prefix of an announced reply. Only an earlier caller shows this error."""

_ANNOUNCEMENT = struct.Struct(">QQ")
_HEAD = struct.Struct(">QQQ")


def announcement(prefix: bytes, size: int, tag: int = 0) -> bytes:
    """Announce `size` bytes. A query that runs again may reply differently, so it has a new tag."""
    return prefix + _ANNOUNCEMENT.pack(size, tag)


class Piece(NamedTuple):
    """The `data` at an `offset` in the arguments or reply of the call with this `number`.

    Without data, it is the request for that piece.
    """

    number: int
    tag: int
    offset: int
    data: bytes | memoryview = b""

    def cut_from(self, whole: bytes) -> bytes:
        """Return the packed piece that this request asks for."""
        data = memoryview(whole)[self.offset : self.offset + PIECE_BYTES]
        return self._replace(data=data).pack()

    def is_last_of(self, whole: bytes) -> bool:
        """Return whether this request asks for the last piece."""
        return self.offset + PIECE_BYTES >= len(whole)

    def pack(self) -> bytes:
        """Encode the piece."""
        return _HEAD.pack(self.number, self.tag, self.offset) + self.data

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """Decode the output of `pack`."""
        number, tag, offset = _HEAD.unpack_from(packed)
        return cls(number, tag, offset, memoryview(packed)[_HEAD.size :])


class Transfer:
    """Collects the `announced` bytes for the call with this `number`."""

    def __init__(self, number: int, announced: bytes) -> None:
        self.number = number
        self.announced = announced
        self._size, self._tag = _ANNOUNCEMENT.unpack(announced[-_ANNOUNCEMENT.size :])
        self._buffer = BytesIO()

    def request(self) -> bytes:
        """Return the packed request for the next piece."""
        return Piece(self.number, self._tag, self._buffer.tell()).pack()

    def add(self, piece: Piece) -> bool:
        """Append a piece if it is the next one, and return whether it was.

        Any other piece must not trigger a request, or all later pieces would also arrive twice.
        """
        if piece[:3] != (self.number, self._tag, self._buffer.tell()):
            return False
        self._buffer.write(piece.data)
        return True

    def result(self) -> bytes | None:
        """Return the bytes without copying them, or None if pieces are missing."""
        return self._buffer.getvalue() if self._buffer.tell() >= self._size else None
