"""Large values: they do not go through the log, which only has their `Content`, a short text for
many bytes. Citizens keep the bytes, in pieces.

The bytes are the number of buffers, their sizes, and the buffers: a pickle, and large parts of the
value that the pickle refers to. So arrays are not copied.
"""

from __future__ import annotations

import pickle
import struct
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple, Self
from urllib.parse import unquote

from paxos_ray.machines.pickling.by_value import pack_in_parts

REFERENCES_MAP = "large values"
"""The map that has the `Content` of each large value that the island keeps. All others are deleted.
Its keys are the name of the `LargeMap` and the key there, see `prefix_of`."""

PIECE_BYTES = 8 << 20
"""The size of a piece."""

APART_BYTES = 1 << 16
"""Parts of a value that are at least this large are not copied into its pickle."""

FORMAT = 1
"""The version of what is described here. It is part of each mention."""

_ALIGNED = 64  # where a buffer begins is a multiple of this, as arrays like it
_SLOW_DISK = 50e6  # bytes per second


class Content(NamedTuple):
    """The bytes of a value: their BLAKE2b digest in hex, their number, and the size of the pieces
    in which they are kept. Equal bytes are kept once."""

    id: str
    size: int
    piece_bytes: int = PIECE_BYTES

    @property
    def pieces(self) -> int:
        """The number of pieces."""
        return -(-self.size // self.piece_bytes)

    @property
    def verify_s(self) -> float:
        """The seconds that a citizen may need to compare its copy with the digest."""
        return self.size / _SLOW_DISK

    @classmethod
    def mentioned(cls, value: Any) -> Self | None:
        """The content that a value in the map `REFERENCES_MAP` stands for. None if it stands for
        none, or for one that only a later release can read."""
        if type(value) not in (tuple, list) or len(value) != 4 or value[0] != FORMAT:
            return None
        return cls(*value[1:])

    @property
    def mention(self) -> list[Any]:
        """The value in the map `REFERENCES_MAP`."""
        return [FORMAT, *self]


def prefix_of(name: str) -> str:
    """How the keys in `REFERENCES_MAP` begin that belong to the large map with this name."""
    return name.replace("%", "%25").replace("/", "%2F") + "/"


def split_key(key: str) -> tuple[str, str]:
    """The name of the large map and the key there, for a key in `REFERENCES_MAP`."""
    name, _, own = key.partition("/")
    return unquote(name), own


def format_keys(keys: Iterable[str], most: int = 100) -> str:
    """These keys in `REFERENCES_MAP` for a message, as users know them. Names the first `most`."""
    ordered = sorted(keys)
    named = [f"{key!r} of large map {name!r}" for name, key in map(split_key, ordered[:most])]
    more = f" and {len(ordered) - most:,} more" if len(ordered) > most else ""
    return ", ".join(named) + more


def by_content(mentions: Iterable[tuple[str, Any]]) -> dict[Content, list[str]]:
    """The contents that these keys and values of `REFERENCES_MAP` stand for, each with its keys."""
    keys: dict[Content, list[str]] = {}
    for key, mention in mentions:
        if content := Content.mentioned(mention):
            keys.setdefault(content, []).append(key)
    return keys


class PackedValue:
    """A value as bytes. The value must not change meanwhile, as its large parts are not copied.
    Raises what pickling raises."""

    def __init__(self, value: Any, piece_bytes: int = PIECE_BYTES) -> None:
        apart: list[memoryview] = []

        def keep(buffer: pickle.PickleBuffer) -> bool:
            """Returns whether the buffer is to be copied into the pickle."""
            try:
                raw = buffer.raw()
            except BufferError:  # it is not contiguous
                return True
            if raw.nbytes < APART_BYTES:
                return True
            apart.append(raw)
            return False

        self.pickle: bytes = pack_in_parts(value, keep)
        buffers = [memoryview(self.pickle), *apart]
        head = struct.pack(f">{len(buffers) + 1}Q", len(buffers), *(b.nbytes for b in buffers))
        self._parts: list[memoryview] = []
        for part in (memoryview(head), *buffers):
            self._parts += [part, memoryview(bytes(-part.nbytes % _ALIGNED))]
        size = sum(part.nbytes for part in self._parts)
        self.content = Content(digest_of(self._parts), size, piece_bytes)

    def pieces(self) -> Iterator[bytes]:
        """The pieces, in order."""
        size = self.content.piece_bytes
        piece, room = [], size
        for part in self._parts:
            while part.nbytes:
                piece.append(part[:room])
                room -= piece[-1].nbytes
                part = part[piece[-1].nbytes :]
                if not room:
                    yield b"".join(piece)
                    piece, room = [], size
        if piece:
            yield b"".join(piece)


def unpack_value(content: bytearray) -> Any:
    """The value that has these bytes, which are not copied: large arrays are parts of them."""
    view = memoryview(content)
    (count,) = struct.unpack_from(">Q", view)
    sizes: Sequence[int] = struct.unpack_from(f">{count}Q", view, 8)
    at, buffers = _after(8 + 8 * count), []
    for size in sizes:
        buffers.append(view[at : at + size])
        at = _after(at + size)
    return pickle.loads(buffers[0], buffers=buffers[1:])


def digest_of(parts: Iterator[bytes] | Sequence[bytes | memoryview]) -> str:
    """The digest of these bytes, see `Content`."""
    total = blake2b(digest_size=20)
    for part in parts:
        total.update(part)
    return total.hexdigest()


def _after(at: int) -> int:
    return at + -at % _ALIGNED
