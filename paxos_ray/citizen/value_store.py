"""Storage for a citizen's large values. See `wire.large_values`.

Values are kept in Ray's object store, or in files if the island is stored. The map that refers to
them is part of the replicated state. An unreferenced value is deleted, but not while it is in use:
a client sends a value before writing the reference, and a value can be replaced while a client is
reading it. Packs are the exception: see `value_service.FreedPacks`.

A copy counts only once it has been verified against its digest. Verification produces a checksum
for each piece, which is checked on every read. A corrupt copy counts as missing, so the coordinator
replaces it.
"""

import threading
import time
from collections.abc import Container, Hashable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING
from zlib import crc32

from paxos_ray.storage.large_values import ValueFiles
from paxos_ray.system.logs import log
from paxos_ray.wire.large_values import Content, digest_of

if TYPE_CHECKING:  # imports Ray
    from paxos_ray.citizen.object_store import ObjectStore

UNUSED_TIMEOUT_S = 60.0
"""A value is deleted after being neither referenced nor used for this many seconds."""

VERIFY_INTERVAL_S = 24 * 3_600.0
"""How often an apparently unchanged copy is reverified against its digest."""

_UNREADABLE = (OSError, LookupError)


@dataclass(slots=True, eq=False)
class _LocalCopy:
    """The state of this citizen's copy of a value. Times are monotonic."""

    present: bool = False  # complete and not known to be corrupt
    checksums: tuple[int, ...] = ()  # one per piece, once verified
    version: Hashable | None = None  # the version last verified, whether intact or not
    verified_at: float = 0.0
    used_at: float = 0.0
    arrived: set[int] = field(default_factory=set)  # the pieces received for a new copy
    arrived_at: float = 0.0
    lock: threading.RLock = field(default_factory=threading.RLock)


