"""Secondary indexes for a map's keys.

Each index associates a key with a *mark*: either its expiration stamp or the session that owns it.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from heapq import merge
from itertools import islice, takewhile
from typing import Any

from paxos_ray.machines.standard.base import Owners

MAX_PART_SIZE = 1_024
"""The maximum number of marks in one part."""

_MERGE_BELOW = MAX_PART_SIZE // 4

Pair = tuple[Any, str]
"""A mark and its key. All marks in one `KeyIndex` are mutually comparable."""


class KeyIndex:
    """Maps each key to at most one mark.

    Each part holds the marks for a range of keys, sorted by mark. This makes it fast both to find
    the keys with the smallest marks and to remove the marks for a whole key range.
    """

    __slots__ = ("_firsts", "_low_keys", "_parts")

    def __init__(self, pairs: Iterable[Pair] = ()) -> None:
        """Build an index from `pairs`, which must be sorted by key."""
        self._low_keys = [""]  # the smallest key that each part can contain
        self._parts: list[list[Pair]] = [[]]
        for pair in pairs:
            if len(self._parts[-1]) >= MAX_PART_SIZE - _MERGE_BELOW:
                self._low_keys.append(pair[1])
                self._parts.append([])
            self._parts[-1].append(pair)
        for part in self._parts:
            part.sort()
        self._firsts = self._sorted_firsts()

    def __bool__(self) -> bool:
        return bool(self._firsts)

    def add(self, mark: Any, key: str) -> None:
        """Mark a key that has no mark."""
        part_index = bisect_right(self._low_keys, key) - 1
        part, pair = self._parts[part_index], (mark, key)
        offset = bisect_left(part, pair)
        part.insert(offset, pair)
        if not offset:
            if len(part) > 1:
                self._remove_first(part[1])
            insort(self._firsts, pair)
        if len(part) > MAX_PART_SIZE:
            self._split_before(sorted(key for _, key in part)[MAX_PART_SIZE // 2])

    def remove(self, mark: Any, key: str) -> None:
        """Remove a key's mark. Raises `ValueError` if the key does not have this mark."""
        part_index = bisect_right(self._low_keys, key) - 1
        part, pair = self._parts[part_index], (mark, key)
        offset = bisect_left(part, pair)
        if offset == len(part) or part[offset] != pair:
            raise ValueError(f"{key!r} has no mark {mark!r}")
        del part[offset]
        if not offset:
            self._remove_first(pair)
            if part:
                insort(self._firsts, part[0])
        if len(part) < _MERGE_BELOW:
            self._merge(part_index)

    def first(self) -> Any:
        """Return the smallest mark, or None."""
        return self._firsts[0][0] if self._firsts else None

    def until(self, mark: Any, most: int | None = None) -> list[str]:
        """Return the first `most` keys with marks up to `mark`, sorted by mark and then by key."""
        due_firsts = self._firsts[: bisect_left(self._firsts, (mark + 1,))]
        parts = [self._parts[bisect_right(self._low_keys, key) - 1] for _, key in due_firsts]
        due = takewhile(lambda pair: pair[0] <= mark, merge(*parts))
        return [key for _, key in islice(due, most)]

    def cut(self, start: str, end: str | None) -> KeyIndex:
        """Remove and return the marks for the keys in `[start, end)`. None means no upper bound."""
        low, high = self._isolate_range(start, end)
        removed = KeyIndex()
        removed._low_keys, removed._parts = self._low_keys[low:high], self._parts[low:high]
        del self._low_keys[low:high], self._parts[low:high]
        if not self._parts:
            self._low_keys, self._parts = [""], [[]]
        self._low_keys[0] = ""
        self._firsts = self._sorted_firsts()
        return removed

    def paste(self, start: str, end: str | None, removed: KeyIndex) -> None:
        """Restore the marks that `cut` returned for this range, which must have no marks."""
        low, high = self._isolate_range(start, end)
        self._low_keys[low:high], self._parts[low:high] = removed._low_keys, removed._parts
        self._firsts = self._sorted_firsts()

    def let_go(self) -> bool:
        """Remove some of the marks. Returns False if there were none. See `Pages.let_go`."""
        if not self._parts:
            return False
        self._parts.pop()
        return True

    def _isolate_range(self, start: str, end: str | None) -> tuple[int, int]:
        """Split parts so that each bound starts a part, and return those parts' indices."""
        low = self._split_before(start)
        return low, len(self._parts) if end is None else self._split_before(end)

    def _sorted_firsts(self) -> list[Pair]:
        """Return the first pair of each non-empty part, sorted."""
        return sorted(part[0] for part in self._parts if part)

    def _remove_first(self, first: Pair) -> None:
        del self._firsts[bisect_left(self._firsts, first)]

    def _split_before(self, key: str) -> int:
        """Split a part so that `key` starts a part, and return that part's index."""
        part_index = bisect_left(self._low_keys, key)
        if part_index < len(self._low_keys) and self._low_keys[part_index] == key:
            return part_index
        part = self._parts[part_index - 1]
        halves = [pair for pair in part if pair[1] < key], [pair for pair in part if pair[1] >= key]
        self._low_keys.insert(part_index, key)
        self._parts[part_index - 1 : part_index] = halves
        for half in halves:
            if half and half[0] is not part[0]:
                insort(self._firsts, half[0])
        return part_index

    def _merge(self, part_index: int) -> None:
        """Merge a small part with a neighbor if the result leaves enough spare capacity."""
        for left in (part_index, part_index - 1):
            if not 0 <= left < len(self._parts) - 1:
                continue
            one, other = self._parts[left : left + 2]
            if len(one) + len(other) <= MAX_PART_SIZE - _MERGE_BELOW:
                if one and other:
                    self._remove_first(max(one[0], other[0]))
                self._parts[left : left + 2] = [sorted(one + other)]
                del self._low_keys[left + 1]
                return


