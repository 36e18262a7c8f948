"""A ZIP file that holds content, its description and a proof.

The proof is the signed description. The content is a single zlib member or, starting with format 3,
a series of frames (see `FrameWriter`).

The description includes the content's length and hash, so verifying the signature and reading all
of the content proves that neither was changed. Frames are hashed as stored, so checking them needs
no private key and the hash reveals nothing about the plaintext.

A forged member can inflate to a thousand times its size, so each is either streamed or read up to a
limit that no genuine file exceeds. The content ends at the length in the description.
"""

import json
import os
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from compression import zstd
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import IO, Any, BinaryIO, NamedTuple, NoReturn, Self
from zipfile import ZIP_DEFLATED, ZIP_STORED, BadZipFile, ZipFile

from paxos_ray.machines.level import Feature
from paxos_ray.storage.backups.encryption import NO_KEYS, Encryption, PrivateKeys
from paxos_ray.wire.errors import StorageError

_PROOF = "proof"
_ZLIB_LEVEL = 1  # higher levels take several times as long to save a few percent
_READ_BYTES = 4 << 20

_MAX_SIGNATURE_BYTES = 1024

_DESCRIPTION_BYTES = 1 << 20
"""Enough for a description without its lists of large values and public keys."""

_LIST_ITEM = re.compile(rb'\n  "[0-9a-z-]{40,62}",')
"""An item of those lists, as `finish` formats it."""

_MAX_LIST_RATIO = 4
"""How far those lists can be compressed: over a quarter of their bits are random."""

_DAMAGE = (
    *(BadZipFile, zlib.error, EOFError, LookupError),
    *(OSError, OverflowError, RuntimeError, ValueError),
)
"""Exceptions that `zipfile` raises for a damaged file.

A flipped flag can even make it ask for a password.
"""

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
    """Splits the content into frames and passes each stored frame to `on_frame`.

    A frame is a ZIP member that is compressed with zstd and optionally encrypted. Each frame is
    self-contained, so memory use is bounded and the `age` and `zstd` commands can read it.
    """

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


class ContainerKind(NamedTuple):
    """A kind of container.

    Attributes:
        name: The name used in errors and signatures.
        about: The name of the ZIP member that holds the description.
        content: The name of the ZIP member that holds the content.
        format: The format version.
    """

    name: str
    about: str
    content: str
    format: int


class ContainerWriter:
    """A file object for writing a new container's content.

    Call `finish` to complete the file. Without `framing`, the file uses a zlib format.
    """

    def __init__(
        self, file: Path | BinaryIO, kind: ContainerKind, framing: Framing | None = None
    ) -> None:
        self.size = 0
        """How many bytes were written."""
        self._kind = kind
        self._digest = sha256()
        self._file = ZipFile(file, "w", ZIP_DEFLATED, compresslevel=_ZLIB_LEVEL)
        self._framing = framing
        self._content = (
            self._file.open(kind.content, "w", force_zip64=True)
            if framing is None
            else FrameWriter(self._file, kind.content, framing, self._digest.update)
        )

    def write(self, part: Any) -> int:
        """Append a part and return its length."""
        part = part if isinstance(part, bytes | memoryview) else bytes(part)
        with self.closed_on_error():
            self._content.write(part)
        if self._framing is None:
            self._digest.update(part)
        self.size += len(part)
        return len(part)

    def finish(self, about: Mapping[str, object], sign: Callable[[bytes], bytes]) -> dict[str, Any]:
        """Add the description, close the file, and return the complete description."""
        kind = self._kind
        with self.closed_on_error():
            self._content.close()
        if isinstance(self._content, FrameWriter):
            about = {**about, "format": FRAMED_FORMAT, "frames": self._content.count}
        if self._framing is not None and self._framing.encryption is not None:
            about = {**about, "recipients": self._framing.encryption.recipients}
        size, digest = f"{kind.content}_bytes", f"{kind.content}_sha256"
        description = {
            "format": kind.format,
            **about,
            size: self.size,
            digest: self._digest.hexdigest(),
        }
        text = json.dumps(description, indent=1).encode()
        with self.closed_on_error():
            self._file.writestr(kind.about, text)
            self._file.writestr(_PROOF, sign(text))
            self._file.close()
        return description

    @contextmanager
    def closed_on_error(self) -> Iterator[None]:
        """Close the file if writing fails, since deleting an open file frees no space."""
        try:
            yield
        except BaseException:
            for opened in (self._content, self._file):
                with suppress(OSError):
                    opened.close()
            raise


