"""The keys or the runs that holders have: see `schema.holders`."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any, Final

from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

RELEASED_PER_STEP: Final = 200
"""The most that `take_released` returns. It is part of `Feature.JOURNALS_2`."""

Holding = tuple[str, str, str]
"""A holder, and the two names of a key or of a run."""


class Holdings:
    """A holder may have very many. It lets go of all at once, and then they are handed out in short
    steps, so that no entry of the log takes long."""

    __slots__ = ("_rows", "released")

    def __init__(self) -> None:
        self._rows: Pages[Holding, Fields] = Pages()  # the values mean nothing
        self.released: deque[Pages[Holding, Fields]] = deque()
        """The released holdings; empty unless `take_released` has work to do."""

    def __contains__(self, holding: Holding) -> bool:
        return holding in self._rows

    def add(self, holding: Holding) -> None:
        """Add a holding, even one that was released."""
        self._rows[holding] = (0,)

    def discard(self, holding: Holding) -> None:
        """Remove a holding, if it is there."""
        self._rows.pop(holding, None)

    def close(self, holder: str) -> None:
        """Note that a holder is to get nothing more. The note goes with its next `release`."""
        self.add((holder, "", ""))

    def is_closed(self, holder: str) -> bool:
        """See `close`."""
        return (holder, "", "") in self._rows

    def of(self, holder: str) -> Iterator[tuple[str, str]]:
        """The two names of each that exactly this holder has."""
        rows = self._rows.items((holder, "\0", ""), (holder + "\0", "", ""))
        return ((first, second) for (_, first, second), _ in rows)

    def named(self, holder: str, name: str) -> list[Holding]:
        """The holdings of exactly this holder that have this first name."""
        rows = self._rows.items((holder, name, ""), (holder, name + "\0", ""))
        return [holding for holding, _ in rows]

    def release(self, holder: str) -> None:
        """A holder and its parts let go."""
        if self._rows and (cut := self._rows.cut((holder, "", ""), (holder + "~", "", ""))):
            self.released.append(cut)

    def take_released(self) -> list[Holding]:
        """The next that were released, without those that were added again."""
        taken: list[Holding] = []
        while self.released and len(taken) < RELEASED_PER_STEP:
            oldest = self.released[0]
            holding, _ = oldest.first()
            taken.append(holding)
            del oldest[holding]
            if not oldest:
                self.released.popleft()
        return [holding for holding in taken if holding not in self._rows]

    def frozen(self) -> tuple[Frozen[Holding], ...]:
        """A copy. It is empty if there is nothing to copy."""
        parts = self._rows, *self.released
        return tuple(map(Frozen, parts)) if any(parts) else ()

    def load(self, snapshot: Any) -> None:
        """Fill new holdings from a snapshot that is not empty."""
        self._rows, *released = (load_rows(part, 1) for part in snapshot)
        self.released = deque(released)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return any(part.let_go() for part in (self._rows, *self.released))
