"""Marks on the keys of a large mapping: when each key expires, and which session it belongs to."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from heapq import merge
from itertools import islice, takewhile
from typing import Any

from paxos_ray.machines.standard.base import Owners

PART = 1_024
"""The most marks in one part."""

_FEW = PART // 4

Pair = tuple[Any, str]
"""A mark and its key. All marks of one `KeyIndex` can be compared with each other."""


class KeyIndex:
    """Maps keys to marks, at most one each.

    The keys with the least marks are found at once, and the marks of a whole range of keys are
    removed at once: each part holds the marks of a range of keys, in the order of the marks.
    """

    __slots__ = ("_firsts", "_lows", "_parts")

    def __init__(self, pairs: Iterable[Pair] = ()) -> None:
        """`pairs` are in the order of their keys."""
        self._lows = [""]  # the least key that each part may have
        self._parts: list[list[Pair]] = [[]]
        for pair in pairs:
            if len(self._parts[-1]) >= PART - _FEW:
                self._lows.append(pair[1])
                self._parts.append([])
            self._parts[-1].append(pair)
        for part in self._parts:
            part.sort()
        self._firsts = self._look()  # the first pair of each part that is not empty, in order

    def __bool__(self) -> bool:
        return bool(self._firsts)

    def add(self, mark: Any, key: str) -> None:
        """Mark a key that has no mark."""
        at = bisect_right(self._lows, key) - 1
        part, pair = self._parts[at], (mark, key)
        place = bisect_left(part, pair)
        part.insert(place, pair)
        if not place:
            if len(part) > 1:
                self._forget(part[1])
            insort(self._firsts, pair)
        if len(part) > PART:
            self._part(sorted(key for _, key in part)[PART // 2])

    def remove(self, mark: Any, key: str) -> None:
        """Remove the mark from a key. Raises `ValueError` if the key has another, or none."""
        at = bisect_right(self._lows, key) - 1
        part, pair = self._parts[at], (mark, key)
        place = bisect_left(part, pair)
        if place == len(part) or part[place] != pair:
            raise ValueError(f"{key!r} has no mark {mark!r}")
        del part[place]
        if not place:
            self._forget(pair)
            if part:
                insort(self._firsts, part[0])
        if len(part) < _FEW:
            self._join(at)

    def first(self) -> Any:
        """The least mark, or None."""
        return self._firsts[0][0] if self._firsts else None

    def until(self, mark: Any, most: int | None = None) -> list[str]:
        """The first `most` keys with this or a lesser mark, in the order of the marks, then of the
        keys."""
        late = self._firsts[: bisect_left(self._firsts, (mark + 1,))]
        parts = [self._parts[bisect_right(self._lows, key) - 1] for _, key in late]
        due = takewhile(lambda pair: pair[0] <= mark, merge(*parts))
        return [key for _, key in islice(due, most)]

    def cut(self, start: str, end: str | None) -> KeyIndex:
        """Remove and return the marks of all keys from `start` on and below `end` (None: to the
        last)."""
        low, high = self._between(start, end)
        gone = KeyIndex()
        gone._lows, gone._parts = self._lows[low:high], self._parts[low:high]
        del self._lows[low:high], self._parts[low:high]
        if not self._parts:
            self._lows, self._parts = [""], [[]]
        self._lows[0] = ""
        self._firsts = self._look()
        return gone

    def paste(self, start: str, end: str | None, gone: KeyIndex) -> None:
        """Put back what `cut` returned for that range. No key in the range may have a mark."""
        low, high = self._between(start, end)
        self._lows[low:high], self._parts[low:high] = gone._lows, gone._parts
        self._firsts = self._look()

    def let_go(self) -> bool:
        """Remove some of the marks. Returns False if there were none. See `Pages.let_go`."""
        if not self._parts:
            return False
        self._parts.pop()
        return True

    def _between(self, start: str, end: str | None) -> tuple[int, int]:
        """Split parts so that one begins with each of the two keys. Returns their indices."""
        low = self._part(start)
        return low, len(self._parts) if end is None else self._part(end)

    def _look(self) -> list[Pair]:
        return sorted(part[0] for part in self._parts if part)

    def _forget(self, first: Pair) -> None:
        del self._firsts[bisect_left(self._firsts, first)]

    def _part(self, key: str) -> int:
        """Split a part so that one begins with `key`. Returns its index."""
        at = bisect_left(self._lows, key)
        if at < len(self._lows) and self._lows[at] == key:
            return at
        part = self._parts[at - 1]
        halves = [pair for pair in part if pair[1] < key], [pair for pair in part if pair[1] >= key]
        self._lows.insert(at, key)
        self._parts[at - 1 : at] = halves
        for half in halves:
            if half and half[0] is not part[0]:
                insort(self._firsts, half[0])
        return at

    def _join(self, at: int) -> None:
        """Join a small part with a neighbour, if together they leave enough room."""
        for left in (at, at - 1):
            if not 0 <= left < len(self._parts) - 1:
                continue
            one, other = self._parts[left : left + 2]
            if len(one) + len(other) <= PART - _FEW:
                if one and other:
                    self._forget(max(one[0], other[0]))
                self._parts[left : left + 2] = [sorted(one + other)]
                del self._lows[left + 1]
                return


class SessionKeyIndex(KeyIndex):
    """Maps keys to the sessions that they belong to."""

    __slots__ = ("_name", "_owners", "_spans")

    def __init__(self, pairs: Iterable[Pair] = ()) -> None:
        super().__init__(pairs)
        self._owners: Owners = {}
        self._name = ""
        # The least and the greatest key that has belonged to each session. Very many sessions may
        # end together, and the keys of most of them are in one part.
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
        """The first `most` keys of a session, in order."""
        if mark not in self._spans:
            return []
        found: list[str] = []
        low, high = (bisect_right(self._lows, key) - 1 for key in self._spans[mark])
        for part in self._parts[low : high + 1]:
            for place in range(bisect_left(part, (mark, "")), len(part)):
                if part[place][0] != mark:
                    break
                if len(found) == most:
                    return found
                found.append(part[place][1])
        return found

    def __contains__(self, mark: Any) -> bool:
        return bool(self.having(mark, 1))

    def forget(self, mark: Any) -> None:
        """Drop what is known of a session that has ended. It must have no more keys."""
        self._spans.pop(mark, None)

    def tell(self, owners: Owners, name: str) -> None:
        """See `BySession.tell`."""
        self._owners, self._name = owners, name
        for session in dict.fromkeys(mark for part in self._parts for mark, _ in part):
            owners.setdefault(session, {})[name] = None

    def _widen(self, mark: Any, key: str) -> None:
        least, greatest = self._spans.get(mark, (key, key))
        self._spans[mark] = min(least, key), max(greatest, key)
