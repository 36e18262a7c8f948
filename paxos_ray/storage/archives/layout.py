"""The format of an archive, and how it is read: an island's log and periodic backups, as files.

The archive has a folder for each island that has written to it: a restored or recovered island
continues the archive of an earlier one, and so does one that has gone back to an earlier copy of
its files. In that folder, each file is named by a position of the log, and by the time when it was
begun, or when its first entry was applied:

* `.begin`: a backup, with which the archive begins, or begins anew after a gap.
* `.state`: a further backup. The log continues through it without a gap.
* `.log`: entries of the log after that position.
* `.mark`: an empty file beside each `.log`, which reveals the loss of that file.
* `.<number>.part`: some entries of a `.log` that is still open. Objects at a URL are never
  replaced, so new entries go into parts, until the `.log` is written and its parts are deleted.

All files that continue the same `.begin` are a *span*, and have its id in their names. A span is
usable only if it has a backup: the log is already written while the first backup is under way.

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
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.machines.values.plain_pickle import loads
from paxos_ray.released_names import keep_names
from paxos_ray.storage.backups.container import Container, ContainerKind
from paxos_ray.storage.locations import names_in, read_bytes
from paxos_ray.storage.paths import is_url
from paxos_ray.storage.rows import entry_of
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.errors import StorageError

FORMAT = 3
"""The version of the format. Version 2 added parts, and version 3 added zstd and encryption."""

PART_KIND = ContainerKind("log of an archive", "log.json", "entries", 2)

LOG_KIND = PART_KIND._replace(format=1)
"""Without frames, complete log files keep version 1, so that earlier releases can read them during
an upgrade."""

ENCRYPTION_MARKER = "999999_encrypted_encrypted-archive-needs-paxos-ray-0.16"
"""The file that marks an encrypted archive. See `encrypted` for why it is named like a folder."""

BEGIN, STATE, LOG = "begin", "state", "log"
"""The kinds of files, by the end of their names."""

TIME_PRECISION = timedelta(seconds=1)
"""How often the log gets a time stamp. The moment that `restore` finds can be this much earlier
than the requested time."""

MAX_LOG_AGE = timedelta(minutes=10)
"""A log file is closed at this age."""

MARK, PART = "mark", "part"

WRITER_ID_LENGTH = 8
"""The length of a writer's random id, which follows the launch id in a file's name."""

_TIME_FORMAT = "%Y%m%dT%H%M%S%f"
_FOLDER_NAME = re.compile(r"(\d+)_([0-9a-z~-]+)_(.+)")
_FILE_NAME = re.compile(
    rf"((\d+)-(\d+)-(\d+T\d+)-(\w+)-(\w+))\.({BEGIN}|{STATE}|{LOG}|{MARK}|(\d+)\.{PART})"
)


@dataclass(frozen=True, slots=True)
class ArchivedSpan:
    """A period without a gap in an archive: `restore` can bring back every moment of it.

    - `island`, `republic`: the name and the cluster id of the island.
    - `since`, `until`: the first and the last moment, in UTC.
    - `first`, `last`: the positions of the log at these moments.
    """

    island: str
    republic: str
    since: datetime
    until: datetime
    first: Position
    last: Position


class ArchiveFolder(NamedTuple):
    """The part of an archive that one island has written. A later one has a higher `number`."""

    number: int
    republic: str
    island: str
    url: str


class ArchiveFile(NamedTuple):
    """A file of an archive, as its name describes it. A log file is `marked` if it has a mark;
    those of release 0.3.0 have none. `parts` are the numbers of its parts. Unless it `exists`,
    there are only parts or the mark."""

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
    def launch(self) -> str:
        """The id of the launch that wrote the file. Later launches have greater ids."""
        return self.writer[:-WRITER_ID_LENGTH]

    @property
    def missing(self) -> bool:
        """Whether the file or one of its parts is lost."""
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
    and the large values. The leader is chosen only if there is no other voter."""
    voters = [id for id in government.acclimated if id in government.parliament]
    others = [id for id in voters if id != government.leader]
    return min(others, key=lambda id: (government.arrived[id], id), default=government.leader)


def folder_at(url: str, number: int, republic: str, island: str) -> ArchiveFolder:
    """The folder for an island."""
    name = f"{number:06d}_{republic.replace('+', '~')}_{quote(island, safe=' ')}"
    return ArchiveFolder(number, republic, island, f"{url.rstrip('/')}/{name}")


