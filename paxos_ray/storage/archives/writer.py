"""Writes the archive of an island, see `archive`."""

from __future__ import annotations

import uuid
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import chain, zip_longest
from typing import NamedTuple

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.values.plain_pickle import dumps
from paxos_ray.storage.archives.encrypted import (
    check_encryption,
    key_id_of,
    mark_encrypted,
    new_span,
)
from paxos_ray.storage.archives.layout import (
    BEGIN,
    LOG,
    LOG_KIND,
    MAX_LOG_AGE,
    PART_KIND,
    STATE,
    TIME_PRECISION,
    WRITER_ID_LENGTH,
    ArchiveFile,
    ArchiveFolder,
    LogFile,
    SignatureCheck,
    by_span,
    file_at,
    files,
    folder_at,
    folders,
    last_logs,
    logs_after,
    read_logs,
    spans_in,
    states,
)
from paxos_ray.storage.backups.backup_file import KIND, about_state, value_names
from paxos_ray.storage.backups.container import ContainerKind, ContainerWriter
from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.storage.backups.frames import framing_at
from paxos_ray.storage.locations import (
    delete,
    delete_drafts,
    names_in,
    read_end,
    write_bytes,
    writing,
)
from paxos_ray.storage.paths import is_url
from paxos_ray.storage.rows import Row, row_of
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import Content

MAX_LOG_BYTES = 1 << 20
"""The size at which a log file is closed. At a path, the file is rewritten as it grows."""

MAX_REMOTE_LOG_BYTES = 4 << 20
"""The size at which a log file is closed at a URL, where it is written once, and closing it costs
several requests."""

TEST_PREFIX = ".test-"
"""Starts the names of the files with which a launch checks its access to the archive."""

TAKEOVER_ADVICE = (
    "The island keeps running, and has the only copy of its writes since the takeover. To keep "
    "them, take a backup, shut down with archive=False (--no-archive), and start from its files or "
    "that backup with a new archive"
)

_ZIP_END_SIGNATURE, _ZIP_END_BYTES = b"PK\x05\x06", 22  # the last record of a ZIP file
_ROW_BYTES = 64  # the approximate size of a row without its body
_MAX_DRAFT_AGE = timedelta(days=1)  # the drafts of killed processes are deleted after this time


class ArchiveEnd(NamedTuple):
    """Where an archive ends: the position of the last entry, the span, the time of its last state,
    and about how many bytes of log have followed that."""

    top: Position
    span: str
    state_at: datetime
    since: int


class FileOptions(NamedTuple):
    """What a writer needs to encode its files: the encryption, the island's current feature level,
    and the large values that its state and an entry refer to."""

    encryption: Encryption | None = None
    level: Callable[[], int] = lambda: LEVEL
    state_values: Callable[[], Iterable[Content]] = tuple
    entry_values: Callable[[Entry], Iterable[Content]] = lambda _: ()


def next_number(all_folders: Sequence[ArchiveFolder]) -> int:
    """The number of the folder that follows these."""
    return all_folders[-1].number + 1 if all_folders else 1


def is_takeover(error: BaseException) -> bool:
    """Whether this error means that another island has taken the archive over."""
    return hasattr(error, "taken_by")


def last_launch_in(folder: ArchiveFolder) -> str | None:
    """The id of the last launch that wrote to this folder, if any did. Raises `StorageError`."""
    return max((file.launch for file in files(folder)), default=None)


def folder_to_continue(url: str, republic: str, launch: str, reach: Position) -> int:
    """The number of the folder that a stored island continues. Its files are from the launch
    `launch`, and their log ends at `reach`.

    That is the last folder only if its log is a prefix of the log in the files: the same launch was
    the last to write there, and wrote nothing beyond `reach`. Otherwise the files may be an earlier
    copy, after which the same positions mean other entries. Raises `StorageError`."""
    all_folders = folders(url)
    if all_folders and all_folders[-1].republic == republic:
        is_same_launch = last_launch_in(all_folders[-1]) in (launch, None)
        if is_same_launch and all(span.last <= reach for span in spans_in(all_folders[-1])):
            return all_folders[-1].number
    return next_number(all_folders)


