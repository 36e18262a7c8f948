"""Stores recent log entries for log streams, up to a memory limit.

The Legislator trims entries as soon as all citizens have them, but log streams can lag behind.
"""

from bisect import bisect_right
from operator import attrgetter

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import ABSENT, AVAILABLE, GONE
from paxos_ray.wire.messages import UNKNOWN, LogExtract, Record, record_weight


class LogTail:
    """The most recent records, in order.

    Old records are dropped when the total size exceeds `limit` bytes. The latest is always kept.
    """

    def __init__(self, limit: int) -> None:
        self.weight = 0
        """The size of all stored records, in bytes."""
        self.earliest = NOTHING
        """All records after this position are stored."""
        self.limit = limit
        self._records: list[Record] = []
        self._weights: list[int] = []  # the running total, including each record
        self._head = 0  # the number of dropped records at the start of the lists
        self._base = 0  # the running total before the first stored record
        self._has_state = False

    def __len__(self) -> int:
        return len(self._records) - self._head

    @property
    def top(self) -> Position:
        """The position of the last record."""
        return self._records[-1].position if self._records else self.earliest

    def records(self) -> list[Record]:
        """Return all stored records."""
        return self._records[self._head :]

    def restart(self, earliest: Position) -> None:
        """Drop all records. The next one follows the position `earliest`."""
        self._records, self._weights = [], []
        self._head = self._base = self.weight = 0
        self.earliest = earliest
        self._has_state = True

    def append(self, entry: Entry, fresh: int = 0, replies: bytes | None = None) -> None:
        """Add the next applied entry, with its replies."""
        position, previous, stamp, body = entry
        assert previous == self.top, f"{position} of {previous} after {self.top}"
        record = Record(position, stamp, body, fresh, replies)
        weight = record_weight(record)
        self._records.append(record)
        self._weights.append((self._weights[-1] if self._weights else self._base) + weight)
        self.weight += weight
        self._has_state = True
        if self.weight > self.limit and len(self) > 1:
            self._drop_old()

    def after(self, since: Position, entries: int, size: int) -> LogExtract:
        """Return the records after `since`, limited to `entries` records and `size` bytes.

        The first record is returned even if it exceeds `size`.
        """
        records: tuple[Record, ...] = ()
        if not self._has_state:
            verdict = ABSENT
        elif since < self.earliest:
            verdict = GONE
        elif since >= self.top:
            verdict = AVAILABLE
        else:
            index = bisect_right(self._records, since, self._head, key=attrgetter("position"))
            previous = self.earliest if index == self._head else self._records[index - 1].position
            verdict = AVAILABLE if previous == since else UNKNOWN
            if previous == since:
                before = self._weights[index - 1] if index > self._head else self._base
                end = bisect_right(self._weights, before + size, index)
                records = tuple(self._records[index : max(index + 1, min(end, index + entries))])
        return LogExtract(verdict, records, self.earliest, self.top)

    def _drop_old(self) -> None:
        """Drop the oldest records until the rest fit within the limit or only one remains."""
        min_base = self._weights[-1] - self.limit
        head = min(
            bisect_right(self._weights, min_base - 1, self._head) + 1, len(self._records) - 1
        )
        self.earliest, self._base = self._records[head - 1].position, self._weights[head - 1]
        self.weight = self._weights[-1] - self._base
        self._records[self._head : head] = [None] * (head - self._head)  # type: ignore[list-item]
        self._head = head
        # Compact the lists only when half their items are dropped, for constant amortized cost.
        if 2 * head >= len(self._records):
            del self._records[:head], self._weights[:head]
            self._head = 0