def file_at(
    folder: ArchiveFolder, position: Position, at: datetime, span: str, writer: str, kind: str
) -> ArchiveFile:
    """The file whose content begins at this position and time."""
    place = f"{position.government:012d}-{position.entry:012d}"
    name = f"{place}-{at:{_TIME_FORMAT}}-{span}-{writer}.{kind}"
    return ArchiveFile(position, at, span, writer, kind, f"{folder.url}/{name}")


def folders(url: str) -> list[ArchiveFolder]:
    """The folders of the archive, oldest first. Raises `StorageError`."""
    names = [name for name in names_in(url) if name != ENCRYPTION_MARKER]
    matches = [match for name in names if (match := _FOLDER_NAME.fullmatch(name))]
    return [folder_at(url, int(m[1]), m[2].replace("~", "+"), unquote(m[3])) for m in matches]


def written_folders(url: str) -> list[ArchiveFolder]:
    """The folders, or none if they only contain drafts, which a process leaves at a path if it
    is killed during the archive's very first upload. Raises `StorageError`."""
    found = folders(url)
    return [] if all(map(_has_only_drafts, found)) else found


def _has_only_drafts(folder: ArchiveFolder) -> bool:
    return not is_url(folder.url) and not names_in(folder.url) and any(Path(folder.url).glob(".*"))


def files(folder: ArchiveFolder) -> list[ArchiveFile]:
    """The files of a folder, by position. Raises `StorageError`."""
    by_stem: dict[tuple[str, str], list[re.Match[str]]] = {}
    for m in filter(None, map(_FILE_NAME.fullmatch, names_in(folder.url))):
        by_stem.setdefault((m[1], m[7] if m[7] in (BEGIN, STATE) else LOG), []).append(m)
    return [_file_of(folder, kind, names) for (_, kind), names in by_stem.items()]


def _file_of(folder: ArchiveFolder, kind: str, names: list[re.Match[str]]) -> ArchiveFile:
    """The file that has these names: its own, and those of its mark and its parts."""
    m, endings = names[0], {name[7] for name in names}
    file = file_at(folder, Position(int(m[2]), int(m[3])), _time_of(m[4]), m[5], m[6], kind)
    parts = tuple(int(name[8]) for name in names if name[8])
    return file._replace(marked=MARK in endings, exists=kind in endings, parts=parts)


def _time_of(text: str) -> datetime:
    return datetime.strptime(text, _TIME_FORMAT).replace(tzinfo=UTC)


def states(listed: Iterable[ArchiveFile]) -> list[ArchiveFile]:
    """The files that contain a state, oldest first."""
    return sorted((file for file in listed if file.kind != LOG), key=lambda file: file.at)


def by_span(listed: Iterable[ArchiveFile]) -> dict[str, list[ArchiveFile]]:
    """The files of each usable span, by its id."""
    spans: dict[str, list[ArchiveFile]] = {}
    for file in listed:
        spans.setdefault(file.span, []).append(file)
    return {span: span_files for span, span_files in spans.items() if states(span_files)}


# -- the log ---------------------------------------------------------------------------------


class LogFile(Container):
    """A log file, or a part of one, in memory. Its content consists of the rows of entries. Raises
    `StorageError`."""

    def __init__(self, content: bytes, url: str) -> None:
        super().__init__(BytesIO(content), url, PART_KIND._replace(format=FORMAT))
        with self:
            self._parts = list(super().stored_parts())

    def stored_parts(self) -> Iterator[bytes]:
        """The parts, which were checked without a key when the file was opened."""
        return iter(self._parts)

    def _describe(self) -> None:
        self.last = Position(*map(int, self.about["position"]))
        """The position of the last entry."""
        self.times = [(Position(*at), datetime.fromisoformat(t)) for *at, t in self.about["times"]]
        """Time stamps: pairs of a position, and the time when the log had been applied up to it."""
        self.undated = Position(*map(int, self.about.get("undated", (0, 0))))
        """The entries up to this position were applied at an unknown time before their stamps."""

    def entries(self) -> Iterator[tuple[Entry, FailedCalls | None]]:
        """The entries in order, each with its failed calls; None if these are not known. Raises
        `StorageError`."""
        content = unseal(b"".join(self.content()))
        if self.is_framed:
            rows, failed = content
        else:
            rows, failed = content, b64decode(self.about.get("failed", ""))
        failures = iter(loads(failed) if failed else ())
        for row in rows:
            entry = entry_of(row)
            if entry is None:
                self.fail()
            yield entry, next(failures, None)


