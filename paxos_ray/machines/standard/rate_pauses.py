"""A rate limiter's pauses. Part of `Feature.SEVERAL_QUOTAS`."""

from itertools import islice
from typing import Any

from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, natural
from paxos_ray.machines.standard.rate_arguments import ALL_KEYS
from paxos_ray.machines.values.paged_snapshot import Fields, load_rows


class Pauses:
    """When each paused key resumes, on a `RateClock`. `ALL_KEYS` stands for the whole limiter."""

    __slots__ = ("by_time", "ends")

    def __init__(self) -> None:
        # `(clock time, wall-clock time or None)` by key. The latter is only for display.
        self.ends: Pages[str, Fields] = Pages()
        self.by_time: Pages[tuple[int, str], None] = Pages()

    def end_ms(self, key: str) -> int:
        """Return the time at which a key's requests can be served again, or 0 if they can now."""
        if not self.ends:
            return 0
        end_ms: int = max(self.ends.get(each, (0,))[0] for each in (key, ALL_KEYS))
        return end_ms

    def extend(self, key: str, end_ms: int, wall_ms: int | None) -> None:
        """Pause a key until this time, unless it is already paused for longer."""
        if key not in self.ends or self.ends[key][0] < end_ms:
            self.remove(key)
            self.ends[key] = end_ms, wall_ms
            self.by_time[end_ms, key] = None

    def remove(self, key: str) -> bool:
        """End a key's pause, and return whether it had one."""
        if (end := self.ends.pop(key, None)) is not None:
            del self.by_time[end[0], key]
        return end is not None

    def due(self) -> int | None:
        """Return the time at which the next pause ends, or None."""
        return self.by_time.first()[0][0] if self.by_time else None

    def take_ended(self, now_ms: int) -> list[str]:
        """Remove pauses that have ended, and return their keys."""
        ended = islice(self.by_time.items(None, (now_ms + 1, "")), MAX_ENDED_PER_ENTRY)
        keys = [key for (_, key), _ in ended]
        for key in keys:
            self.remove(key)
        return keys

    def load(self, ends: Any) -> None:
        """Add the `ends` from a snapshot. A malformed snapshot may raise any exception."""
        for key, (end_ms, wall_ms) in load_rows(ends, 2).items():
            assert type(key) is str and (wall_ms is None or type(wall_ms) is int)
            self.extend(key, natural(end_ms), wall_ms)