class LargeValues:
    """One citizen's large values. Thread-safe."""

    def __init__(self, pieces: ValueFiles | ObjectStore) -> None:
        self._pieces = pieces
        self._lock = threading.Lock()
        self._opened_at = time.monotonic()
        self._copies = {
            id: _LocalCopy(present=pieces.version(id) is not None, used_at=self._opened_at)
            for id in pieces.ids()
        }

    def hold(self, content: Content, number: int, piece: bytes) -> bool:
        """Store a piece and return whether the value is complete.

        If there is not enough space, drops the other pieces and raises `StorageError`.
        """
        copy = self._use(content.id)
        with copy.lock:
            if self.has(content):
                return True
            copy.arrived_at = time.monotonic()
            try:
                if number not in copy.arrived:
                    self._pieces.write(content, number, piece)
                    copy.arrived.add(number)
                if len(copy.arrived) < content.pieces:
                    return False
                checksums = _checksums(content, self._pieces.written(content))
                if checksums:
                    self._pieces.complete(content)
                    self._note_verified(content, copy, checksums)
                else:
                    log.warning("the large value %s arrived damaged: ignored", content.id)
            except BaseException:
                self._abandon(content.id, copy)
                raise
            self._abandon(content.id, copy)
            return bool(checksums)

    def has(self, content: Content) -> bool:
        """Return whether the value is complete and intact, reading it fully if unverified."""
        return bool(content.inline or self._verified(content, self._use(content.id)))

    def piece(self, content: Content, number: int) -> bytes | None:
        """Return a verified piece of a value, or None if the value is incomplete or corrupt."""
        if inline := content.inline:
            return inline
        copy = self._use(content.id)
        checksums = self._verified(content, copy)
        if not checksums:
            return None
        with suppress(*_UNREADABLE):
            piece = self._pieces.read(content, number)
            if crc32(piece) == checksums[number]:
                return piece
        self._verify(content, copy)
        return None

    def parts(self, content: Content, spans: Iterable[tuple[int, int]]) -> list[bytes]:
        """Return parts of a value by offset and length, or [] if it is incomplete or corrupt.

        Unlike pieces, the parts are not checked for damage that occurred since the last scrub.
        """
        with suppress(*_UNREADABLE):
            if self.has(content):
                return self._pieces.read_parts(content, spans)
        return []

    def delete(self, id: str) -> None:
        """Delete a value that will never be referenced again, even if it was used recently."""
        if (copy := self._copies.get(id)) is not None:
            with copy.lock:
                self._abandon(id, copy)
                self._pieces.delete(id)
                copy.present = False
                copy.checksums = ()
                copy.version = None
                copy.used_at = -inf  # `lacking` forgets it

    def scrub(self, referenced: Iterable[Content]) -> None:
        """Verify any copies of these values that changed or were not verified recently."""
        for content in referenced:
            if copy := self._copies.get(content.id):
                if copy.verified_at < time.monotonic() - VERIFY_INTERVAL_S:
                    self._verify(content, copy)
                self._verified(content, copy)

    def lacking(self, referenced: Iterable[Content]) -> list[Content]:
        """Return the referenced values that are incomplete here or known to be corrupt.

        Also deletes values that were neither referenced nor used recently.
        """
        contents = {content.id: content for content in referenced}
        now = time.monotonic()
        with self._lock:
            for id, copy in list(self._copies.items()):
                if id in contents:
                    copy.used_at = now
                unused = copy.used_at < now - UNUSED_TIMEOUT_S
                stalled = copy.arrived and copy.arrived_at < now - UNUSED_TIMEOUT_S
                if (unused or stalled) and copy.lock.acquire(blocking=False):
                    try:
                        self._abandon(id, copy)
                        if unused:
                            self._pieces.delete(id)
                            del self._copies[id]
                    finally:
                        copy.lock.release()
            present = {id for id, copy in self._copies.items() if copy.present}
        return [content for id, content in contents.items() if id not in present]

    @property
    def count(self) -> int:
        """The number of values, complete or not."""
        return len(self._copies)

    def expire_inherited(self, referenced: Container[str]) -> None:
        """Let `lacking` immediately delete unused values left by an earlier process.

        Values whose IDs are in `referenced` are kept. This is safe only if that process's clients
        exited with it.
        """
        with self._lock:
            for id, copy in self._copies.items():
                if copy.used_at == self._opened_at and id not in referenced:
                    copy.used_at = -inf

    def expire_all(self) -> None:
        """Let `lacking` delete all unreferenced values immediately."""
        with self._lock:
            for copy in self._copies.values():
                copy.used_at = -inf

    def _use(self, id: str) -> _LocalCopy:
        with self._lock:
            copy = self._copies.setdefault(id, _LocalCopy())
            copy.used_at = time.monotonic()
            return copy

    def _abandon(self, id: str, copy: _LocalCopy) -> None:
        copy.arrived.clear()
        self._pieces.abandon(id)

    def _version(self, content: Content) -> Hashable:
        return self._pieces.version(content.id), content.piece_bytes

    def _verified(self, content: Content, copy: _LocalCopy) -> tuple[int, ...]:
        """Return the checksums of the value's pieces, or `()` if there is no intact copy."""
        if copy.version != self._version(content):
            with copy.lock:
                if copy.version != self._version(content):
                    self._verify(content, copy)
        return copy.checksums

    def _verify(self, content: Content, copy: _LocalCopy) -> None:
        """Verify the copy against its digest. If it is missing or corrupt, try its spares."""
        with copy.lock:
            try:
                checksums = self._read_whole(content)
                while not checksums and self._pieces.use_spare(content.id):
                    checksums = self._read_whole(content)
                if checksums:
                    self._abandon(content.id, copy)
                    self._pieces.make_private(content)
                self._note_verified(content, copy, checksums)
            except _UNREADABLE as error:
                if copy.present:
                    log.warning("the large value %s cannot be read: %s", content.id, error)
                copy.present = False
                copy.checksums = ()
                copy.version = None  # retried later

    def _read_whole(self, content: Content) -> tuple[int, ...]:
        if self._pieces.version(content.id) is None:
            return ()
        checksums = _checksums(content, self._pieces.stored(content))
        if not checksums:
            log.warning("this citizen's copy of the large value %s is damaged", content.id)
        return checksums

    def _note_verified(
        self, content: Content, copy: _LocalCopy, checksums: tuple[int, ...]
    ) -> None:
        copy.present, copy.checksums = bool(checksums), checksums
        copy.version, copy.verified_at = self._version(content), time.monotonic()


def _checksums(content: Content, pieces: Iterator[bytes]) -> tuple[int, ...]:
    """Return each piece's checksum, or `()` if the pieces do not match the value."""
    checksums: list[int] = []

    def summed() -> Iterator[bytes]:
        for piece in pieces:
            checksums.append(crc32(piece))
            yield piece

    return tuple(checksums) if digest_of(summed()) == content.id else ()