SignatureCheck = Callable[[Container], object]
"""Verifies the signature of a file, and raises an error if it is wrong."""


def read_logs(
    logs: Sequence[ArchiveFile], last_parts_only: bool = False
) -> Iterator[tuple[ArchiveFile, LogFile | StorageError]]:
    """Yield each of these log files with its content, or with the error if it is missing or
    damaged. A file in parts is yielded once for each part, up to the first error; with
    `last_parts_only`, just for the last part. Raises `StorageError` if the archive cannot be
    read."""
    contents = read_bytes([file.url for file in logs if file.exists])
    for file in logs:
        for url, content in (
            [(file.url, next(contents))] if file.exists else _parts(file, last_parts_only)
        ):
            try:
                if content is None:
                    raise StorageError(url, "the file is missing")
                yield file, LogFile(content, url)
            except StorageError as error:
                yield file, error
                break


def _parts(file: ArchiveFile, last_parts_only: bool) -> list[tuple[str, bytes | None]]:
    """The URLs and contents of the parts of a file, up to the first missing one, which has None."""
    urls = [file.part(number) for index, number in enumerate(file.parts) if number == index]
    lost = [(file.part(len(urls)) if file.parts else file.url, None)] if file.missing else []
    urls = urls[-1:] if last_parts_only else urls
    try:
        return [*zip(urls, read_bytes(urls), strict=True), *lost]
    except StorageError:
        with suppress(StorageError):  # its writer may have closed the file since it was listed
            return [(file.url, next(read_bytes([file.url])))]
        raise


def last_logs(span_files: Iterable[ArchiveFile]) -> list[ArchiveFile]:
    """The log files of a span among which one reaches furthest: the last file of each writer,
    except those that were closed long before the latest file began."""
    last = {file.writer: file for file in span_files if file.kind == LOG}
    since = max((file.at for file in last.values()), default=datetime.max) - 2 * MAX_LOG_AGE
    return [file for file in last.values() if file.at >= since]


def logs_after(state: ArchiveFile, span_files: Iterable[ArchiveFile]) -> list[ArchiveFile]:
    """The log files that may have entries after this state."""
    return [
        file for file in span_files if file.kind == LOG and file.at >= state.at - 2 * MAX_LOG_AGE
    ]


# -- what can be restored --------------------------------------------------------------------


def spans(url: str) -> list[ArchivedSpan]:
    """The spans of the archive at this URL, oldest first. Between two spans is a gap, or another
    island has taken over. Raises `StorageError`."""
    return [span for folder in folders(url) for span in spans_in(folder, exact=True)]


def spans_in(folder: ArchiveFolder, exact: bool = False) -> list[ArchivedSpan]:
    """The spans of a folder. With `exact`, a span ends where a file is missing. That needs to read
    all log files, unless their marks show that none is missing."""
    result = []
    for span_files in by_span(files(folder)).values():
        logs = [file for file in span_files if file.kind == LOG]
        complete = not exact or all(file.marked and not file.missing for file in logs)
        parts = [(state.position, state.position, state.at) for state in states(span_files)]
        for file, log in read_logs(last_logs(logs) if complete else logs, last_parts_only=complete):
            if isinstance(log, LogFile):
                parts.append((file.position, *log.times[-1]))
        parts.sort()
        top = None
        for state in states(span_files):
            if top is None or (state.position > top and not complete):
                top, until = state.position, state.at
                for after, last, at in parts:
                    if complete or after <= top:
                        top, until = max((top, until), (last, max(at, state.at)))
                about = folder.island, folder.republic
                result.append(ArchivedSpan(*about, state.at, until, state.position, top))
    result.sort(key=lambda span: (span.first, span.since))
    return [span for span in result if not any(_contains(other, span) for other in result)]


def _contains(other: ArchivedSpan, span: ArchivedSpan) -> bool:
    """Whether the other span contains this one, and is longer."""
    within = other.first <= span.first and span.last <= other.last
    return within and (other.first, other.last) != (span.first, span.last)


keep_names(__name__)
