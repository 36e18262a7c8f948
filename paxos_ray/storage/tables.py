"""The schema of a citizen's file in each format, and its row checksums."""

from collections.abc import Sequence
from contextlib import closing
from functools import cache
from typing import Any, NamedTuple
from zlib import crc32

import apsw

from paxos_ray.core.log import Entry
from paxos_ray.storage.database import connect
from paxos_ray.storage.rows import Row, entry_of, row_of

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
