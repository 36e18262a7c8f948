"""Receipts, which let a rate limiter settle a grant without storing anything about it.

The caller keeps the receipt, so a program that never settles pays nothing. The limiter only has to
remember which grants *were* settled. All of this is part of `Feature.SEVERAL_QUOTAS`.
"""

from enum import Enum, auto
from typing import Any, Final, NamedTuple

from paxos_ray.machines.standard.base import natural, session_of
from paxos_ray.machines.values.argument_kinds import ArgumentKind

_TICKETS_PER_ROW: Final = 1_024
_MAX_SETTLED_ROWS: Final = 1_024


class Receipt(NamedTuple):
    """A claimed grant. Users store receipts in pickled grants, as plain tuples.

    Attributes:
        amounts: The `(quota, amount)` pairs that were granted.
        position: The log position of the claim.
        claimed_ms: The `RateClock` time of the claim. The grant's period began no earlier.
    """

    ticket: int
    key: str
    amounts: tuple[tuple[str, int], ...]
    position: tuple[int, int]
    claimed_ms: int


def _is_receipt(value: Any) -> bool:
    if not _has_types(value, int, str, tuple, tuple, int):
        return False
    ticket, _, amounts, position, claimed_ms = value
    if not (_has_types(position, int, int) and all(_has_types(pair, str, int) for pair in amounts)):
        return False
    return all(number >= 0 for number in (ticket, claimed_ms, *position, *dict(amounts).values()))


def _has_types(value: Any, *types: type) -> bool:
    return type(value) is tuple and tuple(map(type, value)) == types


RECEIPT: Final = ArgumentKind("a grant's receipt", _is_receipt, depth=3)


class Settlement(Enum):
    """Whether a grant was settled before. That is `UNKNOWN` after over a million later tickets."""

    FIRST = auto()
    REPEATED = auto()
    UNKNOWN = auto()


class Settled:
    """Remembers which grants were settled, with one bit for each ticket in a bounded space."""

    __slots__ = ("_floor", "_rows")

    def __init__(self) -> None:
        self._rows: dict[tuple[int, int], int] = {}  # bits, by the log's epoch and row number
        self._floor: tuple[int, int] | None = None  # the highest row that was dropped

    def __bool__(self) -> bool:
        return bool(self._rows)

    def add(self, epoch: int, ticket: int) -> Settlement:
        """Record a settlement, and return whether there was an earlier one."""
        number, bit = divmod(ticket, _TICKETS_PER_ROW)
        row = epoch, number
        if self._floor is not None and row <= self._floor:
            return Settlement.UNKNOWN
        bits = self._rows.get(row, 0)
        self._rows[row] = bits | 1 << bit
        if len(self._rows) > _MAX_SETTLED_ROWS:
            self._floor = min(self._rows)
            del self._rows[self._floor]
        return Settlement.REPEATED if bits >> bit & 1 else Settlement.FIRST

    def snapshot(self) -> Any:
        """Return the highest row that was dropped, and the others."""
        return self._floor, dict(self._rows)

    def load(self, snapshot: Any) -> None:
        """Populate a new object. A malformed snapshot may raise any exception."""
        floor, rows = snapshot
        self._floor = None if floor is None else session_of(floor)
        self._rows = {session_of(row): natural(bits) for row, bits in rows.items()}
