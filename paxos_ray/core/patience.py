"""Time limits that adapt to large messages and slow processes.

Work that exceeds a fixed limit is begun again, and exceeds it again, for ever. So citizens, relays
and clients multiply their limits by a `Patience.stretch`. Safety depends on none of these limits.
"""

from __future__ import annotations

MAX_STRETCH = 64
"""The largest factor for the limits of an island on Ray."""

STRETCH_BYTES = 4 << 20
"""A message gets the usual limit once more for each such number of bytes."""

_HEADROOM = 4  # a limit should be about this multiple of the time of an answer

_HOLD = 4
"""A stretch lasts for this many stretched limits. If each success ended it, the quick steps of an
attempt would take away the time that its slow step needs."""


class Patience:
    """The factor for a time limit that is usually `base`. All times have the unit of `base`."""

    __slots__ = ("_base", "_max_stretch", "_needed", "_since", "stretch")

    def __init__(self, base: float, max_stretch: int = MAX_STRETCH) -> None:
        self.stretch = 1
        self._base = base
        self._max_stretch = max_stretch
        self._since = 0.0  # when all of the stretch was last needed
        self._needed = 1  # the most that was needed since then

    def expect(self, size: int, now: float) -> None:
        """Make time for a message of `size` bytes."""
        if size >= STRETCH_BYTES:
            self._need(1 + size // STRETCH_BYTES, now)

    def failed(self, now: float) -> None:
        """Double the limit, which was too short."""
        self._need(2 * self.stretch, now)

    def succeeded(self, took: float, now: float) -> None:
        """Note the time of an answer. A slow one doubles the limit at most, since a single pause
        says little. After a while with quick ones, the limit shrinks to their need."""
        if self.stretch == 1 and _HEADROOM * took < self._base:
            return
        self._need(min(1 + int(_HEADROOM * took // self._base), 2 * self.stretch), now)
        if now - self._since >= _HOLD * self.stretch * self._base:
            self.stretch, self._since, self._needed = self._needed, now, 1

    def _need(self, stretch: int, now: float) -> None:
        if stretch >= self.stretch:
            self.stretch, self._since, self._needed = min(stretch, self._max_stretch), now, 1
        else:
            self._needed = max(self._needed, stretch)
