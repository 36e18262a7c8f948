"""The donor's side of a page-by-page copy of a state file. See also `page_copy`.

The main file changes only when its write-ahead log (WAL) is checkpointed into it. The donor tracks
the affected pages and resends them. The last pages are read between two WAL checkpoints, so the
copy exactly matches the file at that moment. No transaction is held open, so the WAL is truncated
as usual.
"""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from paxos_ray.storage.wal import pages_in

PAGE_BYTES: Final = 4_096

PAGES_PER_PART: Final = 1_024

MAX_PASSES: Final = 3
"""Abandon a copy after reading this many times the file's size.

At that point, the pages are changing too fast.
"""

IDLE_TIMEOUT_S: Final = 300.0
"""The donor forgets a copy after this long without a request."""

_MAX_FAILED_MOVES: Final = 3
_MOVE_WAIT_S: Final = 0.05


class PageRequest(NamedTuple):
    """A request for the part that follows the one identified by `ticket`.

    `digests` describes the pages that the copy already has, starting at that part's `next_page`.
    """

    ticket: bytes = b""
    digests: tuple[bytes, ...] = ()


class PagePart(NamedTuple):
    """One part of a page-by-page copy.

    Attributes:
        ticket: Valid for one request. Empty in the last part.
        next_page: The first page that has not been read yet.
        total: The file's size in bytes.
        pieces: Pairs of offset and content.
    """

    ticket: bytes
    next_page: int
    total: int
    pieces: list[tuple[int, bytes]]


@dataclass(slots=True)
class _Copy:
    """A copy in progress. `changed` has one byte per page read: 1 means reread it."""

    changed: bytearray = field(default_factory=bytearray)
    read_pages: int = 0
    asked_at: float = 0.0


class PageSource:
    """Reads the pages of an open database through its existing file descriptor.

    Closing another descriptor for the file would release SQLite's locks.
    """

    def __init__(self, database: Path, descriptor: int) -> None:
        self.is_whole = False
        """Whether a copy can ignore the WAL.

        True if the last WAL checkpoint completed and wrote the file's current ID.
        """
        self._wal = Path(f"{database}-wal")
        self._descriptor = descriptor
        self._lock = threading.Lock()
        self._copies: dict[bytes, _Copy] = {}  # keyed by ticket
        self._failed_moves = 0  # consecutive failures; another program may hold a read open

    def first_page(self) -> bytes:
        """Return the page that contains SQLite's header. Raises `OSError`."""
        return os.pread(self._descriptor, PAGE_BYTES, 0)

    def knows(self, request: PageRequest) -> bool:
        """Return whether the request continues a known copy.

        If not, for example after a restart or a lost response, `read` starts at the first page.
        """
        return request.ticket in self._copies

    def read(self, request: PageRequest) -> PagePart | None:
        """Return the next part, or None if the copy would never finish. Raises `OSError`."""
        if not self._lock.acquire(timeout=_MOVE_WAIT_S):
            copy = self._copies.get(request.ticket, _Copy())
            return PagePart(request.ticket or _new_ticket(), len(copy.changed), self._size(), [])
        try:
            return self._read(request)
        finally:
            self._lock.release()

    def _read(self, request: PageRequest) -> PagePart | None:
        total = self._size()
        pages = total // PAGE_BYTES
        pieces = []
        if (copy := self._copies.pop(request.ticket, None)) is None:
            copy = _Copy()
        elif copy.read_pages > MAX_PASSES * pages or self._failed_moves >= _MAX_FAILED_MOVES:
            return None
        else:
            count = max(0, min(pages - len(copy.changed), PAGES_PER_PART))
            pieces = self._read_new(copy, count, request.digests)
            pieces += self._read_changed(copy, PAGES_PER_PART - count)
            if self.is_whole and len(copy.changed) >= pages and 1 not in copy.changed:
                return PagePart(b"", pages, total, pieces)
        ticket = _new_ticket()
        copy.asked_at = time.monotonic()
        self._copies[ticket] = copy
        return PagePart(ticket, len(copy.changed), total, pieces)

    def _read_new(
        self, copy: _Copy, count: int, known: tuple[bytes, ...]
    ) -> list[tuple[int, bytes]]:
        start = len(copy.changed) * PAGE_BYTES
        content = os.pread(self._descriptor, count * PAGE_BYTES, start)
        copy.changed += bytes(count)
        copy.read_pages += count
        compared = len(known) * PAGE_BYTES
        pieces = [
            (start + page * PAGE_BYTES, content[page * PAGE_BYTES : (page + 1) * PAGE_BYTES])
            for page, digest in enumerate(digests_of(content[:compared]))
            if digest != known[page]
        ]
        if rest := content[compared:]:
            pieces.append((start + compared, rest))
        return pieces

    def _read_changed(self, copy: _Copy, most: int) -> list[tuple[int, bytes]]:
        pieces = []
        first = copy.changed.find(1)
        while most and first >= 0:
            following = copy.changed[first : first + most]
            count = len(following) - len(following.lstrip(b"\1"))
            start = first * PAGE_BYTES
            pieces.append((start, os.pread(self._descriptor, count * PAGE_BYTES, start)))
            copy.changed[first : first + count] = bytes(count)
            copy.read_pages += count
            most -= count
            first = copy.changed.find(1, first)
        return pieces

    def _size(self) -> int:
        return os.fstat(self._descriptor).st_size

    @contextmanager
    def moving(self) -> Iterator[None]:
        """Track changed pages while the caller checkpoints and truncates the WAL."""
        with self._lock:
            since = time.monotonic() - IDLE_TIMEOUT_S
            self._copies = {
                ticket: copy for ticket, copy in self._copies.items() if copy.asked_at >= since
            }
            if begun := [copy.changed for copy in self._copies.values() if copy.changed]:
                for page, _ in pages_in(self._wal):
                    for changed in begun:
                        if page < len(changed):
                            changed[page] = 1
            self.is_whole = False
            self._failed_moves += 1
            yield
            if self._wal.exists() and not self._wal.stat().st_size:
                self.is_whole = True
                self._failed_moves = 0


def digests_of(content: bytes) -> tuple[bytes, ...]:
    """Return the digest of each page in `content`."""
    starts = range(0, len(content), PAGE_BYTES)
    return tuple(_digest(content[start : start + PAGE_BYTES]) for start in starts)


def _digest(page: bytes) -> bytes:
    # Hash in chunks of under 2,048 bytes, or `hashlib` would release the GIL for each page.
    digest = sha256(page[:2_000])
    digest.update(page[2_000:4_000])
    digest.update(page[4_000:])
    return digest.digest()


def _new_ticket() -> bytes:
    return os.urandom(16)
