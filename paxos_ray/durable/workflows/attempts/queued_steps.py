"""The steps of a loaded run that are waiting for a limit. Part of `Execution`."""

from collections import Counter


class QueuedSteps:
    """Tracks, by key, a run's steps that are waiting for a limit."""

    def __init__(self) -> None:
        self.limits: dict[str, str] = {}
        """The name of the limit that each step waits for."""
        self._counts: Counter[str] = Counter()
        self._changes: dict[str, str] = {}

    def __contains__(self, key: str) -> bool:
        return key in self.limits

    def add(self, key: str, limit: str) -> None:
        """Record that a step is waiting for a limit."""
        self.limits[key] = limit
        self._counts[limit] += 1
        self._changes[key] = limit

    def remove(self, key: str) -> None:
        """Remove a step that is starting an attempt, whose commit informs the store."""
        if (limit := self.limits.pop(key, None)) is not None:
            self._counts[limit] -= 1
        self._changes.pop(key, None)

    def withdraw(self, key: str) -> None:
        """Ask the store to remove a step from its queue."""
        self.remove(key)
        self._changes[key] = ""

    def take_changes(self) -> dict[str, str]:
        """Return and clear the changes to commit: each step's limit, or "" if withdrawn."""
        changes = self._changes
        self._changes = {}
        return changes

    def describe(self, open_steps: int) -> str:
        """Return a clause about the queued steps to append to a description of open steps.

        `open_steps` includes the queued steps, of which there must be at least one.
        """
        names = ", ".join(repr(limit) for limit, count in self._counts.items() if count)
        if open_steps == 1:
            return f", which waits for the limit {names}"
        verb = "waits" if len(self.limits) == 1 else "wait"
        return f", of which {len(self.limits):,} {verb} for the limit {names}"
