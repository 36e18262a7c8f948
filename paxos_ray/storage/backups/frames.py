"""Store a container's content as frames.

A frame is a ZIP member that is compressed with zstd and optionally encrypted. Each frame is
self-contained, so memory use is bounded and the `age` and `zstd` commands can read it.
"""

from collections.abc import Callable
from compression import zstd
from typing import NamedTuple
from zipfile import ZIP_STORED, ZipFile

from paxos_ray.machines.level import Feature
from paxos_ray.storage.backups.encryption import Encryption

FRAMED_FORMAT = 3
"""The format version that introduced frames, for all kinds of container."""

FRAME_BYTES = 1 << 20
"""The maximum size of a frame before compression."""

_ZSTD_OPTIONS: dict[int, int] = {
    zstd.CompressionParameter.compression_level: 1,
    zstd.CompressionParameter.checksum_flag: True,
}


class Framing(NamedTuple):
    """Selects the framed format for a new file."""

    encryption: Encryption | None = None


def framing_at(level: int, encryption: Encryption | None) -> Framing | None:
    """Return the framing that an island uses at the given feature level.

    None selects the zlib formats, which earlier releases can read. Encrypted files never fall back
    to them.
    """
    return Framing(encryption) if encryption or level >= Feature.FRAMED_BACKUPS else None


def frame_name(content: str, number: int, is_encrypted: bool) -> str:
    """Return the name of a frame's ZIP member."""
    return f"{content}.{number:08d}.zst{'.age' if is_encrypted else ''}"


class FrameWriter:
    """Splits the content into frames and passes each stored frame to `on_frame`."""

    def __init__(
        self, file: ZipFile, content: str, framing: Framing, on_frame: Callable[[bytes], None]
    ) -> None:
        self.count = 0
        self._file = file
        self._content = content
        self._encryption = framing.encryption
        self._on_frame = on_frame
        self._compressor = zstd.ZstdCompressor(options=_ZSTD_OPTIONS)
        self._buffer = bytearray()

    def write(self, part: bytes | memoryview) -> None:
        """Append content, storing each frame as it fills up."""
        rest = memoryview(part).cast("B")
        while len(rest) >= (space := FRAME_BYTES - len(self._buffer)):
            self._store(self._buffer + rest[:space] if self._buffer else rest[:space])
            rest = rest[space:]
        self._buffer += rest

    def close(self) -> None:
        """Store the last frame."""
        if self._buffer:
            self._store(self._buffer)

    def _store(self, content: bytearray | memoryview) -> None:
        self._buffer = bytearray()
        # A frame that is compressed in one call declares its size, which readers require.
        frame = self._compressor.compress(content, zstd.ZstdCompressor.FLUSH_FRAME)
        if self._encryption is not None:
            frame = self._encryption.encrypt(frame)
        name = frame_name(self._content, self.count, self._encryption is not None)
        self._file.writestr(name, frame, ZIP_STORED)
        self._on_frame(frame)
        self.count += 1


def decompress(frame: bytes) -> bytes:
    """Decompress a frame. Raises `ValueError` if it is damaged."""
    decompressor = zstd.ZstdDecompressor()
    try:
        if not 0 < (zstd.get_frame_info(frame).decompressed_size or 0) <= FRAME_BYTES:
            raise ValueError("the frame has an invalid size")
        content = decompressor.decompress(frame, FRAME_BYTES + 1)
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None
    if not decompressor.eof:
        raise ValueError("the frame is incomplete")
    return content