def _lacks_files(span_files: list[ArchiveFile]) -> bool:
    """Whether the span's last state is truncated, or a log file that may follow it is missing."""
    state = states(span_files)[-1]
    if any(file.missing for file in logs_after(state, span_files)):
        return True
    try:
        return not read_end(state.url, _ZIP_END_BYTES).startswith(_ZIP_END_SIGNATURE)
    except StorageError:  # the log must continue even if the store cannot serve this range
        return False


class ArchiveWriter:
    """Writes one citizen's entries and states to the archive. Call `open` first, and again after
    any error.

    `sign(purpose, text)` signs the description of a file. `check` verifies a file of another
    citizen. `launch` and `folder` are `Settings.launch` and `Settings.archive_folder`. All methods
    raise `StorageError`."""

    def __init__(
        self,
        url: str,
        island: str,
        republic: str,
        sign: Callable[[str, bytes], bytes],
        check: SignatureCheck,
        launch: str = "",
        folder: tuple[int, str] | None = None,
        options: FileOptions | None = None,
    ) -> None:
        self._options = options or FileOptions()
        self.url = url
        self.is_remote = is_url(url)
        """Whether each write is a request to a server."""
        self._island, self._republic = island, republic
        self._sign, self._check = sign, check
        self._launch = launch
        self._writer = launch + uuid.uuid4().hex[:WRITER_ID_LENGTH]
        self._number = folder[0] if folder is not None and folder[1] == republic else None
        self._folder: ArchiveFolder
        self._file: ArchiveFile | None = None  # the log file that is being filled
        self._rows: list[Row] = []
        self._failed: list[FailedCalls | None] = []  # for each row
        self._values: list[tuple[Content, ...]] = []  # for each row
        self._size = 0
        self._written = 0  # how many of the rows are in the archive
        self._times: list[tuple[Position, datetime]] = []
        self._undated = NOTHING
        self._named_at: datetime | None = None  # the time in the name of the last log file

    def open(self) -> ArchiveEnd | None:
        """Find the end of this island's archive, from which it continues. None if a new span must
        begin."""
        self._file = None
        self._folder = self._own_folder()
        if self._options.encryption is None:
            check_encryption(self.url, encrypts=False)
        else:
            mark_encrypted(self.url)
        ends = [
            self._end(span, span_files) for span, span_files in by_span(files(self._folder)).items()
        ]
        return max(filter(None, ends), default=None)

    def new_span(self) -> str:
        """Generate the id for a new span."""
        return new_span(self._options.encryption)

    def _end(self, span: str, span_files: list[ArchiveFile]) -> ArchiveEnd | None:
        """Where this span ends; None if it cannot be continued, because a file is lost or the keys
        have changed."""
        encryption = self._options.encryption
        if key_id_of(span) != (encryption and encryption.id):
            return None
        if _lacks_files(span_files):
            return None
        state_files = states(span_files)
        top, state_at = max(file.position for file in state_files), state_files[-1].at
        for _, log in read_logs(last_logs(span_files), last_parts_only=True):
            if not isinstance(log, LogFile):
                return None
            self._check(log)
            top = max(top, log.last)
        since = sum(file.kind == LOG and file.at > state_at for file in span_files)
        return ArchiveEnd(top, span, state_at, MAX_LOG_BYTES * since)

    def reaches(self, position: Position) -> bool:
        """Whether this island's archive extends to `position`. Any thread may call this, even
        without `open`."""
        return any(span.last >= position for span in spans_in(self._own_folder()))

    def is_intact(self, span: str) -> bool:
        """Whether this span still has a state, and all log files after it."""
        span_files = by_span(files(self._folder)).get(span)
        return span_files is not None and not _lacks_files(span_files)

    def _own_folder(self) -> ArchiveFolder:
        """The folder of this island. Raises `StorageError` if a later one writes there."""
        all_folders = folders(self.url)
        first = next((each.number for each in all_folders if each.republic == self._republic), None)
        number = self._number or first or next_number(all_folders)
        own = folder_at(self.url, number, self._republic, self._island)
        if all_folders and all_folders[-1].number >= number and all_folders[-1][:2] != own[:2]:
            raise self._taken_by(all_folders[-1])
        return all_folders[-1] if all_folders and all_folders[-1][:2] == own[:2] else own

    def check_not_superseded(self) -> None:
        """Raise `StorageError` if a later island writes there."""
        self._own_folder()

    def check_not_cloned(self) -> None:
        """Raise `StorageError` if a copy of this island's files was started and continues the same
        folder. This lists the whole folder."""
        if (last_launch_in(self._folder) or "") > self._launch:
            raise self._taken_by(self._folder)

    def _taken_by(self, other: ArchiveFolder) -> StorageError:
        error = StorageError(
            self.url,
            f"a later island writes there: {other.island!r}, with cluster id {other.republic}",
        )
        # Clients of earlier releases could not unpickle a subclass.
        vars(error)["taken_by"] = other.republic
        return error

    # -- writing -----------------------------------------------------------------------------

    def append(
        self,
        entries: Sequence[Entry],
        span: str,
        failures: Sequence[FailedCalls | None] = (),
        close: bool = False,
        times: Sequence[datetime] = (),
        undated: Position = NOTHING,
    ) -> None:
        """Add the next entries of the log to this span, with the failed calls of each, as far as
        these are known. `close` closes the file, so that no parts are left. An old file is closed
        even if there are no entries.

        `times` says when each entry was applied, by default now. The entries up to `undated` were
        applied at some unknown time before that."""
        now = datetime.now(UTC)
        self._undated = max(self._undated, undated)
        if self._file is not None and (
            self._file.span != span or now - self._file.at >= MAX_LOG_AGE
        ):
            self._write(close=True)
        for entry, failed, time in zip_longest(entries, failures, times):
            at = time or now
            if self._file is not None and at - self._file.at >= MAX_LOG_AGE:
                self._write(close=True)
            if self._file is None:
                at = self._unused_time(at)
                self._file = file_at(self._folder, entry.previous, at, span, self._writer, LOG)
                self._rows, self._failed, self._times = [], [], []
                self._values = []
                self._size = self._written = 0
            self._note_time(entry.position, max(at, self._file.at))
            row = row_of(entry)
            self._rows.append(row)
            self._failed.append(failed)
            self._values.append(tuple(self._options.entry_values(entry)))
            self._size += len(row[-2]) + _ROW_BYTES + (len(dumps(failed)) if failed else 0)
            if self._size >= (MAX_REMOTE_LOG_BYTES if self.is_remote else MAX_LOG_BYTES):
                self._write(close=True)
        if self._file is not None:
            self._write(close)

    def _unused_time(self, at: datetime) -> datetime:
        """The time for the name of a new log file. A retry must not reuse a name, because the
        request that timed out may still arrive."""
        if self._named_at is not None and timedelta() <= self._named_at - at < TIME_PRECISION:
            at = self._named_at + timedelta.resolution
        self._named_at = at
        return at

    def _note_time(self, position: Position, at: datetime) -> None:
        """Date the last entry, and keep about one earlier time per second."""
        times = self._times
        if times and (
            at == times[-1][1] or (len(times) > 1 and at - times[-2][1] < TIME_PRECISION)
        ):
            times.pop()
        times.append((position, at))

    def _write(self, close: bool) -> None:
        """Write the new rows. A path gets the whole file again. A URL gets them as a part, or the
        whole file if that is to be closed."""
        file, is_new = self._file, self._written < len(self._rows)
        assert file is not None
        if close if self.is_remote else is_new:
            write_bytes(file.url, self._content(LOG_KIND, 0, file.position))
        elif is_new:
            after = Position(*self._rows[self._written - 1][:2]) if file.parts else file.position
            write_bytes(file.part(len(file.parts)), self._content(PART_KIND, self._written, after))
            file = file._replace(parts=(*file.parts, len(file.parts)))
        self._written = len(self._rows)
        if not file.marked:
            write_bytes(file.mark, b"")
        self._file = None if close else file._replace(marked=True)
        if close:
            with suppress(StorageError):  # `prune` tries again, and reports the error
                delete([file.part(number) for number in file.parts])

    def _content(self, kind: ContainerKind, first: int, after: Position) -> bytes:
        """A file with the rows from the index `first` on, which follow the position `after`."""
        content = BytesIO()
        framing = framing_at(self._options.level(), self._options.encryption)
        draft = ContainerWriter(content, kind, framing)
        rows, failed = tuple(self._rows[first:]), dumps(self._failed[first:])
        about = {
            "island": self._island,
            "republic": self._republic,
            "after": after,
            "position": self._times[-1][0],
            "times": [(*at, time.isoformat()) for at, time in self._times if at > after],
        }
        if framing is None:
            draft.write(seal(rows))
            about["failed"] = b64encode(failed).decode()
        else:
            draft.write(seal((rows, failed)))  # error messages can contain user data
            about["values"] = value_names(chain.from_iterable(self._values[first:]), framing)
        if self._undated > after:
            about["undated"] = self._undated
        draft.finish(about, lambda text: self._sign(LOG, text))
        return content.getvalue()

    def write_state(
        self,
        position: Position,
        span: str,
        anew: bool,
        fill: Callable[[ContainerWriter], object],
        rows_until: Callable[[], Position | None] = lambda: None,
    ) -> None:
        """Write a state as of this position, which `fill` writes into a file object. `anew` says
        that the span begins with it. For `rows_until`, see `backup.save`: such a state is of the
        moment of its end. May run concurrently with other methods."""
        now, folder, kind = datetime.now(UTC), self._folder, BEGIN if anew else STATE
        file = file_at(folder, position, now, span, self._writer, kind)
        framing = framing_at(self._options.level(), self._options.encryption)
        values = self._options.state_values()
        with writing(file.url, lambda: file.url) as path:
            draft = ContainerWriter(path, KIND, framing)
            with draft.closed_on_error():
                fill(draft)
            if until := rows_until():
                file = file_at(folder, until, datetime.now(UTC), span, self._writer, kind)
            origin = self._island, self._republic, file.position
            about = about_state(origin, bool(until), framing, lambda: values)
            draft.finish(about, lambda text: self._sign(KIND.name, text))

    # -- deleting ----------------------------------------------------------------------------

    def prune(self, keep: timedelta) -> datetime:
        """Delete the files that only moments older than `keep` need. Returns a time before all
        moments that are left."""
        if any(name.startswith(TEST_PREFIX) for name in names_in(self.url)):
            self._check_deletes()  # a launch may have been unable to delete its file
        limit = datetime.now(UTC) - keep
        all_folders = [(folder, files(folder)) for folder in folders(self.url)]
        begun = [
            min((file.at for file in states(listed)), default=None) for _, listed in all_folders
        ]
        remaining = [limit]
        for index, (folder, listed) in enumerate(all_folders):
            # An interrupted upload can leave a folder without a state.
            ended = next(filter(None, begun[index + 1 :]), None)
            delete_drafts(folder.url, datetime.now(UTC) - _MAX_DRAFT_AGE)
            if ended is not None and ended <= limit:
                _delete(listed)  # a later island had taken over by then
                continue
            outdated = set(_outdated(listed, limit))
            _delete(sorted(outdated))
            delete([url for file in listed if file.exists for url in map(file.part, file.parts)])
            remaining += [file.at for file in states(listed) if file not in outdated]
        return min(remaining) - 2 * MAX_LOG_AGE

    def _check_deletes(self) -> None:
        try:
            delete([f"{self.url}/{TEST_PREFIX}delete"])
        except StorageError as error:
            why = f"old files cannot be deleted, so it keeps growing ({error.why}). Allow deletes"
            raise StorageError(self.url, why) from None


