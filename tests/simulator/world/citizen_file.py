"""The log and checkpoints in a citizen's own file.

Only what the state file depends on is simulated. The real implementation is in `storage.file`.
"""

from typing import NamedTuple

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position


class Saved(NamedTuple):
    """A checkpoint: the pickled `state` at position `reflected`.

    If `label` is set, the checkpoint also needs a state file's rows.
    """

    reflected: Position
    state: bytes
    label: bytes | None = None


class SimulatedCitizenFile:
    """A simulated citizen's file, which starts with the checkpoint `first`.

    Everything except the tail of the log is synced immediately.
    """

    def __init__(self, first: Saved) -> None:
        self.checkpoints = {0: first}
        """The current checkpoint and any later drafts, by number."""
        self.log: list[Entry] = []
        """The entries that are synced."""
        self.unsynced: list[Entry] = []
        self._start = first.reflected  # the position before the first entry

    @property
    def current(self) -> Saved:
        """The checkpoint that was adopted last."""
        return self.checkpoints[min(self.checkpoints)]

    def flush(self) -> None:
        """Sync the log."""
        self.log += self.unsynced
        self.unsynced = []

    def add_draft(self, draft: Saved) -> int:
        """Write a checkpoint that takes effect with `adopt`. Returns its number."""
        number = max(self.checkpoints) + 1
        self.checkpoints[number] = draft
        return number

    def add_label(self, number: int, label: bytes) -> None:
        """Give a draft its label."""
        self.checkpoints[number] = self.checkpoints[number]._replace(label=label)

    def labels(self) -> dict[int, bytes]:
        """See `CitizenFile.labels`."""
        if self.current.label is None:
            return {}
        return {number: each.label for number, each in self.checkpoints.items() if each.label}

    def adopt(self, number: int) -> None:
        """Make a draft the current checkpoint."""
        self.checkpoints = {at: each for at, each in self.checkpoints.items() if at >= number}

    def trim(self, position: Position) -> None:
        """Delete the entries up to this position."""
        self.log = [entry for entry in self.log if entry.position > position]
        self._start = position

    def entries_after(self, position: Position) -> list[Entry] | None:
        """Return the synced entries after `position`, or None if the log does not cover it."""
        top = self.log[-1].position if self.log else self._start
        if not self._start <= position <= top:
            return None
        return [entry for entry in self.log if entry.position > position]
