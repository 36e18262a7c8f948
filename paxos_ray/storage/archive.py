"""The archive of an island: its log and, now and then, its state, as files in one folder.

The folder has a folder for each island that has written there: a restored or recovered island
continues the archive of an earlier one, and so does one that has gone back to an earlier copy of
its files. In it, each file is named by a position of the log, and by the time when it was begun:

* `.begin`: a backup, with which the archive begins, or begins anew after a gap.
* `.state`: a further backup. The log before it goes on after it.
* `.log`: entries of the log after that position.
* `.mark`: an empty file beside each `.log`, which shows if that is missing.
* `.<number>.part`: some entries of a `.log` that is still open. Objects at a URL are never
  replaced, so new entries go into parts, until the `.log` is written and its parts are deleted.

All files that continue the same `.begin` are a *span*, and have its id in their names. A span
counts only if it has a backup: the log is written while the first one is still under way.

Several citizens may write at once, for example when one takes over from another. They write the
same entries, as these are committed. So their files may overlap, and none replaces that of another.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from io import BytesIO
from typing import NamedTuple
from urllib.parse import quote, unquote

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.machines.values.plain_pickle import loads
from paxos_ray.storage.container import Container, Kind
from paxos_ray.storage.locations import names_in, read_bytes
from paxos_ray.storage.rows import entry_of
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.errors import StorageError

FORMAT = 2
"""The version of the format. Version 2 has added parts."""

PART_KIND = Kind("log of an archive", "log.json", "entries", FORMAT)

LOG_KIND = PART_KIND._replace(format=1)
"""Whole files of the log are as in version 1, so that earlier releases read them in an upgrade."""

BEGIN, STATE, LOG = "begin", "state", "log"
"""The kinds of files, by the end of their names."""

PRECISION = timedelta(seconds=1)
"""How often the time is noted. What `restore` finds for a time can be older by this."""

AGE = timedelta(minutes=10)
"""A file of the log gets no more entries after this time."""

MARK, PART = "mark", "part"

_TIME = "%Y%m%dT%H%M%S%f"
_FOLDER = re.compile(r"(\d+)_([0-9a-z~-]+)_(.+)")
_FILE = re.compile(
    rf"((\d+)-(\d+)-(\d+T\d+)-(\w+)-(\w+))\.({BEGIN}|{STATE}|{LOG}|{MARK}|(\d+)\.{PART})"
)


@dataclass(frozen=True, slots=True)
class ArchivedSpan:
    """A time without a gap in an archive: `restore` can bring back every moment of it.

    - `island`, `republic`: the name and the cluster id of the island.
    - `since`, `until`: the first and the last moment, in UTC.
    - `first`, `last`: the positions of the log then.
    """

    island: str
    republic: str
    since: datetime
    until: datetime
    first: Position
    last: Position


class Folder(NamedTuple):
    """The part of an archive that one island has written. A later one has a higher `number`."""

    number: int
    republic: str
    island: str
    url: str


class File(NamedTuple):
    """A file of an archive, as its name describes it. A file of the log is `marked` if it has a
    mark, as those of release 0.3.0 do not. `parts` are the numbers of its parts. Unless it
    `exists`, only these or the mark are there."""

    position: Position
    at: datetime
    span: str
    writer: str
    kind: str
    url: str
    marked: bool = False
    exists: bool = True
    parts: tuple[int, ...] = ()

    @property
    def missing(self) -> bool:
        """Whether the file is lost, or a part of it."""
        return not self.exists and (not self.parts or self.parts[-1] != len(self.parts) - 1)

    def part(self, number: int) -> str:
        """The URL of a part of a file of the log. The first one has the number 0."""
        return f"{self.url.removesuffix(LOG)}{number:06d}.{PART}"

    @property
    def mark(self) -> str:
        """The URL of the mark of a file of the log."""
        return self.url.removesuffix(LOG) + MARK


def archiving_citizen(government: Government) -> str:
    """The id of the citizen that writes the archive: the oldest voter, which has the longest log
    and the large values, but the leader only if there is no other."""
    voters = [id for id in government.acclimated if id in government.parliament]
    others = [id for id in voters if id != government.leader]
    return min(others, key=lambda id: (government.arrived[id], id), default=government.leader)


def folder_at(url: str, number: int, republic: str, island: str) -> Folder:
    """The folder for an island."""
    name = f"{number:06d}_{republic.replace('+', '~')}_{quote(island, safe=' ')}"
    return Folder(number, republic, island, f"{url.rstrip('/')}/{name}")


def file_at(
    folder: Folder, position: Position, at: datetime, span: str, writer: str, kind: str
) -> File:
    """The file for what begins at this position and time."""
    place = f"{position.government:012d}-{position.entry:012d}"
    name = f"{place}-{at:{_TIME}}-{span}-{writer}.{kind}"
    return File(position, at, span, writer, kind, f"{folder.url}/{name}")


def folders(url: str) -> list[Folder]:
    """The folders of the archive, oldest first. Raises `StorageError`."""
    found = [match for name in names_in(url) if (match := _FOLDER.fullmatch(name))]
    return [folder_at(url, int(m[1]), m[2].replace("~", "+"), unquote(m[3])) for m in found]


def files(folder: Folder) -> list[File]:
    """The files of a folder, by position. Raises `StorageError`."""
    found: dict[tuple[str, str], list[re.Match[str]]] = {}
    for m in filter(None, map(_FILE.fullmatch, names_in(folder.url))):
        found.setdefault((m[1], m[7] if m[7] in (BEGIN, STATE) else LOG), []).append(m)
    return [_file_of(folder, kind, names) for (_, kind), names in found.items()]


def _file_of(folder: Folder, kind: str, names: list[re.Match[str]]) -> File:
    """The file that has these names: its own, and those of its mark and its parts."""
    m, endings = names[0], {name[7] for name in names}
    file = file_at(folder, Position(int(m[2]), int(m[3])), _time_of(m[4]), m[5], m[6], kind)
    parts = tuple(int(name[8]) for name in names if name[8])
    return file._replace(marked=MARK in endings, exists=kind in endings, parts=parts)


def _time_of(text: str) -> datetime:
    return datetime.strptime(text, _TIME).replace(tzinfo=UTC)


def states(found: Iterable[File]) -> list[File]:
    """Those of the files that have a state, by time."""
    return sorted((file for file in found if file.kind != LOG), key=lambda file: file.at)


def by_span(found: Iterable[File]) -> dict[str, list[File]]:
    """The files of each span that counts, by its id."""
    spans: dict[str, list[File]] = {}
    for file in found:
        spans.setdefault(file.span, []).append(file)
    return {span: own for span, own in spans.items() if states(own)}


# -- the log ---------------------------------------------------------------------------------


class LogFile(Container):
    """A file of the log, or a part of one, read whole. Its content are the rows of entries. Raises
    `StorageError`."""

    def __init__(self, content: bytes, url: str) -> None:
        super().__init__(BytesIO(content), url, PART_KIND)
        with self:
            self._rows = b"".join(self.content())

    def _describe(self) -> None:
        self.last = Position(*map(int, self.about["position"]))
        """The position of the last entry."""
        self.times = [(Position(*at), datetime.fromisoformat(t)) for *at, t in self.about["times"]]
        """Positions up to which everything was there, with that time."""

    def entries(self) -> Iterator[tuple[Entry, FailedCalls | None]]:
        """The entries in order, each with its failed calls; None if these are not known. Raises
        `StorageError`."""
        failures = iter(loads(b64decode(self.about["failed"])) if "failed" in self.about else ())
        for row in unseal(self._rows):
            entry = entry_of(row)
            if entry is None:
                self.fail()
            yield entry, next(failures, None)


Check = Callable[[Container], object]
"""Checks the proof of a file. Raises the error for a wrong one."""


def read_logs(
    logs: Sequence[File], ends: bool = False
) -> Iterator[tuple[File, LogFile | StorageError]]:
    """These files of the log, each with its content, or with the error if it is missing or damaged.
    A file that is in parts comes once for each, up to the first error; with `ends` only for the
    last one. Raises `StorageError` if the archive cannot be read."""
    contents = read_bytes([file.url for file in logs if file.exists])
    for file in logs:
        for url, content in [(file.url, next(contents))] if file.exists else _parts(file, ends):
            try:
                if content is None:
                    raise StorageError(url, "the file is missing")
                yield file, LogFile(content, url)
            except StorageError as error:
                yield file, error
                break


def _parts(file: File, ends: bool) -> list[tuple[str, bytes | None]]:
    """The URLs and contents of the parts of a file, up to the first missing one, which has None."""
    urls = [file.part(number) for index, number in enumerate(file.parts) if number == index]
    lost = [(file.part(len(urls)) if file.parts else file.url, None)] if file.missing else []
    urls = urls[-1:] if ends else urls
    try:
        return [*zip(urls, read_bytes(urls), strict=True), *lost]
    except StorageError:
        with suppress(StorageError):  # its writer may have closed the file since it was listed
            return [(file.url, next(read_bytes([file.url])))]
        raise


def last_logs(own: Iterable[File]) -> list[File]:
    """The files of a span of which one reaches furthest: the last one of each writer, but those
    that had ended long before the latest file began."""
    last = {file.writer: file for file in own if file.kind == LOG}
    since = max((file.at for file in last.values()), default=datetime.max) - 2 * AGE
    return [file for file in last.values() if file.at >= since]


def logs_after(state: File, own: Iterable[File]) -> list[File]:
    """The files of the log that may have entries after this state."""
    return [file for file in own if file.kind == LOG and file.at >= state.at - 2 * AGE]


# -- what can be restored --------------------------------------------------------------------


def spans(url: str) -> list[ArchivedSpan]:
    """What the archive at this URL has, oldest first. Between two spans is a gap, or another island
    has taken over. Raises `StorageError`."""
    return [span for folder in folders(url) for span in spans_in(folder, exact=True)]


def spans_in(folder: Folder, exact: bool = False) -> list[ArchivedSpan]:
    """The spans of a folder. Only if they are to be `exact`, they end where a file is missing; for
    that, all files of the log are read, unless their marks show that they are there."""
    found = []
    for own in by_span(files(folder)).values():
        logs = [file for file in own if file.kind == LOG]
        whole = not exact or all(file.marked and not file.missing for file in logs)
        parts = [(state.position, state.position, state.at) for state in states(own)]
        for file, log in read_logs(last_logs(logs) if whole else logs, ends=whole):
            if isinstance(log, LogFile):
                parts.append((file.position, *log.times[-1]))
        parts.sort()
        top = None
        for state in states(own):
            if top is None or (state.position > top and not whole):
                top, until = state.position, state.at
                for after, last, at in parts:
                    if whole or after <= top:
                        top, until = max((top, until), (last, at))
                about = folder.island, folder.republic
                found.append(ArchivedSpan(*about, state.at, until, state.position, top))
    found.sort(key=lambda span: (span.first, span.since))
    return [span for span in found if not any(_has(other, span) for other in found)]


def _has(other: ArchivedSpan, span: ArchivedSpan) -> bool:
    """Whether the other span has all that this one has, and more."""
    within = other.first <= span.first and span.last <= other.last
    return within and (other.first, other.last) != (span.first, span.last)
