"""Uploads an application's files to an island and downloads them. All functions block."""

import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.large_values import with_patience
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.source.pieces import (
    MAX_BYTES,
    SourceFiles,
    Tree,
    digest_of,
    read_files,
    read_listings,
)
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import QueryMethod, Store, query_of
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.source_rows import Piece, UploadedPiece, children_of
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import StorageError

_ENTRY_BYTES: Final = 512 << 10  # an entry ends with the piece that reaches this size
_PIECES_PER_CALL: Final = 500


def upload(client: Client, name: str, files: SourceFiles) -> None:
    """Upload the pieces that the group `name` is missing. The group does not have to exist yet.

    Call this before each attempt to deploy the files: the deployment raises `AlreadyDeployed` if
    some are gone by then. Raises `IslandFull`, `IslandHeld` or an outage error.
    """
    for rows in _entries(files.tree, _missing(client, name, files.tree)):
        client.write((REGISTRY, "upload", (name, rows))).result(TIMEOUT_S)


def list_files(client: Client, name: str, digest: str) -> dict[str, str]:
    """Return the `SourceFiles.digests` for one of a group's source versions.

    Raises the same errors as `download`, plus outage errors.
    """
    return read_listings(partial(_read, client, name, is_patient=False), digest)


def download(client: Client, name: str, digest: str) -> SourceFiles:
    """Download one of a group's source versions, waiting while the island is unavailable.

    Raises `UnknownObject` if no deployment has the files anymore, or `StorageError` if they are
    corrupted.
    """
    return read_files(partial(_read, client, name, is_patient=True), digest)


def _missing(client: Client, name: str, tree: Tree) -> list[str]:
    """Return the digests of the pieces to upload. A stored piece implies its descendants."""
    missing: list[str] = []
    pending = [tree.root]
    while pending:
        try:
            found = _ask(client, name, Store.missing_pieces, pending)
        except UnknownObject:
            return list(tree.pieces)
        del pending[:_PIECES_PER_CALL]
        missing += found
        pending += (child for digest in found for child in children_of(tree.pieces[digest]))
    return list(dict.fromkeys(missing))


def _entries(tree: Tree, digests: list[str]) -> Iterator[list[Fields]]:
    rows: list[Fields] = []
    size = 0
    for digest in digests:
        piece = tree.pieces[digest]
        row = UploadedPiece(digest, piece.children, zlib.compress(piece.data))
        rows.append(tuple(row))
        size += sum(map(len, row))
        if size >= _ENTRY_BYTES or len(rows) >= _PIECES_PER_CALL:
            yield rows
            rows = []
            size = 0
    if rows:
        yield rows


def _read(client: Client, name: str, digests: Iterable[str], is_patient: bool) -> dict[str, Piece]:
    pieces = {}
    pending = list(dict.fromkeys(digests))
    while pending:
        rows = with_patience(lambda: _ask(client, name, Store.pieces, pending), is_patient)
        for digest, row in zip(pending, rows, strict=False):
            pieces[digest] = _verified(name, digest, parser_of(Piece)(row))
        del pending[: len(rows)]
    return pieces


def _ask[T](
    client: Client, name: str, method: QueryMethod[[list[str]], T], digests: list[str]
) -> T:
    """Query the store about the first batch of digests."""
    return call_store(client, query_of(name, method, digests[:_PIECES_PER_CALL]), TIMEOUT_S)


def _verified(name: str, digest: str, stored: Piece) -> Piece:
    with suppress(zlib.error):
        piece = Piece(stored.children, zlib.decompressobj().decompress(stored.data, MAX_BYTES))
        if digest_of(piece) == digest:
            return piece
    raise StorageError(name, "a deployed file of these actors is damaged")
