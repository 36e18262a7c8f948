"""An in-memory model of a citizen's file, which the simulator uses as its disk."""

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
    """The committed log's tail, the entries accepted after it and the promised ballot.

    `start` is the government in effect at the first entry. `checkpoint` is the application state as
    of position `reflected`, or None. The log starts no later than that position.
    """

    start: Government | None = None
    entries: list[Entry] = field(default_factory=list)
    register: Register | None = None
    promised: Ballot = NO_BALLOT
    reflected: Position = NOTHING
    checkpoint: Any = None

    def write(self, change: DiskChange) -> None:
        """Apply a change. Changes arrive in order."""
        if change.start is not None:
            self.start, self.entries = change.start, []
            self.reflected, self.checkpoint = NOTHING, None
        elif self.start is None and change.committed:
            self.start = change.committed[0].body
        self.entries += change.committed
        self.register, self.promised = change.register, change.promised

    def save(self, reflected: Position, checkpoint: object, minimum: Position) -> None:
        """Replace the checkpoint and drop the entries that no citizen needs anymore.

        `minimum` is the island's trim point. Does nothing if the log restarted after `reflected`,
        because the log would not connect to the checkpoint.
        """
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
        """Whether the application state can be rebuilt from these contents."""
        whole = bool(self.entries) and self.entries[0].previous == NOTHING
        return whole or self.checkpoint is not None

    def kept(self, republic: Republic, cookie: Cookie, starts: int) -> Kept | None:
        """Return the data that the citizen resumes from on start number `starts`.

        Returns None if the citizen has not yet been added to the island or has been removed.
        """
        if self.start is None:
            return None
        entries = tuple(self.entries)
        return Kept(
            *(republic, cookie, self.start, entries, self.promised, self.register),
            *(self.stateful, starts),
        )
