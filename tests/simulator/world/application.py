"""The simulated islands' application: a list that keeps only its length and digest."""

from collections.abc import Iterable
from typing import Any, NamedTuple
from zlib import crc32

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position


class Snapshot(NamedTuple):
    """The list's length and the digest of its entries at log position `applied`."""

    applied: Position
    length: int
    digest: int


class Application:
    """One citizen's copy of the list. Bodies are bytes."""

    __slots__ = ("state",)

    def __init__(self) -> None:
        self.state = Snapshot(NOTHING, 0, 0)

    def apply(self, entries: Iterable[Entry]) -> Entry | None:
        """Append committed entries in order. Those that were applied before are skipped.

        Returns the first entry whose predecessor is missing, or None. Governments only advance the
        position.
        """
        applied, length, digest = self.state
        for entry in entries:
            position, previous, _, body = entry
            if position <= applied:
                continue
            if previous != applied:
                self.state = Snapshot(applied, length, digest)
                return entry
            applied = position
            if position.entry:
                length += 1
                digest = crc32(body, digest)
        self.state = Snapshot(applied, length, digest)
        return None

    def snapshot(self) -> Any:
        """Return a snapshot for `restore`. Its `applied` field is its log position."""
        return self.state

    def restore(self, snapshot: Any) -> None:
        """Replace the state with a snapshot."""
        self.state = snapshot
