"""The stored form of an actor state that has out-of-band buffers, such as the memory of arrays.

Each buffer belongs to a *segment*, which is the concatenation of its buffers in pickle order. A
large buffer has a segment to itself, and small ones share one. Segments are cut into *chunks*,
which are the items of the hidden collection `BUFFERS`. The state itself is a `BufferIndex` followed
by the pickle.
"""

import struct
import zlib
from itertools import accumulate
from operator import sub
from typing import Final, NamedTuple

BUFFERS: Final = 1 << 48
"""The number of the collection that holds an actor's chunks. User collections count up from 1."""

CHUNK_BYTES: Final = 64 << 10

_MARK: Final = b"\x00buffers"  # no pickle starts with a zero
_VERSION: Final = 1
_HEAD: Final = struct.Struct("<8sB16sII")  # mark, version, revision, buffer count, table size


class BufferIndex(NamedTuple):
    """Where a state's buffers are stored. The sequences have an entry for each, in pickle order.

    Attributes:
        revision: Identifies the buffers' contents, so a stored state changes whenever they do.
        segments: The segment of each buffer.
        sizes: The size of each buffer, in bytes.
        writable: 1 for a buffer that is loaded as a `bytearray`, and 0 for `bytes`.
    """

    revision: bytes
    segments: tuple[int, ...]
    sizes: tuple[int, ...]
    writable: bytes

    def pack(self) -> bytes:
        """Return the bytes that precede the pickle."""
        count = len(self.sizes)
        steps = map(sub, self.segments, (0, *self.segments))  # these compress well
        table = zlib.compress(struct.pack(f"<{2 * count}q", *steps, *self.sizes) + self.writable)
        return _HEAD.pack(_MARK, _VERSION, self.revision, count, len(table)) + table


def split_index(state: bytes) -> tuple[BufferIndex | None, bytes]:
    """Split a stored state into its index, if any, and the rest. Raises `ValueError`."""
    if not state.startswith(_MARK):
        return None, state
    _, version, revision, count, size = _HEAD.unpack_from(state)
    if version != _VERSION:
        raise ValueError(f"its buffers have format {version}, which needs a later release")
    end = _HEAD.size + size
    table = zlib.decompress(state[_HEAD.size : end])
    numbers = struct.unpack_from(f"<{2 * count}q", table)
    segments = tuple(accumulate(numbers[:count]))
    return BufferIndex(revision, segments, numbers[count:], table[-count:]), state[end:]


def chunk_key(segment: int, chunk: int = 0) -> str:
    """Return a chunk's item key. Keys sort by segment and then by position."""
    return f"{segment:012x}{chunk:04x}"
