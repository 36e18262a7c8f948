"""The SQL statements that bring the log and the votes in a citizen's file up to date.

Most writes add one entry, and commit the one before. A row of an entry also says how far the log is
committed, so that such a write is one statement, and changes one page.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Ballot
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.rows import row_of
from paxos_ray.wire.codec import VERSION, seal

Statement = tuple[str, tuple[Any, ...]]
"""The text of a statement, and the values of its parameters."""

_INSERT = "INSERT INTO entry VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"


class LogEdits:
    """Tracks the log and votes in one file. `committed` is the place of its last committed entry,
    and `accepted` are the entries after that."""

    def __init__(self, committed: int = 0, accepted: tuple[Entry, ...] = ()) -> None:
        self.committed = committed
        self._accepted = accepted
        self._promised: Ballot | None = None  # as they were written last
        self._ballot: Ballot | None = None

    def transaction(self, changes: Sequence[DiskChange]) -> list[Statement]:
        """The statements that write one or more changes, all or nothing."""
        statements: list[Statement] = []
        for change in changes:
            inserted = self._entries(change, statements)
        if not inserted:
            statements.append(("UPDATE vote SET committed = ?", (self.committed,)))
        promised, register = changes[-1].promised, changes[-1].register
        if promised != self._promised:
            self._promised = promised
            statements.append(("UPDATE vote SET promised_number = ?, promised_id = ?", promised))
        if register is not None and register.ballot != self._ballot:
            self._ballot = register.ballot
            statements.append(("UPDATE vote SET ballot_number = ?, ballot_id = ?", register.ballot))
        return statements if len(statements) == 1 else [("BEGIN", ()), *statements, ("COMMIT", ())]

    def _entries(self, change: DiskChange, statements: list[Statement]) -> bool:
        """Add the statements for the entries of a change. Returns whether the last row is new."""
        start, committed, stored = change.start, tuple(change.committed), self._accepted
        if start is not None:
            statements += ("DELETE FROM entry", ()), ("DELETE FROM checkpoint", ())
            stored = ()
        elif self.committed == 0 and committed:
            start = committed[0].body
        if start is not None:
            statements.append(("UPDATE vote SET start = ?", (seal(start, version=VERSION),)))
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
            statements.append((_INSERT, (place, *row_of(entry), self.committed)))
        return unchanged < len(entries)