class Container:
    """A container opened for reading. Use it as a context manager.

    `url` identifies the file in errors. Raises `StorageError` if the file is the wrong kind, is
    damaged, or comes from a later release.
    """

    def __init__(self, file: Path | BinaryIO, url: str, kind: ContainerKind) -> None:
        self._url, self._kind = url, kind
        self._keys = NO_KEYS
        try:
            self._file = ZipFile(file)
        except _DAMAGE as error:
            reason = error.strerror if isinstance(error, OSError) else None
            reason = reason or f"this is not a {kind.name}, or it is truncated"
            raise StorageError(url, reason) from None
        try:
            self._open()
        except BaseException:
            self._file.close()
            raise

    def _open(self) -> None:
        kind = self._kind
        try:
            self._text = self._read_description(self._description_limit())
            if len(_LIST_ITEM.sub(b"", self._text)) > _DESCRIPTION_BYTES:
                self.fail()  # other JSON can take twenty times its size in memory
            self.about: dict[str, Any] = json.loads(self._text)
            """The parsed description."""
            version = self.about["format"]
            if version <= kind.format:
                self.signature = self._read_signature()
                """What precedes the description in the proof. Empty without a secret."""
                self.content_bytes = int(self.about[f"{kind.content}_bytes"])
                self.is_framed: bool = version >= FRAMED_FORMAT
                self._frame_count = int(self.about["frames"]) if self.is_framed else 0
                self.recipients = tuple(map(str, self.about.get("recipients", ())))
                """The public keys that the content is encrypted to, if any."""
                self.value_names = tuple(map(str, self.about.get("values", ())))
                """The file names of the referenced large values. Only framed files list them."""
                self._describe()
        except (*_DAMAGE, TypeError):
            self.fail()
        if version > kind.format:
            reason = f"the {kind.name} has format {version}, and this release reads formats up to "
            raise StorageError(
                self._url,
                f"{reason}{kind.format}: install the release that wrote it, or a later one",
            )

    def _description_limit(self) -> int:
        assert self._file.fp is not None
        file_bytes = self._file.fp.seek(0, os.SEEK_END)
        stored_bytes = min(self._file.getinfo(self._kind.about).compress_size, file_bytes)
        return _DESCRIPTION_BYTES + _MAX_LIST_RATIO * stored_bytes

    def _read_description(self, limit: int) -> bytes:
        return self._read(self._kind.about, limit)

    def signed_parts(self) -> Iterable[bytes]:
        """Return the description as it was signed, in parts."""
        return (self._text,)

    def _read_signature(self) -> bytes:
        """Return the start of the proof, and check that the rest is the description."""
        about = self._kind.about
        size = self._file.getinfo(_PROOF).file_size - self._file.getinfo(about).file_size
        if not 0 <= size <= _MAX_SIGNATURE_BYTES:
            self.fail()
        with self._open_member(_PROOF) as proof:
            signature = proof.read(size)
            if any(proof.read(len(part)) != part for part in self.signed_parts()) or proof.read(1):
                self.fail()
        return signature

    def _describe(self) -> None:
        """Parse the description in a subclass. Conversion errors are treated as damage."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def unlock(self, keys: PrivateKeys) -> None:
        """Set the keys for `content`. Raises `KeyNeeded` if none of them matches."""
        keys.require(self.recipients, self._url)
        self._keys = keys

    def content(self) -> Iterator[bytes]:
        """Yield the content in parts.

        Do not use the parts until all have been read without error. Only then are they known to
        match the description.
        """
        self._keys.require(self.recipients, self._url)
        size = 0
        for part in self.stored_parts():
            try:
                plaintext = self._keys.decrypt(part) if self.recipients else part
                content = decompress(plaintext) if self.is_framed else plaintext
            except _DAMAGE:
                self.fail()
            size += len(content)
            if size > self.content_bytes:
                self.fail()
            yield content

    def stored_parts(self) -> Iterator[bytes]:
        """Read and check the content without decrypting or decompressing its frames."""
        digest = sha256()
        try:
            for part in self._read_members():
                digest.update(part)
                yield part
        except _DAMAGE:
            self.fail()
        if digest.hexdigest() != self.about.get(f"{self._kind.content}_sha256"):
            self.fail()

    def _read_members(self) -> Iterator[bytes]:
        if not self.is_framed:
            yield from self._stream(self._kind.content, self.content_bytes)
            return
        limit = 2 * (FRAME_BYTES + len(self._text))  # age adds a header for each public key
        for number in range(self._frame_count):
            yield self._read(frame_name(self._kind.content, number, bool(self.recipients)), limit)

    def _read(self, name: str, limit: int) -> bytes:
        return b"".join(self._stream(name, limit))

    def _stream(self, name: str, limit: int | None = None) -> Iterator[bytes]:
        """Yield a member in parts, unless it has more than `limit` bytes."""
        # `zipfile` never returns more than this size, but only `read(n)` inflates no more.
        if limit is not None and self._file.getinfo(name).file_size > limit:
            self.fail()
        with self._open_member(name) as member:
            while part := member.read(_READ_BYTES):
                yield part

    def _open_member(self, name: str) -> IO[bytes]:
        # With other methods, `zipfile` inflates without a limit.
        if self._file.getinfo(name).compress_type not in (ZIP_STORED, ZIP_DEFLATED):
            self.fail()
        return self._file.open(name)

    def fail(self) -> NoReturn:
        """Raise a `StorageError` saying that the file is damaged."""
        raise StorageError(self._url, f"the {self._kind.name} is damaged") from None
