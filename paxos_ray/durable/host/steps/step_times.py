"""Tracks how long a host's steps usually take. This is a pure object and is not persisted."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

FACTOR: Final = 10
"""An attempt is unusual if it takes this many times as long as the slowest successful one."""

MIN_RESULTS: Final = 10
"""The number of successes after which a step's usual duration is considered known."""

UNKNOWN_S: Final = 3_600.0
"""How long an attempt must run to be unusual while the step's usual duration is unknown."""

MAX_NAMES: Final = 10_000
"""The maximum number of names to track. A step's key is its name, and every key may differ."""


@dataclass(slots=True)
class _Results:
    count: int = 0
    longest_s: float = 0.0


class StepTimes:
    """Records step durations by step name."""

    def __init__(self) -> None:
        self._results: OrderedDict[str, _Results] = OrderedDict()  # most recent last

    def add(self, name: str, time_s: float) -> None:
        """Record that an attempt of the step `name` succeeded after `time_s` seconds."""
        if (results := self._results.get(name)) is None:
            results = self._results[name] = _Results()
            if len(self._results) > MAX_NAMES:
                self._results.popitem(last=False)
        self._results.move_to_end(name)
        results.count += 1
        results.longest_s = max(results.longest_s, time_s)

    def is_unusual(self, name: str, time_s: float) -> bool:
        """Return whether an attempt that has run this long may be hung."""
        results = self._results.get(name) or _Results()
        is_known = results.count >= MIN_RESULTS
        return time_s > FACTOR * results.longest_s and (is_known or time_s >= UNKNOWN_S)
