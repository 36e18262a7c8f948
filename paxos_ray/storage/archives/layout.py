"""The layout of an archive, which stores an island's log and periodic backups.

The archive contains a directory for each island that has written to it. A restored or recovered
island continues an earlier island's archive, as does an island that reverted to an earlier copy of
its files. Each file name contains a log position and the time when the file was started or its
first entry was applied. The suffixes are:

* `.begin`: a backup that starts the archive, or restarts it after a gap.
* `.state`: a subsequent backup. The log continues across it without a gap.
* `.log`: the log entries after the position.
* `.mark`: an empty file next to each `.log`, which reveals when that file is lost.
* `.<number>.part`: some entries of a `.log` that is still open. Objects at a URL are never
  overwritten, so new entries go into parts until the `.log` is written and its parts are deleted.

The files that continue the same `.begin` form a *span* and include its ID in their names. Log files
are written while the first backup is still in progress, so a span is usable only once it contains a
backup.

Several citizens may write concurrently, for example when one takes over from another. They write
identical entries because the entries are committed. Their files may overlap, but no citizen
overwrites another's file.
"""

import json
import re
from base64 import b64decode
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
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
from paxos_ray.storage.locations import delete, folder_names_in, names_in, read_bytes, write_bytes
from paxos_ray.storage.paths import is_url
from paxos_ray.storage.rows import entry_of
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.errors import StorageError

FORMAT = 3
"""The format version. Version 2 added parts; version 3 added zstd and encryption."""

PART_KIND = ContainerKind("log of an archive", "log.json", "entries", 2)

LOG_KIND = PART_KIND._replace(format=1)
"""The container kind for complete log files.

Unframed files stay at version 1 so that earlier releases can read them during an upgrade.
"""

ENCRYPTION_MARKER = "999999_encrypted_encrypted-archive-needs-paxos-ray-0.16"
"""The file that marks an encrypted archive.

See `encrypted` for why it is named like a directory.
"""

BEGIN, STATE, LOG = "begin", "state", "log"
"""The kinds of files, identified by suffix."""

TIME_PRECISION = timedelta(seconds=1)
"""The interval between timestamps in the log.

`restore` may stop up to this long before the requested time.
"""

MAX_LOG_AGE = timedelta(minutes=10)
"""A log file is closed at this age."""

MARK, PART = "mark", "part"

WRITER_ID_LENGTH = 8
"""The length of a writer's random ID, which follows the launch ID in file names."""

_TIME_FORMAT = "%Y%m%dT%H%M%S%f"
_FAILED_CALLS = re.compile(rb'("failed": ")[^"]+')
_FOLDER_NAME = re.compile(r"(\d+)_([0-9a-z~-]+)_(.+)")
_FILE_NAME = re.compile(
    rf"((\d+)-(\d+)-(\d+T\d+)-(\w+)-(\w+))\.({BEGIN}|{STATE}|{LOG}|{MARK}|(\d+)\.{PART})"
)

_PREFIX = "unfinished-restore-"


@dataclass(frozen=True, slots=True)
class ArchivedSpan:
    """A period that an archive covers without gaps.

    `restore` can restore the island to any point in this period.

    Attributes:
        island: The island's name.
        republic: The island's cluster ID.
        since: The start of the period, in UTC.
        until: The end of the period, in UTC.
        first: The log position at `since`.
        last: The log position at `until`.
    """

    island: str
    republic: str
    since: datetime
    until: datetime
    first: Position
    last: Position


class ArchiveFolder(NamedTuple):
    """One island's part of an archive. Later islands have a higher `number`."""

    number: int
    republic: str
    island: str
    url: str


class ArchiveFile(NamedTuple):
    """An archive file, as described by its name.

    Attributes:
        marked: Whether a log file has a mark. Release 0.3.0 wrote no marks.
        exists: False if only the file's parts or mark exist.
        parts: The file's part numbers.
    """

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
        """The ID of the launch that wrote the file. Later launches have higher IDs."""
        return self.writer[:-WRITER_ID_LENGTH]

    @property
    def missing(self) -> bool:
        """Whether the file or one of its parts is lost."""
        return not self.exists and (not self.parts or self.parts[-1] != len(self.parts) - 1)

    def part(self, number: int) -> str:
        """Return the URL of one part of a log file. Parts are numbered from 0."""
        return f"{self.url.removesuffix(LOG)}{number:06d}.{PART}"

    @property
    def mark(self) -> str:
        """The URL of a log file's mark."""
        return self.url.removesuffix(LOG) + MARK


