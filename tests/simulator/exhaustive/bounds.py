"""The limits on the events in one run of the search."""

from dataclasses import dataclass
from typing import NamedTuple

CHANGES = ("emigrate", "embark")


class Amounts(NamedTuple):
    """How many more times each kind of event may happen. See `Bounds`."""

    entries: int
    reads: int
    changes: int
    elections: int
    crashes: int
    faults: int
    alarms: int

    def less(self, kind: str) -> Amounts:
        """Return the amounts after one event of this kind."""
        return self._replace(**{kind: getattr(self, kind) - 1})


@dataclass(frozen=True, slots=True)
class Bounds:
    """How many times each kind of event may happen in one run.

    Attributes:
        citizens: The initial number of citizens: 1, 3 or 5.
        entries: Writes submitted to a leader.
        reads: Reads submitted to a leader.
        changes: Government changes submitted to a leader.
        elections: Times a citizen runs for election because it is told, rightly or wrongly, that
            another is dead.
        crashes: Citizen deaths.
        faults: Lost, late or duplicated requests, and lost replies.
        alarms: Timer expirations.
        change: The kind of every government change: `emigrate` (a citizen leaves) or `embark` (a
            newcomer joins).

    Raises:
        ValueError: `citizens` or `change` is invalid, or a bound is not between 0 and 100.
    """

    citizens: int = 3
    entries: int = 2
    reads: int = 0
    changes: int = 0
    elections: int = 1
    crashes: int = 1
    faults: int = 0
    alarms: int = 0
    change: str = "emigrate"

    def __post_init__(self) -> None:
        if self.citizens not in (1, 3, 5):
            raise ValueError(f"the number of citizens must be 1, 3 or 5, not {self.citizens}")
        if self.change not in CHANGES:
            raise ValueError(f"the change must be one of {', '.join(CHANGES)}, not {self.change!r}")
        if any(not 0 <= amount <= 100 for amount in self.amounts):
            raise ValueError("each bound must be a number from 0 to 100")

    @property
    def amounts(self) -> Amounts:
        """The amounts at the start of a run."""
        return Amounts._make(getattr(self, kind) for kind in Amounts._fields)
