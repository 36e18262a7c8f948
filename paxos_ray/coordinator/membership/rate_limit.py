"""Limits how fast lost citizens are replaced, and how often the leader or the deputy moves."""

from collections.abc import Callable


class RateLimit:
    """A token bucket that allows a burst set by `refill`, then one action per `interval_s`."""

    def __init__(self, interval_s: float, clock: Callable[[], float]) -> None:
        self._interval_s = interval_s
        self._clock = clock
        self._capacity = self._tokens = 0.0
        self._updated_at = clock()

    def refill(self, capacity: int) -> None:
        """Set the burst size to `capacity` and fill the bucket."""
        self._capacity = self._tokens = float(capacity)

    def take(self, wanted: int) -> int:
        """Take up to `wanted` tokens and return how many were granted."""
        now = self._clock()
        self._tokens = min(
            self._capacity, self._tokens + (now - self._updated_at) / self._interval_s
        )
        self._updated_at = now
        granted = min(wanted, int(self._tokens))
        self._tokens -= granted
        return granted

    def give_back(self, unused: int) -> None:
        """Return tokens that were taken but not used."""
        self._tokens += unused