def _delete(listed: Sequence[ArchiveFile]) -> None:
    """Delete these files; their marks first, or else the files would count as missing."""
    delete([file.mark for file in listed if file.marked])
    parts = [url for file in listed for url in map(file.part, file.parts)]
    delete(parts + [file.url for file in listed if file.exists])


def _outdated(listed: list[ArchiveFile], limit: datetime) -> Iterator[ArchiveFile]:
    """The files that no moment after `limit` needs."""
    spans = by_span(listed)
    expired_states = [
        file.at for span_files in spans.values() for file in states(span_files) if file.at <= limit
    ]
    for span in {file.span for file in listed}:
        span_files = [file for file in listed if file.span == span]
        ended = max(file.at for file in span_files) + 2 * MAX_LOG_AGE
        old = [file for file in states(span_files) if file.at <= limit]
        if span not in spans:
            yield from span_files if ended < limit else ()  # its first state was never completed
        elif ended < limit and any(at > ended for at in expired_states):
            yield from span_files
        elif old:
            yield from (file for file in span_files if _precedes(file, old[-1]))


def _precedes(file: ArchiveFile, state: ArchiveFile) -> bool:
    """Whether all content of a file is older than this state."""
    since = state.at - (2 * MAX_LOG_AGE if file.kind == LOG else timedelta())
    return file.at < since
