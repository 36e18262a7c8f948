"""An application's files, and the Merkle tree of pieces that they are stored as.

The root's children are *listings*. A listing's data is a list of names, and its children are the
corresponding files. Files are assigned to listings by a checksum of their names, so changing,
adding or removing one file leaves every other listing unchanged. A file piece holds the file's
first bytes, and its children hold the rest. Digests cover the uncompressed data, because
compression varies between machines.
"""

import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import sha256
from typing import Final, NamedTuple
from zlib import crc32

from paxos_ray.machines.actors.schema.source_rows import Piece, children_of
from paxos_ray.machines.user_code.applications import module_of
from paxos_ray.wire.errors import UpgradeNeeded

MAX_BYTES: Final = 64 << 20
MAX_FILES: Final = 10_000

_FORMAT: Final = b"source 1"
_LISTINGS: Final = 32
_PIECE_BYTES: Final = 256 << 10

ReadPieces = Callable[[Iterable[str]], dict[str, Piece]]
"""A function that reads the pieces with the given digests and returns them by digest."""


class Tree(NamedTuple):
    """The `root` digest, the digests of the `files` by name, and all `pieces` by digest."""

    root: str
    files: dict[str, str]
    pieces: dict[str, Piece]


@dataclass(frozen=True)
class SourceFiles:
    """File `contents` by name. Names are relative to a single `sys.path` entry."""

    contents: dict[str, bytes] = field(repr=False)

    @property
    def digest(self) -> str:
        """The digest of all names and contents, in hex."""
        return self.tree.root

    @property
    def digests(self) -> dict[str, str]:
        """The digest of each file's content, by name."""
        return self.tree.files

    @property
    def packages(self) -> list[str]:
        """The sorted names of the top-level packages and modules, excluding data directories."""
        modules = filter(None, map(module_of, self.contents))
        return sorted({module.partition(".")[0] for module in modules})

    @cached_property
    def tree(self) -> Tree:
        """The files as uncompressed pieces."""
        pieces: dict[str, Piece] = {}

        def add(data: bytes, children: Iterable[str] = ()) -> str:
            piece = Piece(bytes.fromhex("".join(children)), data)
            digest = digest_of(piece)
            pieces[digest] = piece
            return digest

        files = {}
        listings: dict[int, dict[bytes, str]] = {}
        for name in sorted(self.contents, key=os.fsencode):
            content = self.contents[name]
            starts = range(_PIECE_BYTES, len(content), _PIECE_BYTES)
            rest = [add(content[start : start + _PIECE_BYTES]) for start in starts]
            files[name] = add(content[:_PIECE_BYTES], rest)
            encoded = os.fsencode(name)
            listings.setdefault(crc32(encoded) % _LISTINGS, {})[encoded] = files[name]
        listed = [add(b"\0".join(each), each.values()) for _, each in sorted(listings.items())]
        return Tree(add(_FORMAT, listed), files, pieces)


def is_metadata(name: str) -> bool:
    """Return whether the named file is distribution metadata for `importlib.metadata`."""
    return name.partition("/")[0].endswith(".dist-info")


def digest_of(piece: Piece) -> str:
    """Return the hex digest of an uncompressed piece."""
    return sha256(b"%d %b%b" % (len(piece.children), piece.children, piece.data)).hexdigest()


def read_listings(read: ReadPieces, digest: str) -> dict[str, str]:
    """Read the `SourceFiles.digests` of the source with this digest. Raises `UpgradeNeeded`."""
    root = read([digest])[digest]
    if root.data != _FORMAT:
        raise UpgradeNeeded("a later release of paxos_ray has stored these files: install it")
    files: list[tuple[str, str]] = []
    for listing in read(children_of(root)).values():
        files += zip(os.fsdecode(listing.data).split("\0"), children_of(listing), strict=True)
    return dict(sorted(files))


def read_files(read: ReadPieces, digest: str) -> SourceFiles:
    """Read the files of the source with this digest. Raises `UpgradeNeeded`."""
    files = read_listings(read, digest)
    first = read(files.values())
    rest = read(child for piece in first.values() for child in children_of(piece))
    contents = {}
    for name, file in files.items():
        pieces = first[file], *(rest[child] for child in children_of(first[file]))
        contents[name] = b"".join(piece.data for piece in pieces)
    return SourceFiles(contents)