class SessionKeyIndex(KeyIndex):
    """Maps keys to the sessions that own them."""

    __slots__ = ("_name", "_owners", "_spans")

    def __init__(self, pairs: Iterable[Pair] = ()) -> None:
        super().__init__(pairs)
        self._owners: Owners = {}
        self._name = ""
        # The smallest and largest key that each session has owned. A large number of sessions may
        # end together, and most of them have all their keys in one part.
        self._spans: dict[Any, tuple[str, str]] = {}
        for part in self._parts:
            for mark, key in part:
                self._widen(mark, key)

    def add(self, mark: Any, key: str) -> None:
        """See `KeyIndex.add`."""
        super().add(mark, key)
        self._widen(mark, key)
        self._owners.setdefault(mark, {})[self._name] = None

    def having(self, mark: Any, most: int | None = None) -> list[str]:
        """Return a session's first `most` keys, in order."""
        if mark not in self._spans:
            return []
        keys: list[str] = []
        low, high = (bisect_right(self._low_keys, key) - 1 for key in self._spans[mark])
        for part in self._parts[low : high + 1]:
            for offset in range(bisect_left(part, (mark, "")), len(part)):
                if part[offset][0] != mark:
                    break
                if len(keys) == most:
                    return keys
                keys.append(part[offset][1])
        return keys

    def __contains__(self, mark: Any) -> bool:
        return bool(self.having(mark, 1))

    def forget(self, mark: Any) -> None:
        """Drop the key range of an ended session, which must have no keys left."""
        self._spans.pop(mark, None)

    def tell(self, owners: Owners, name: str) -> None:
        """See `BySession.tell`."""
        self._owners, self._name = owners, name
        for session in dict.fromkeys(mark for part in self._parts for mark, _ in part):
            owners.setdefault(session, {})[name] = None

    def _widen(self, mark: Any, key: str) -> None:
        least, greatest = self._spans.get(mark, (key, key))
        self._spans[mark] = min(least, key), max(greatest, key)
