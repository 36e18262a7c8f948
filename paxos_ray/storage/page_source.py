"""The donor's end of a copy of a state file by its pages. `page_copy` is the other end.

The file itself changes only when its journal is moved into it. The donor notes those pages, and
sends them again. The last ones are read between two such moves, so the copy is then exactly the
file of that moment. No transaction stays open, so the journal is emptied as usual.
"""

from __future__ import annotations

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
"""A copy is given up when it has read this many times the file: the pages change too fast."""

IDLE_TIMEOUT_S: Final = 300.0
"""The donor forgets a copy that has not asked for this time."""

_MAX_FAILED_MOVES: Final = 3
_MOVE_WAIT_S: Final = 0.05


class PageRequest(NamedTuple):
    """Asks for the part after the one with this `ticket`. The copy has pages with these `digests`
    already, from the `next_page` of that part on."""

    ticket: bytes = b""
    digests: tuple[bytes, ...] = ()


class PagePart(NamedTuple):
    """`pieces` of a file of `total` bytes, each with its offset. The pages from `next_page` on were
    not read yet. The `ticket` is valid for one request; the last part has none."""

    ticket: bytes
    next_page: int
    total: int
    pieces: list[tuple[int, bytes]]


@dataclass(slots=True)
class _Copy:
    """`changed` has a byte for each page that was read: 1 if it must be read again."""

    changed: bytearray = field(default_factory=bytearray)
    read_pages: int = 0
    asked_at: float = 0.0


class PageSource:
    """Reads the pages of the open `database` by its `descriptor`. Closing another descriptor of
    that file would release SQLite's locks."""

    def __init__(self, database: Path, descriptor: int) -> None:
        self.is_whole = False
        """Whether a copy can do without the journal: the last move was complete, and has brought
        the file's current id."""
        self._wal = Path(f"{database}-wal")
        self._descriptor = descriptor
        self._lock = threading.Lock()
        self._copies: dict[bytes, _Copy] = {}  # by ticket
        self._failed_moves = 0  # in a row. Another program may keep a read open

    def first_page(self) -> bytes:
        """The page with SQLite's header. Raises `OSError`."""
        return os.pread(self._descriptor, PAGE_BYTES, 0)

    def knows(self, request: PageRequest) -> bool:
        """Whether the request continues a copy. If not, as after a restart or a lost answer, `read`
        begins at the first page."""
        return request.ticket in self._copies

    def read(self, request: PageRequest) -> PagePart | None:
        """The next part; None if the copy would not end. Raises `OSError`."""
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
        """The context in which the journal is moved into the file, and truncated."""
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
    """The digest of each page in these bytes."""
    starts = range(0, len(content), PAGE_BYTES)
    return tuple(_digest(content[start : start + PAGE_BYTES]) for start in starts)


def _digest(page: bytes) -> bytes:
    # With 2,048 bytes or more at once, `hashlib` would give up the GIL for each page.
    digest = sha256(page[:2_000])
    digest.update(page[2_000:4_000])
    digest.update(page[4_000:])
    return digest.digest()


def _new_ticket() -> bytes:
    return os.urandom(16)
