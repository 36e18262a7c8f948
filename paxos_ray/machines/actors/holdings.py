"""Tracks the keys or runs that each holder retains. See `schema.retention_rows`."""

from collections import deque
from collections.abc import Iterator
from typing import Any, Final

from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

RELEASED_PER_STEP: Final = 200
"""The maximum batch size for `take_released`. Part of `Feature.JOURNALS_2`."""

Holding = tuple[str, str, str]
"""A holder, followed by the two-part name of a key or run."""


class Holdings:
    """A set of holdings that is cleaned up incrementally.

    A holder can have a very large number of holdings. It releases them all together, and they are
    then processed in small batches so that no log entry takes long to apply.
    """

    def __init__(self) -> None:
        self._rows: Pages[Holding, Fields] = Pages()  # the values are unused
        self.released: deque[Pages[Holding, Fields]] = deque()
        """The released holdings; empty unless `take_released` has work to do."""

    def __contains__(self, holding: Holding) -> bool:
        return holding in self._rows

    def add(self, holding: Holding) -> None:
        """Add a holding, even one that was released."""
        self._rows[holding] = (0,)

    def discard(self, holding: Holding) -> None:
        """Remove a holding if it is present."""
        self._rows.pop(holding, None)

    def close(self, holder: str) -> None:
        """Mark a holder as closed to new holdings until its next `release`."""
        self.add((holder, "", ""))

    def is_closed(self, holder: str) -> bool:
        """Return whether a holder was marked by `close`."""
        return (holder, "", "") in self._rows

    def of(self, holder: str) -> Iterator[tuple[str, str]]:
        """Iterate over the two-part names held by this exact holder."""
        rows = self._rows.items((holder, "\0", ""), (holder + "\0", "", ""))
        return ((first, second) for (_, first, second), _ in rows)

    def keys_on(self, holder: str, name: str, after: str) -> Iterator[str]:
        """Iterate over the second parts of the names in `named` that sort after `after`."""
        rows = self._rows.items((holder, name, after + "\0"), (holder, name + "\0", ""))
        return (key for (_, _, key), _ in rows)

    def named(self, holder: str, name: str) -> list[Holding]:
        """Return this exact holder's holdings whose two-part name starts with `name`."""
        rows = self._rows.items((holder, name, ""), (holder, name + "\0", ""))
        return [holding for holding, _ in rows]

    def release(self, holder: str) -> None:
        """Release the holdings of a holder and of all holders nested under it."""
        if self._rows and (cut := self._rows.cut((holder, "", ""), (holder + "~", "", ""))):
            self.released.append(cut)

    def take_released(self) -> list[Holding]:
        """Pop the next batch of released holdings, skipping any that were added again."""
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
        """Return a copy, or an empty tuple if there is nothing to copy."""
        parts = self._rows, *self.released
        return tuple(map(Frozen, parts)) if any(parts) else ()

    def load(self, snapshot: Any) -> None:
        """Populate a new instance from a non-empty snapshot."""
        self._rows, *released = (load_rows(part, 1) for part in snapshot)
        self.released = deque(released)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return any(part.let_go() for part in (self._rows, *self.released))
