"""Writes archives with invented entries and states, and reads them back."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from paxos_ray import Position
from paxos_ray.core import Entry
from paxos_ray.storage.archives.search import collected, entries_after, find_restore_point
from paxos_ray.storage.archives.writer import ArchiveWriter
from paxos_ray.storage.backups.backup_file import BackupFile
from paxos_ray.storage.backups.container import Container
from paxos_ray.storage.locations import reading


def signed(_: str, text: bytes) -> bytes:
    return b"signed " + text


def check(file: Container) -> None:
    if file.signature != b"signed ":
        file.fail()


def writer(url: str, republic: str = "abc") -> ArchiveWriter:
    return ArchiveWriter(url, "shöp / 1", republic, signed, check)


def entries(first: int, last: int, government: int = 1) -> list[Entry]:
    return [
        Entry(Position(government, n), Position(government, n - 1), 1000 + n, b"entry %d" % n)
        for n in range(first, last + 1)
    ]


def state(
    own: ArchiveWriter, position: Position, span: str = "1", starts_span: bool = False
) -> None:
    own.write_state(
        position, span, starts_span, lambda draft: draft.write(b"state at %d/%d" % position)
    )


def read_log_after(point, check):
    return collected(entries_after(point, check))


def restored(url: str, at: datetime | Position | None = None) -> tuple[bytes, Sequence[Entry]]:
    moment = find_restore_point(url, at)
    with reading(moment.state.url) as path, BackupFile(path, moment.state.url) as file:
        check(file)
        return b"".join(file.content()), read_log_after(moment, check)[0]


def begun(url: str) -> ArchiveWriter:
    own = writer(url)
    assert own.open() is None
    state(own, Position(1, 0), starts_span=True)
    return own


class Clock(datetime):
    """Is ahead by `shift`."""

    shift = timedelta()

    @classmethod
    def now(cls, tz: Any = None) -> datetime:  # type: ignore[override]
        return datetime.now(tz) + cls.shift