def archiving_citizen(government: Government) -> str:
    """Return the ID of the citizen that writes the archive.

    This is the oldest voter, which holds the longest log and the large values. The leader is chosen
    only if there is no other voter.
    """
    voters = [id for id in government.acclimated if id in government.parliament]
    others = [id for id in voters if id != government.leader]
    return min(others, key=lambda id: (government.arrived[id], id), default=government.leader)


def folder_at(url: str, number: int, republic: str, island: str) -> ArchiveFolder:
    """Return an island's directory in the archive."""
    name = f"{number:06d}_{republic.replace('+', '~')}_{quote(island, safe=' ')}"
    return ArchiveFolder(number, republic, island, f"{url.rstrip('/')}/{name}")


def file_at(
    folder: ArchiveFolder, position: Position, at: datetime, span: str, writer: str, kind: str
) -> ArchiveFile:
    """Return the file whose content starts at the given position and time."""
    place = f"{position.government:012d}-{position.entry:012d}"
    name = f"{place}-{at:{_TIME_FORMAT}}-{span}-{writer}.{kind}"
    return ArchiveFile(position, at, span, writer, kind, f"{folder.url}/{name}")


def folders(url: str) -> list[ArchiveFolder]:
    """List the archive's directories, oldest first. Raises `StorageError`."""
    names = [name for name in folder_names_in(url) if not name.startswith(ENCRYPTION_MARKER)]
    matches = [match for name in names if (match := _FOLDER_NAME.fullmatch(name))]
    return [folder_at(url, int(m[1]), m[2].replace("~", "+"), unquote(m[3])) for m in matches]


def written_folders(url: str) -> list[ArchiveFolder]:
    """List the archive's directories, or none if they contain only drafts.

    A process leaves drafts at a filesystem path if it is killed during the archive's very first
    upload. Raises `StorageError`.
    """
    found = folders(url)
    return [] if all(map(_has_only_drafts, found)) else found


def _has_only_drafts(folder: ArchiveFolder) -> bool:
    return not is_url(folder.url) and not names_in(folder.url) and any(Path(folder.url).glob(".*"))


def files(folder: ArchiveFolder) -> list[ArchiveFile]:
    """List a directory's files, ordered by position. Raises `StorageError`."""
    by_stem: dict[tuple[str, str], list[re.Match[str]]] = {}
    for m in filter(None, map(_FILE_NAME.fullmatch, names_in(folder.url))):
        by_stem.setdefault((m[1], m[7] if m[7] in (BEGIN, STATE) else LOG), []).append(m)
    return [_file_of(folder, kind, names) for (_, kind), names in by_stem.items()]


def _file_of(folder: ArchiveFolder, kind: str, names: list[re.Match[str]]) -> ArchiveFile:
    """Build an `ArchiveFile` from the names of a file, its mark and its parts."""
    m, endings = names[0], {name[7] for name in names}
    file = file_at(folder, Position(int(m[2]), int(m[3])), _time_of(m[4]), m[5], m[6], kind)
    parts = tuple(int(name[8]) for name in names if name[8])
    return file._replace(marked=MARK in endings, exists=kind in endings, parts=parts)


def _time_of(text: str) -> datetime:
    # `strptime` would import a module, and this can first run at exit.
    return datetime.fromisoformat(f"{text[:15]}.{text[15:]}Z")


def states(listed: Iterable[ArchiveFile]) -> list[ArchiveFile]:
    """Return the files that contain a state, oldest first."""
    return sorted((file for file in listed if file.kind != LOG), key=lambda file: file.at)


def by_span(listed: Iterable[ArchiveFile]) -> dict[str, list[ArchiveFile]]:
    """Return the files of each usable span, keyed by span ID."""
    spans: dict[str, list[ArchiveFile]] = {}
    for file in listed:
        spans.setdefault(file.span, []).append(file)
    return {span: span_files for span, span_files in spans.items() if states(span_files)}


# -- the log ---------------------------------------------------------------------------------


