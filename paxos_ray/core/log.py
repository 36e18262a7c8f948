"""The committed log from the trim point onward, with direct lookup by position."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, islice
from typing import Any, NamedTuple

from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.procession import Procession


class Entry(NamedTuple):
    """A log entry.

    Attributes:
        position: The entry's position.
        previous: The position of the preceding entry.
        stamp: The log time, in ms.
        body: The `Government` for entry 0 of a government, and application data otherwise.
    """

    position: Position
    previous: Position
    stamp: int
    body: Any


def governments_in(entries: Iterable[Entry]) -> list[Government]:
    """Return the governments among these entries, oldest first."""
    return [entry.body for entry in entries if entry.position.entry == 0]


NOTHING = Position(0, 0)

ENTRY_HEFT = 256
"""An entry's memory overhead in addition to its body, in bytes."""


def heft(body: object) -> int:
    """Return a body's size: the length of bytes or a string, or else a nominal 64 bytes."""
    return len(body) if isinstance(body, (bytes, bytearray, str)) else 64


class Log:
    """The committed entries from `first` to `top`. Only the Legislator may modify the log.

    Use `after` to read new entries, or iterate over the log to read all that it retains.

    Attributes:
        base: The government in effect at `first`, or None if the log is empty.
        top: The position of the last entry, or `Position(0, 0)` if the log is empty.
    """

    # The entries are published on `queue`, which other code can follow, listen to and set alarms
    # on. The log's own consumer is positioned at `first` and trims the queue.
    #
    # A list holds the same entries for lookup by position: entry `g/e` is e slots after `g/0`.
    # `since` and `after` return slices of this list, so the queue allocates nodes only if it has
    # another consumer. Appending, lookup and trimming take constant time per entry.
    __slots__ = (
        *("_consumer", "_entries", "_head", "_hefts", "_offset", "_origins"),
        *("base", "queue", "top"),
    )

    base: Government | None
    top: Position
    queue: Procession[Entry]
    """The retained entries. Do not push to this queue.

    When the log is reset to another position, the queue ends and is replaced. Copying the log does
    not copy the queue's followers.
    """

    def __init__(self) -> None:
        self._reset({}, None, NOTHING)

    def _reset(self, origins: dict[int, int], base: Government | None, top: Position) -> None:
        self.queue = Procession()
        self._consumer = self.queue.shifter()
        self._entries: list[Entry] = []
        self._hefts = [0]  # prefix sums: the heft before each entry, then the total
        self._head = 0  # the number of trimmed entries still in `_entries`
        self._offset = 0  # the index of `_entries[0]`, counted from the start of the log
        self._origins = origins  # government number -> index of its entry 0, like `_offset`
        self.base = base
        self.top = top

    def __len__(self) -> int:
        return len(self._entries) - self._head

    def __iter__(self) -> Iterator[Entry]:
        return islice(self._entries, self._head, None)

    @property
    def first(self) -> Entry | None:
        """The oldest retained entry, or None."""
        return self._entries[self._head] if self._entries else None

    @property
    def last(self) -> Entry | None:
        """The last committed entry, or None."""
        return self._entries[-1] if self._entries else None

    @property
    def heft(self) -> int:
        """The total size of the retained bodies, in bytes."""
        return self._hefts[-1] - self._hefts[self._head]

    @property
    def weight(self) -> int:
        """The log's memory usage in bytes, including the per-entry overhead."""
        hefts, head = self._hefts, self._head
        return hefts[-1] - hefts[head] + ENTRY_HEFT * (len(self._entries) - head)

    def restart(self, base: Government, first: Entry) -> None:
        """Clear the log so that it continues at `first`, under the government `base`."""
        self.queue.end()
        origins = {base.position.government: -first.position.entry}
        self._reset(origins, base, first.previous)

    def extend(self, entries: Sequence[Entry]) -> None:
        """Append entries. They must follow the top without a gap."""
        total = self._hefts[-1]
        top = self.top
        place = self._offset + len(self._entries)
        for entry in entries:
            position, previous, _, body = entry
            assert previous == top and position > top, f"{position} of {previous} after {top}"
            top = position
            if position.entry == 0:
                self._origins[position.government] = place
                if self.base is None:
                    self.base = body
            place += 1
            total += heft(body)
            self._hefts.append(total)
        self._entries.extend(entries)
        self.top = top
        self.queue.extend(entries)

    def since(self, position: Position, entries: int, size: int) -> tuple[Entry, ...] | None:
        """Return the entries after `position`, up to a count and size limit.

        The result is limited to `entries` entries and `size` bytes, but always includes the first
        one. Returns None if any of the entries have been trimmed or the log does not contain
        `position`.
        """
        if position == self.top:
            return ()
        index = self._index(position)
        return None if index is None else self._slice(index + 1, entries, size)

    def after(self, position: Position) -> Sequence[Entry] | None:
        """Return all entries after `position`.

        Returns None if any of them have been trimmed or the log does not reach `position` yet.
        """
        if position == self.top:
            return ()
        index = self._index(position)
        return None if index is None else self._entries[index + 1 :]

    def opening(self, entries: int, size: int) -> tuple[Entry, ...]:
        """Return the oldest retained entries, with the same limits as `since`."""
        return self._slice(self._head, entries, size)

    def trim(self, minimum: Position) -> None:
        """Drop the entries below `minimum`, but never the last one."""
        if not self._entries or minimum <= self._entries[self._head].position:
            return
        index = self._index(minimum if minimum < self.top else self.top)
        if index is None or index <= self._head:
            return
        self._consumer.skip(index - self._head)
        self._head = index
        number = self._entries[index].position.government
        if self.base is not None and number != self.base.position.government:
            self.base = self._entries[self._origins[number] - self._offset].body
            self._origins = {n: at for n, at in self._origins.items() if n >= number}
        # Deleting only once half the entries are trimmed keeps the amortized cost constant.
        if 2 * self._head >= len(self._entries):
            del self._entries[: self._head], self._hefts[: self._head]
            self._offset += self._head
            self._head = 0

    def __getstate__(self) -> tuple[object, ...]:
        first = self._offset + self._head
        origins = {number: place - first for number, place in self._origins.items()}
        return tuple(self), origins, self.base, self.top

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        entries, origins, base, top = state
        self._reset(origins, base, top)
        self._entries.extend(entries)
        self._hefts = list(accumulate((heft(entry.body) for entry in entries), initial=0))
        self.queue.extend(entries)

    def _slice(self, index: int, entries: int, size: int) -> tuple[Entry, ...]:
        end = bisect_right(self._hefts, self._hefts[index] + size, index) - 1
        return tuple(self._entries[index : max(index + 1, min(end, index + entries))])

    def _index(self, position: Position) -> int | None:
        """Return the index of `position` in `_entries`, or None.

        The position just before `first` maps to the index of `first` minus one.
        """
        entries = self._entries
        origin = self._origins.get(position[0])
        if origin is not None:
            index = origin + position[1] - self._offset
            if self._head <= index < len(entries) and entries[index][0] == position:
                return index
        if entries and position == entries[self._head].previous:
            return self._head - 1
        return None
