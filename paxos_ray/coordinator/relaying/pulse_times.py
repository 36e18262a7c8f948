"""Measures how long the leader's pulses take, so that a relay can adapt to the network.

Only one round is in flight, so a pulse that merely announces a commit delays the next write by up
to a round trip. The relay therefore waits for that write, which announces the commit too. On a
slow network it has to wait longer, and each pulse has to carry more.
"""

from collections import deque

SAMPLES = 8
"""The round trip is the fastest of this many recent pulses, so a single pause does not count."""

MIN_ANNOUNCE_DELAY_S = 0.008
ANNOUNCE_ROUND_TRIPS = 2.5
"""A client's next write arrives one round trip after a commit, or two if it goes through a host."""

MIN_BUSY_S = 0.05
BUSY_ROUND_TRIPS = 4
"""The busy period must outlast the round in flight and the call's own round."""

TRANSFER_S = 0.2
"""How long a large pulse may take. The failure detector must not mistake it for a broken line."""


class PulseTimes:
    """A relay's network-dependent timers. `max_delay_s` limits `announce_delay_s`."""

    def __init__(self, max_delay_s: float) -> None:
        self._max_delay_s = max_delay_s
        self._recent_s = deque([0.0], maxlen=SAMPLES)
        self.announce_delay_s = MIN_ANNOUNCE_DELAY_S
        """How long to wait for another call before announcing a commit in an empty pulse."""
        self.busy_s = MIN_BUSY_S
        """How long after a client's call more calls are expected."""
        self.capacity_bytes = 0
        """How much the network delivers in `TRANSFER_S`, at the rate of the last pulse."""

    def note(self, took_s: float, size: int) -> None:
        """Record that a pulse of `size` bytes received all of its replies in `took_s` seconds."""
        self._recent_s.append(took_s)
        round_trip_s = min(self._recent_s)
        delay_s = min(ANNOUNCE_ROUND_TRIPS * round_trip_s, self._max_delay_s)
        self.announce_delay_s = max(MIN_ANNOUNCE_DELAY_S, delay_s)
        self.busy_s = max(MIN_BUSY_S, BUSY_ROUND_TRIPS * round_trip_s)
        # Some event loops count whole milliseconds.
        self.capacity_bytes = int(size * TRANSFER_S / max(took_s, 0.001))
