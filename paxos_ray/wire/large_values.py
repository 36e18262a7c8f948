"""The format of large values, which bypass the log.

The log contains only a value's `Content`: its digest and size. Citizens store the bytes in pieces.

The bytes consist of the number of buffers, their sizes and the buffers themselves. The first buffer
is a pickle, and the rest are the large parts that it refers to, which avoids copying arrays. Only a
pack of items differs: it starts with `PACK_HEADER`, whereas that number starts with a zero byte.
"""

import pickle
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from hashlib import blake2b, sha256
from typing import Any, NamedTuple, Self
from urllib.parse import unquote

from paxos_ray.machines.actors.runs import values as run_values
from paxos_ray.machines.actors.schema.item_rows import PACK_HEADER
from paxos_ray.machines.user_code.by_value import pack_in_parts

REFERENCES_MAP = run_values.REFERENCES_MAP
"""The name of the map that holds a reference to each large value's `Content`.

Unreferenced values are deleted. Each key combines the name of a `LargeMap` with a key in that map
(see `prefix_of`). For values that belong to runs, the name is empty. Since
`Feature.INLINE_VALUES`, a reference can contain its value (see `Content.inline`).
"""

PIECE_BYTES = 8 << 20
"""The size of a piece."""

OUT_OF_BAND_BYTES = 1 << 16
"""Parts of a value that are at least this large are not copied into its pickle."""

FORMAT = 1
"""The version of this format. It is part of each reference."""

_ALIGNMENT = 64  # buffers are aligned for the benefit of arrays
_SLOW_DISK_BYTES_PER_S = 50e6
_LEAST_INLINE = 1 << 64  # no piece is this large, and a value's header alone makes a larger number