class LogFile(Container):
    """An in-memory log file, or one part of it, containing entry rows.

    Raises `StorageError`.
    """

    def __init__(self, content: bytes, url: str) -> None:
        super().__init__(BytesIO(content), url, PART_KIND._replace(format=FORMAT))
        deque(self.stored_parts(), maxlen=0)  # finds damage, and needs no key

    def _read_description(self, limit: int) -> bytes:
        """Skip an unframed file's failed calls, which can have any size."""
        text = b""
        for part in self.signed_parts():
            text = _FAILED_CALLS.sub(rb"\1", text + part)
            if len(text) > limit:
                self.fail()
        return text

    def signed_parts(self) -> Iterator[bytes]:
        """Yield the description again, with the failed calls."""
        return self._stream(PART_KIND.about)

    def _describe(self) -> None:
        self.last = Position(*map(int, self.about["position"]))
        """The position of the last entry."""
        self.times = [(Position(*at), datetime.fromisoformat(t)) for *at, t in self.about["times"]]
        """Pairs of a position and the time when the log had been applied up to it."""
        self.undated = Position(*map(int, self.about.get("undated", (0, 0))))
        """Entries up to here were applied at an unknown time before their timestamps."""

    def entries(self) -> Iterator[tuple[Entry, FailedCalls | None]]:
        """Yield each entry in order with its failed calls, or None if those are unknown.

        Check the signature first. Raises `StorageError`.
        """
        content = unseal(b"".join(self.content()))
        if self.is_framed:
            rows, failed = content
        else:
            rows = content
            failed = b64decode(json.loads(b"".join(self.signed_parts())).get("failed", ""))
        failures = iter(loads(failed) if failed else ())
        for row in rows:
            entry = entry_of(row)
            if entry is None:
                self.fail()
            yield entry, next(failures, None)


type SignatureCheck = Callable[[Container], object]
"""Verifies a file's signature and raises if it is invalid."""


def read_logs(
    logs: Sequence[ArchiveFile], last_parts_only: bool = False
) -> Iterator[tuple[ArchiveFile, LogFile | StorageError]]:
    """Yield each log file with its content, or an error if it is missing or damaged.

    A file that consists of parts is yielded once per part, up to the first error. With
    `last_parts_only`, only its last part is yielded. Raises `StorageError` if the archive cannot be
    read.
    """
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
    """Read a file's parts as (URL, content), ending with None at a missing part."""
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
    """Return the log files that might contain a span's last entry.

    These are each writer's last file, except files that were closed long before the newest one was
    started.
    """
    last = {file.writer: file for file in span_files if file.kind == LOG}
    since = max((file.at for file in last.values()), default=datetime.max) - 2 * MAX_LOG_AGE
    return [file for file in last.values() if file.at >= since]


def logs_after(state: ArchiveFile, span_files: Iterable[ArchiveFile]) -> list[ArchiveFile]:
    """Return the log files that may contain entries after the given state."""
    return [
        file for file in span_files if file.kind == LOG and file.at >= state.at - 2 * MAX_LOG_AGE
    ]


# -- what can be restored --------------------------------------------------------------------


def spans(url: str) -> list[ArchivedSpan]:
    """List an archive's spans, oldest first.

    Consecutive spans are separated by a gap or by another island's takeover. Raises `StorageError`.
    """
    return [span for folder in folders(url) for span in spans_in(folder, exact=True)]


def spans_in(folder: ArchiveFolder, exact: bool = False) -> list[ArchivedSpan]:
    """List the spans in one archive directory.

    With `exact`, a missing file ends a span. This requires reading every log file unless the marks
    show that none is missing.
    """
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
    """Return whether `other` strictly contains `span`."""
    within = other.first <= span.first and span.last <= other.last
    return within and (other.first, other.last) != (span.first, span.last)


def mark_unfinished(url: str, republic: str) -> None:
    """Mark the directory of a restore that is still uploading to a new archive.

    Each attempt creates an island with a new cluster ID and uploads its state. Without the marker,
    the next attempt would reject the archive as another island's.

    Raises `StorageError`.
    """
    write_bytes(f"{url}/{_PREFIX}{republic}", b"")


def clear_unfinished(url: str) -> None:
    """Delete the markers from all attempts.

    A leftover marker is ignored once its island writes a log.
    """
    with suppress(StorageError):
        delete([f"{url}/{name}" for name in names_in(url) if name.startswith(_PREFIX)])


def are_unfinished(url: str, folders: Sequence[ArchiveFolder]) -> bool:
    """Return whether all of these directories were left by interrupted restores.

    Raises `StorageError`.
    """
    names = names_in(url)
    return all(
        _PREFIX + folder.republic in names and all(file.kind != LOG for file in files(folder))
        for folder in folders
    )


keep_names(__name__)
