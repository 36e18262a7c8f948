"""SQL statements that update the log and votes in a citizen's file.

Most writes append one entry and commit the previous one. Each entry's row also records how far the
log is committed, so such a write takes one statement and changes one page.
"""

from collections.abc import Sequence
from typing import Any

from paxos_ray.core.log import Entry
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.tables import Vote, entry_row, with_checksum
from paxos_ray.wire.codec import VERSION, seal

Statement = tuple[str, tuple[Any, ...]]
"""An SQL string and its parameter values."""

_INSERT = "INSERT INTO entry VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
_VOTE = (
    "UPDATE vote SET start = ?, committed = ?, promised_number = ?, promised_id = ?, "
    "ballot_number = ?, ballot_id = ?, sum = ?"
)


class LogEdits:
    """Tracks the log and votes in one file.

    `vote` contains the place of the last committed entry, and `accepted` contains the entries after
    it.
    """

    def __init__(self, vote: Vote, accepted: tuple[Entry, ...] = ()) -> None:
        self.committed = vote.committed
        self._accepted = accepted
        self._start = vote.start
        self._vote = vote  # as last written, except possibly for `committed`

    def transaction(self, changes: Sequence[DiskChange]) -> list[Statement]:
        """Return the statements that write one or more changes atomically."""
        statements: list[Statement] = []
        for change in changes:
            inserted = self._entries(change, statements)
        promised, register, vote = changes[-1].promised, changes[-1].register, self._vote
        written = vote.ballot_number, vote.ballot_id
        ballot = written if register is None else register.ballot
        if (
            not inserted
            or self._start is not vote.start
            or promised != (vote.promised_number, vote.promised_id)
            or ballot != written
        ):
            statements.append(self._set_vote(Vote(self._start, self.committed, *promised, *ballot)))
        return statements if len(statements) == 1 else [("BEGIN", ()), *statements, ("COMMIT", ())]

    def set_start(self, start: bytes) -> Statement:
        """Return the statement that sets the sealed government at the first entry."""
        self._start = start
        return self._set_vote(self._vote._replace(start=start, committed=self.committed))

    def _set_vote(self, vote: Vote) -> Statement:
        self._vote = vote
        return _VOTE, with_checksum(vote)

    def _entries(self, change: DiskChange, statements: list[Statement]) -> bool:
        """Add the statements for a change's entries. Returns whether the last row is new."""
        start, committed, stored = change.start, tuple(change.committed), self._accepted
        if start is not None:
            statements += ("DELETE FROM entry", ()), ("DELETE FROM checkpoint", ())
            stored = ()
        elif self.committed == 0 and committed:
            start = committed[0].body
        if start is not None:
            self._start = seal(start, version=VERSION)
        self._accepted = () if change.register is None else change.register.entries
        entries, unchanged = committed + self._accepted, 0
        while (
            unchanged < len(stored)
            and unchanged < len(entries)
            and stored[unchanged] is entries[unchanged]
        ):
            unchanged += 1
        place = self.committed + unchanged
        if unchanged < len(stored):
            statements.append(("DELETE FROM entry WHERE place > ?", (place,)))
        self.committed += len(committed)
        for entry in entries[unchanged:]:
            place += 1
            statements.append((_INSERT, entry_row(place, entry, self.committed)))
        return unchanged < len(entries)
