"""Timeouts that adapt to large messages and slow processes.

Work that exceeds a fixed timeout would be retried and time out again, forever. Citizens, relays and
clients therefore multiply their timeouts by a factor called the *stretch*. The stretch grows
immediately when a timeout expires, a large message is sent, or a response uses up much of its
timeout. It shrinks only after it has been larger than necessary for a while. Safety does not depend
on any of these timeouts.
"""

MAX_STRETCH = 64
"""The maximum stretch for an island on Ray."""

STRETCH_BYTES = 4 << 20
"""A message of `size` bytes needs a stretch of `1 + size // STRETCH_BYTES`."""

_HEADROOM = 4  # the target ratio of timeout to response time

_TIMEOUTS_BEFORE_SHRINKING = 4
"""How long to keep the stretch after it was last needed, in stretched timeouts.

With a base timeout of 1 s and a stretch of 8, this comes to 32 s.

A single fast response must not reset the stretch. An attempt often has fast steps before a slow
one, and they would lower the timeout just before the slow step needs it.
"""


class Patience:
    """The adaptive multiplier for a `base` timeout. All times use the same unit as `base`.

    A stretch is kept for at most `max_memory` after it was last needed. Set that for a timeout that
    detects lost processes, or else each outage would slow down the next failover.
    """

    __slots__ = ("_base", "_max_memory", "_max_stretch", "_needed", "_since", "stretch")

    def __init__(
        self, base: float, max_stretch: int = MAX_STRETCH, max_memory: float = float("inf")
    ) -> None:
        self.stretch = 1
        self._base = base
        self._max_stretch = max_stretch
        self._max_memory = max_memory
        self._since = 0.0  # when the full stretch was last needed
        self._needed = 1  # the largest stretch that was needed since then

    def expect(self, size: int, now: float) -> None:
        """Extend the timeout to allow for a message of `size` bytes."""
        if size >= STRETCH_BYTES:
            self._need(1 + size // STRETCH_BYTES, now)

    def failed(self, now: float) -> None:
        """Double the timeout after it has proved too short."""
        self._need(2 * self.stretch, now)

    def succeeded(self, took: float, now: float) -> None:
        """Record a response time.

        A slow response at most doubles the timeout, since a single pause is weak evidence. After a
        period with only fast responses, the stretch shrinks to the largest value that any of them
        needed.
        """
        if self.stretch == 1 and _HEADROOM * took < self._base:
            return
        wanted = 1 + int(_HEADROOM * took // self._base)
        self._need(min(wanted, 2 * self.stretch), now)
        memory = min(_TIMEOUTS_BEFORE_SHRINKING * self.stretch * self._base, self._max_memory)
        if now - self._since >= memory:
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
