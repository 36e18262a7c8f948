"""The moments at which log time passes in tests."""

from __future__ import annotations


class Moments:
    """The stamps on the way to `target`, so that everything that is due happens at its time."""

    def __init__(self, target: int) -> None:
        self._target = target
        self._step = 0

    def next(self, stamp: int, due: int | None) -> int:
        """The next one, which is `stamp` itself if something is due already. `due` is when the next
        thing is; None: nothing is."""
        if due is None:
            return self._target
        if due > stamp:
            self._step = 0
            return min(due, self._target)
        # If something is always due, time must pass all the same, in growing steps.
        step, self._step = self._step, max(1, 2 * self._step)
        return min(stamp + step, self._target)
