"""A model of a citizen's file in memory. The simulator uses it as its disk."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

from paxos_ray.core.government import Cookie, Government, Republic
from paxos_ray.core.log import NOTHING, Entry, governments_in
from paxos_ray.core.messages import Kept, Register
from paxos_ray.core.position import NO_BALLOT, Ballot, Position
from paxos_ray.storage.journal import DiskChange


@dataclass(slots=True)
class FileContents:
    """The end of the committed log, what was accepted after it, and the promised ballot.

    `start` is the government in force at the first entry. `checkpoint` is the application's state,
    as of the position `reflected`; None if there is none. The log begins there at the latest.
    """

    start: Government | None = None
    entries: list[Entry] = field(default_factory=list)
    register: Register | None = None
    promised: Ballot = NO_BALLOT
    reflected: Position = NOTHING
    checkpoint: Any = None

    def write(self, change: DiskChange) -> None:
        """Apply a change. Changes come in order."""
        if change.start is not None:
            self.start, self.entries = change.start, []
            self.reflected, self.checkpoint = NOTHING, None
        elif self.start is None and change.committed:
            self.start = change.committed[0].body
        self.entries += change.committed
        self.register, self.promised = change.register, change.promised

    def save(self, reflected: Position, checkpoint: object, minimum: Position) -> None:
        """Replace the checkpoint, and drop the entries that neither this citizen nor others need
        any more: `minimum` is the island's trim point. Nothing changes if the log has restarted
        after `reflected`, because it would not continue the checkpoint."""
        if self.entries and reflected < self.entries[0].previous:
            return
        least = min(reflected, minimum)
        first = bisect_left(self.entries, least, key=attrgetter("position"))
        first = min(first, len(self.entries) - 1)
        self.start = [self.start, *governments_in(self.entries[: first + 1])][-1]
        del self.entries[:first]
        self.reflected, self.checkpoint = reflected, checkpoint

    @property
    def government(self) -> Government | None:
        """The last committed government."""
        return [self.start, *governments_in(self.entries)][-1]

    @property
    def stateful(self) -> bool:
        """Whether the application's state can be rebuilt from this."""
        whole = bool(self.entries) and self.entries[0].previous == NOTHING
        return whole or self.checkpoint is not None

    def kept(self, republic: Republic, cookie: Cookie, starts: int) -> Kept | None:
        """The data from which the citizen resumes at its start number `starts`; None if it is not a
        member of the island: it was not added yet, or was removed."""
        if self.start is None:
            return None
        entries = tuple(self.entries)
        return Kept(
            *(republic, cookie, self.start, entries, self.promised, self.register),
            *(self.stateful, starts),
        )