class Content(NamedTuple):
    """The identity of a value's bytes. Identical bytes are stored only once.

    Attributes:
        id: The hex digest: BLAKE2b, or truncated SHA-256 for a pack.
        size: The number of bytes.
        piece_bytes: The size of the pieces that the bytes are stored in.
    """

    id: str
    size: int
    piece_bytes: int = PIECE_BYTES

    @property
    def pieces(self) -> int:
        """The number of pieces."""
        return -(-self.size // self.piece_bytes)

    @property
    def verify_s(self) -> float:
        """How long a citizen may need to verify its copy against the digest, in seconds."""
        return self.size / _SLOW_DISK_BYTES_PER_S

    @property
    def inline(self) -> bytes | None:
        """The bytes of a value that is stored in its reference, or None for any other value.

        They take the place of `piece_bytes`, as a little-endian number. A 0.18 client therefore
        sees an ordinary value with one piece, which a voter can answer from the request itself.
        """
        is_inline = self.piece_bytes >= _LEAST_INLINE
        return self.piece_bytes.to_bytes(self.size, "little") if is_inline else None

    @classmethod
    def from_reference(cls, value: Any) -> Self | None:
        """Parse a value from `REFERENCES_MAP`.

        Returns None if the value is not a reference or can be read only by a later release.
        """
        if type(value) not in (tuple, list) or len(value) != 4 or value[0] != FORMAT:
            return None
        return cls(*value[1:])

    @property
    def reference(self) -> list[Any]:
        """The value to store in `REFERENCES_MAP`."""
        return [FORMAT, *self]


def prefix_of(name: str) -> str:
    """Return the prefix of a large map's keys in `REFERENCES_MAP`."""
    return name.replace("%", "%25").replace("/", "%2F") + "/"


def split_key(key: str) -> tuple[str, str]:
    """Split a `REFERENCES_MAP` key into the large map's name and the key in that map."""
    name, _, map_key = key.partition("/")
    return unquote(name), map_key


def format_keys(keys: Iterable[str], max_keys: int = 100) -> str:
    """Format the first `max_keys` of these `REFERENCES_MAP` keys for a user-facing message."""
    ordered = sorted(keys)
    named = dict.fromkeys(map(_describe_key, ordered[:max_keys]))  # packs share one description
    more = f" and {len(ordered) - max_keys:,} more" if len(ordered) > max_keys else ""
    return ", ".join(named) + more


def _describe_key(key: str) -> str:
    if key.startswith(run_values.PACKS):
        return "items or arrays of a durable actor"
    name, map_key = split_key(key)
    return f"{map_key!r} of large map {name!r}" if name else "a value of a call or a run"


def by_content(references: Iterable[tuple[str, Any]]) -> dict[Content, list[str]]:
    """Group the keys of `REFERENCES_MAP` items by their content, except for inline values."""
    keys: dict[Content, list[str]] = {}
    for key, reference in references:
        if (content := Content.from_reference(reference)) and not content.inline:
            keys.setdefault(content, []).append(key)
    return keys


class JoinedValue:
    """A value made of `parts`, which are not copied. Pass `id` if their digest is known."""

    def __init__(
        self, parts: Sequence[bytes | memoryview], piece_bytes: int = PIECE_BYTES, id: str = ""
    ) -> None:
        self._parts = [memoryview(part) for part in parts]
        size = sum(part.nbytes for part in self._parts)
        self.content = Content(id or digest_of(self._parts), size, piece_bytes)

    def pieces(self) -> Iterator[bytes]:
        """Yield the pieces in order."""
        size = self.content.piece_bytes
        piece, free = [], size
        for part in self._parts:
            while part.nbytes:
                piece.append(part[:free])
                free -= piece[-1].nbytes
                part = part[piece[-1].nbytes :]
                if not free:
                    yield b"".join(piece)
                    piece, free = [], size
        if piece:
            yield b"".join(piece)


class PackedValue(JoinedValue):
    """A serialized value.

    Large parts are not copied, so the value must not be modified while this object is in use.
    Pickling errors propagate from the constructor.
    """

    def __init__(self, value: Any, piece_bytes: int = PIECE_BYTES) -> None:
        out_of_band: list[memoryview] = []

        def in_band(buffer: pickle.PickleBuffer) -> bool:
            """Return whether to copy the buffer into the pickle."""
            try:
                raw = buffer.raw()
            except BufferError:  # it is not contiguous
                return True
            if raw.nbytes < OUT_OF_BAND_BYTES:
                return True
            out_of_band.append(raw)
            return False

        self.pickle: bytes = pack_in_parts(value, in_band)
        buffers = [memoryview(self.pickle), *out_of_band]
        head = struct.pack(f">{len(buffers) + 1}Q", len(buffers), *(b.nbytes for b in buffers))
        parts: list[memoryview] = []
        for part in (memoryview(head), *buffers):
            parts += [part, memoryview(bytes(-part.nbytes % _ALIGNMENT))]
        super().__init__(parts, piece_bytes)

    def inlined(self) -> Content:
        """Return a `Content` that contains the value. See `Content.inline`."""
        return self.content._replace(piece_bytes=int.from_bytes(b"".join(self._parts), "little"))


def unpack_value(content: bytearray, loads: Callable[..., Any] = pickle.loads) -> Any:
    """Decode a value without copying. Large arrays become views into `content`."""
    view = memoryview(content)
    (count,) = struct.unpack_from(">Q", view)
    sizes: Sequence[int] = struct.unpack_from(f">{count}Q", view, 8)
    offset, buffers = _aligned(8 + 8 * count), []
    for size in sizes:
        buffers.append(view[offset : offset + size])
        offset = _aligned(offset + size)
    return loads(buffers[0], buffers=buffers[1:])


def parts_of(
    content: Content, spans: Iterable[tuple[int, int]], read: Callable[[int], bytes]
) -> list[bytes]:
    """Return a value's parts by offset and length. `read` returns the piece with a number."""
    read = lru_cache(maxsize=1)(read)
    size = content.piece_bytes
    parts = []
    for offset, length in spans:
        starts = range(offset - offset % size, offset + length, size)
        slices = (read(at // size)[max(offset - at, 0) : offset + length - at] for at in starts)
        parts.append(b"".join(slices))
    return parts


def digest_of(parts: Iterator[bytes] | Sequence[bytes | memoryview]) -> str:
    """Return the digest of the concatenated parts. See `Content`."""
    rest = filter(len, parts)
    first = next(rest, b"")
    # Packs are written at a high rate, and most processors compute SHA-256 in hardware.
    total = sha256(first) if first[:1] == PACK_HEADER[:1] else blake2b(first, digest_size=20)
    for part in rest:
        total.update(part)
    return total.hexdigest()[:40]


def _aligned(offset: int) -> int:
    return offset + -offset % _ALIGNMENT
