"""Estimate the offsets between records' clocks from request-response pairs.

On average, a request arrives halfway between the time it is sent and the time its response is
received.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from statistics import median, median_low
from typing import NamedTuple

NEIGHBOURS = 9
"""How many consecutive messages go into each median of the clock offset."""


class Exchange(NamedTuple):
    """One instant on the clocks of two records, which are identified by index."""

    sender: int
    sender_ms: float
    recipient: int
    recipient_ms: float
    round_trip_ms: float


class Clock:
    """Converts one record's timestamps to the common timeline.

    Each of the `samples` pairs a timestamp from the record with its offset from the common
    timeline, as estimated from one message. A citizen's clock can run unevenly because it excludes
    periods when the citizen could not work. The offset therefore varies over time, following the
    median of neighboring samples.
    """

    def __init__(self, samples: Iterable[tuple[float, float]] = ()) -> None:
        ordered, medians = sorted(samples), []
        for start in range(0, len(ordered), NEIGHBOURS):
            part = ordered[start : start + NEIGHBOURS]
            medians.append((median(at for at, _ in part), median(offset for _, offset in part)))
        self._at = [at for at, _ in medians] or [0.0]
        self._offsets = [offset for _, offset in medians] or [0.0]

    def __call__(self, at: float) -> float:
        """Convert a timestamp to the common timeline."""
        place = bisect_right(self._at, at)
        if place in (0, len(self._at)):
            return at + self._offsets[min(place, len(self._at) - 1)]
        (low, high), (one, other) = (
            series[place - 1 : place + 1] for series in (self._at, self._offsets)
        )
        return at + one + (other - one) * (at - low) / (high - low)


def clock_groups(count: int, exchanges: Iterable[Exchange]) -> Iterator[dict[int, Clock]]:
    """Yield the clocks of `count` records, in groups connected by exchanges.

    Each group uses the timeline of the record with the most exchanges. Times from different groups
    are not comparable.
    """
    by_pair: dict[tuple[int, int], list[Exchange]] = defaultdict(list)
    for exchange in exchanges:
        by_pair[exchange.sender, exchange.recipient].append(exchange)
    between: dict[tuple[int, int], list[tuple[float, float]]] = defaultdict(list)
    for (sender, recipient), own in by_pair.items():
        # A slow exchange may have been delayed in either direction, so it says little about the
        # offset.
        slowest_ms = 1 + 2 * median_low(exchange.round_trip_ms for exchange in own)
        for exchange in own:
            if exchange.round_trip_ms <= slowest_ms:
                between[sender, recipient].append((exchange.sender_ms, exchange.recipient_ms))
                between[recipient, sender].append((exchange.recipient_ms, exchange.sender_ms))
    busy = Counter(one for (one, _), times in between.items() for _ in times)
    left = sorted(range(count), key=lambda number: -busy[number])
    while left:
        clocks = {left[0]: Clock()}
        while links := [pair for pair in between if pair[0] in clocks and pair[1] not in clocks]:
            known, other = max(links, key=lambda pair: len(between[pair]))
            clock = clocks[known]
            clocks[other] = Clock((own, clock(at) - own) for at, own in between[known, other])
        left = [number for number in left if number not in clocks]
        yield clocks
