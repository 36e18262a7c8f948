"""Time limits that adapt to large messages and slow processes.

Work that exceeds a fixed limit is begun again, and exceeds it again, for ever. So citizens, relays
and clients multiply their limits by a factor, the *stretch*. It grows at once when a limit has
expired, when a large message is sent, or when an answer has used much of its limit. It shrinks only
after it has been larger than necessary for a while. Safety depends on none of these limits.
"""

from __future__ import annotations

MAX_STRETCH = 64
"""The largest factor for the limits of an island on Ray."""

STRETCH_BYTES = 4 << 20
"""The stretch for a message is 1, plus 1 for each time that its size has this many bytes."""

_HEADROOM = 4  # a limit should be about this multiple of the time of an answer

_LIMITS_BEFORE_SHRINKING = 4
"""How long the stretch is kept after it was last needed, as a multiple of the stretched limit. With
a usual limit of 1 s and a stretch of 8, that is 32 s.

One quick answer must not end it. An attempt often has quick steps before a slow one, and these
would bring the limit back down just before the slow step needs it."""


class Patience:
    """The factor for a time limit that is usually `base`. All times have the unit of `base`."""

    __slots__ = ("_base", "_max_stretch", "_needed", "_since", "stretch")

    def __init__(self, base: float, max_stretch: int = MAX_STRETCH) -> None:
        self.stretch = 1
        self._base = base
        self._max_stretch = max_stretch
        self._since = 0.0  # when all of the stretch was last needed
        self._needed = 1  # the largest stretch that was needed since then

    def expect(self, size: int, now: float) -> None:
        """Make time for a message of `size` bytes."""
        if size >= STRETCH_BYTES:
            self._need(1 + size // STRETCH_BYTES, now)

    def failed(self, now: float) -> None:
        """Double the limit, which was too short."""
        self._need(2 * self.stretch, now)

    def succeeded(self, took: float, now: float) -> None:
        """Note that an answer `took` this time. A slow one at most doubles the limit, since a
        single pause says little. After a while with only quick answers, the stretch shrinks to the
        largest that one of them has needed."""
        if self.stretch == 1 and _HEADROOM * took < self._base:
            return
        wanted = 1 + int(_HEADROOM * took // self._base)
        self._need(min(wanted, 2 * self.stretch), now)
        if now - self._since >= _LIMITS_BEFORE_SHRINKING * self.stretch * self._base:
            self._set_stretch(self._needed, now)

    def _need(self, stretch: int, now: float) -> None:
        if stretch >= self.stretch:
            self._set_stretch(min(stretch, self._max_stretch), now)
        else:
            self._needed = max(self._needed, stretch)

    def _set_stretch(self, stretch: int, now: float) -> None:
        self.stretch = stretch
        self._since = now
        self._needed = 1
