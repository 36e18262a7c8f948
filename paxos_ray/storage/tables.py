"""The schema of a citizen's file in each format, its row checksums, and the SQL that updates it."""

from collections.abc import Sequence
from contextlib import closing
from functools import cache
from typing import Any, NamedTuple
from zlib import crc32

import apsw

from paxos_ray.core.log import Entry
from paxos_ray.storage.database import connect
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.rows import Row, entry_of, row_of
from paxos_ray.wire.codec import VERSION, seal

SCHEMA = (
    """
    CREATE TABLE citizen (
        id TEXT NOT NULL, republic TEXT NOT NULL, cookie TEXT NOT NULL, island TEXT NOT NULL,
        proof BLOB NOT NULL, about BLOB NOT NULL, starts INTEGER NOT NULL
    );
    CREATE TABLE vote (
        start BLOB, committed INTEGER NOT NULL, promised_number INTEGER NOT NULL,
        promised_id TEXT NOT NULL, ballot_number INTEGER, ballot_id TEXT
    );
    CREATE TABLE entry (
        place INTEGER PRIMARY KEY, government INTEGER NOT NULL, number INTEGER NOT NULL,
        previous_government INTEGER NOT NULL, previous_number INTEGER NOT NULL,
        stamp INTEGER NOT NULL, body BLOB NOT NULL, sum INTEGER NOT NULL
    );
    CREATE TABLE checkpoint (
        number INTEGER PRIMARY KEY, government INTEGER NOT NULL, entry INTEGER NOT NULL
    );
    CREATE TABLE piece (
        checkpoint INTEGER NOT NULL, number INTEGER NOT NULL, content BLOB NOT NULL,
        sum INTEGER NOT NULL,
        PRIMARY KEY (checkpoint, number)
    );
    """,
    "ALTER TABLE entry ADD COLUMN committed INTEGER NOT NULL DEFAULT 0;",
    """
    ALTER TABLE citizen ADD COLUMN sum INTEGER;
    ALTER TABLE vote ADD COLUMN sum INTEGER;
    ALTER TABLE checkpoint ADD COLUMN pieces INTEGER;
    ALTER TABLE checkpoint ADD COLUMN sum INTEGER;
    """,
    "",  # same tables, but with page checksums
)
"""The statements that upgrade to each format from the last. None rewrites rows."""

WITH_CHECKSUMS = 3
"""The first format in which all rows have a checksum."""

WITH_PAGE_SUMS = 4
"""The first format in which all pages have a checksum."""

_TABLES = "citizen", "vote", "entry", "checkpoint", "piece"

Statement = tuple[str, tuple[Any, ...]]
"""An SQL string and its parameter values."""

_INSERT = "INSERT INTO entry VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
_VOTE = (
    "UPDATE vote SET start = ?, committed = ?, promised_number = ?, promised_id = ?, "
    "ballot_number = ?, ballot_id = ?, sum = ?"
)


class Vote(NamedTuple):
    """The row in the `vote` table. `start` is a sealed government."""

    start: bytes | None = None
    committed: int = 0
    promised_number: int = 0
    promised_id: str = ""
    ballot_number: int | None = None
    ballot_id: str | None = None


class Checkpoint(NamedTuple):
    """The row in the `checkpoint` table: its number, position and piece count."""

    number: int
    government: int
    entry: int
    pieces: int


def with_checksum(fields: Sequence[Any]) -> Row:
    """Build a `citizen`, `vote` or `checkpoint` row. Its checksum covers types too."""
    return (*fields, crc32(ascii(tuple(fields)).encode()))


def entry_row(place: int, entry: Entry, committed: int) -> Row:
    """Build a row for the `entry` table."""
    *fields, checksum = row_of(entry)
    return place, *fields, checksum ^ _checksum_of_places(place, committed), committed


def entry_in(row: Row) -> Entry | None:
    """Decode a row from the `entry` table, or return None if it is damaged.

    A converted file still contains rows in its earlier format, whose checksums omit the two places.
    """
    place, *fields, checksum = row[:8]
    places = _checksum_of_places(place, row[8]) if len(row) > 8 else 0
    return entry_of((*fields, checksum ^ places)) or entry_of((*fields, checksum))


def _checksum_of_places(place: int, committed: int) -> int:
    return crc32(b"%r %r" % (place, committed))


def has_tables_of(database: apsw.Connection, version: int) -> bool:
    """Return whether the columns match a format. Even the schema can be damaged."""
    return version >= 1 and _columns(database) == _expected_columns(version)


@cache
def _expected_columns(version: int) -> list[list[Row]]:
    with closing(connect()) as database:
        database.execute("".join(SCHEMA[:version]))
        return _columns(database)


def _columns(database: apsw.Connection) -> list[list[Row]]:
    return [database.execute(f"PRAGMA table_info({table})").fetchall() for table in _TABLES]


class LogEdits:
    """SQL statements that update the log and votes in a citizen's file.

    Most writes append one entry and commit the previous one. Each entry's row also records how far
    the log is committed, so such a write takes one statement and changes one page.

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
