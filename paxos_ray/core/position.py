"""The protocol's two orderings: positions order entries, and ballots order elections."""

from typing import NamedTuple

_RELEASED = "paxos_ray.core.promise"


class Position(NamedTuple):
    """A position in the log, printed as `7/0`.

    Positions are ordered and have no upper bound.

    Attributes:
        government: The number of the government that the entry belongs to.
        entry: The index within that government. Entry 0 is the government itself, and entries 1, 2,
            … are the ones its leader wrote.
    """

    government: int
    entry: int

    def __str__(self) -> str:
        return f"{self.government}/{self.entry}"

    def entries_to(self, later: Position | None) -> int:
        """Count the entries after this position, up to and including a later one.

        Args:
            later: The position to count up to.

        Returns:
            The number of entries, or 0 if `later` is None or not after this position. If another
            government started in between, the count is a lower bound.
        """
        if later is None or later <= self:
            return 0
        same = self.government == later.government
        return later.entry - self.entry if same else later.entry + 1


class Ballot(NamedTuple):
    """An attempt to become leader: a number and the candidate's ID, printed as `(7,a)`.

    Ballots are ordered. A committed government's ballot consists of its number and its leader.
    Including the ID makes each ballot unique (Lamport, "The Part-Time Parliament", section 2).
    """

    number: int
    id: str

    def __str__(self) -> str:
        return f"({self.number},{self.id})"


# Application objects may contain positions. Their pickles, and the digests used to compare
# replicas, must be identical across releases, so the class is pickled under its original name.
Position.__module__ = Ballot.__module__ = _RELEASED
Position.__qualname__ = "Promise"

Promise = Position
"""An alias of `Position`, which had this name up to release 0.2.0."""

NO_BALLOT = Ballot(0, "")
