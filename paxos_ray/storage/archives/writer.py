"""Write an island's archive. See `layout` for the format."""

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
from paxos_ray.storage.archives.encrypted import check_encryption, key_id_of, mark_encrypted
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
from paxos_ray.storage.backups.container import ContainerKind, ContainerWriter, framing_at
from paxos_ray.storage.backups.encryption import Encryption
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
"""The size at which a log file is closed. At a path, it is rewritten as it grows."""

MAX_REMOTE_LOG_BYTES = 4 << 20
"""The size at which a log file at a URL is closed.

Such a file is written only once, and closing it takes several requests.
"""

TEST_PREFIX = ".test-"
"""The name prefix of files that a launch uses to test its access to the archive."""

TAKEOVER_ADVICE = (
    "The island keeps running, and has the only copy of its writes since the takeover. To keep "
    "them, take a backup, shut down with archive=False (--no-archive), and start from its files or "
    "that backup with a new archive"
)

_ZIP_END_SIGNATURE, _ZIP_END_BYTES = b"PK\x05\x06", 22  # the last record of a ZIP file
_ROW_BYTES = 64  # the approximate size of a row without its body
_MAX_DRAFT_AGE = timedelta(days=1)  # drafts left by killed processes are deleted at this age


class ArchiveEnd(NamedTuple):
    """Where an archive ends.

    Attributes:
        top: The position of the last entry.
        span: The span's ID.
        state_at: The time of the span's last state.
        since: The approximate number of log bytes written since that state.
    """

    top: Position
    span: str
    state_at: datetime
    since: int


class FileOptions(NamedTuple):
    """The information that a writer needs to encode its files.

    This is the encryption, the island's current feature level, the large values referenced by the
    state and by each entry, and the retention period that a restore inherits.
    """

    encryption: Encryption | None = None
    level: Callable[[], int] = lambda: LEVEL
    state_values: Callable[[], Iterable[Content]] = tuple
    entry_values: Callable[[Entry], Iterable[Content]] = lambda _: ()
    keep_s: float | None = None


def next_number(all_folders: Sequence[ArchiveFolder]) -> int:
    """Return the number for the next archive directory."""
    return all_folders[-1].number + 1 if all_folders else 1


def is_takeover(error: BaseException) -> bool:
    """Return whether the error means that another island took over the archive."""
    return hasattr(error, "taken_by")


def last_launch_in(folder: ArchiveFolder) -> str | None:
    """Return the ID of the last launch that wrote to a directory, if any.

    Raises `StorageError`.
    """
    return max((file.launch for file in files(folder)), default=None)


def folder_to_continue(url: str, republic: str, launch: str, reach: Position) -> int:
    """Return the number of the archive directory that a stored island should use.

    `launch` identifies the launch that wrote the island's files, and `reach` is the end of their
    log.

    The last directory is reused only if its log is a prefix of the log in the files, which means
    that the same launch wrote to it last and wrote nothing beyond `reach`. Otherwise, the files may
    be an older copy, and the same positions would come to mean different entries. Raises
    `StorageError`.
    """
    all_folders = folders(url)
    if all_folders and all_folders[-1].republic == republic:
        is_same_launch = last_launch_in(all_folders[-1]) in (launch, None)
        if is_same_launch and all(span.last <= reach for span in spans_in(all_folders[-1])):
            return all_folders[-1].number
    return next_number(all_folders)


def _lacks_files(span_files: list[ArchiveFile]) -> bool:
    """Return whether the span's last state is truncated or a later log is missing.

    Any log file that may follow the state counts.
    """
    state = states(span_files)[-1]
    if any(file.missing for file in logs_after(state, span_files)):
        return True
    try:
        return not read_end(state.url, _ZIP_END_BYTES).startswith(_ZIP_END_SIGNATURE)
    except StorageError:  # the log must continue even if the store cannot serve this range
        return False


class ArchiveWriter:
    """Writes one citizen's entries and states to the archive.

    Call `open` first, and again after any error. All methods can raise `StorageError`.

    `sign(purpose, text)` signs a file's description, and `check` verifies another citizen's file.
    `launch` and `folder` are `Settings.launch` and `Settings.archive_folder`.
    """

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
        self._file: ArchiveFile | None = None  # the open log file
        self._rows: list[Row] = []
        self._failed: list[FailedCalls | None] = []  # one item per row
        self._values: list[tuple[Content, ...]] = []  # one item per row
        self._size = 0
        self._written = 0  # the number of rows already archived
        self._times: list[tuple[Position, datetime]] = []
        self._undated = NOTHING
        self._named_at: datetime | None = None  # the time in the name of the last log file

    def open(self) -> ArchiveEnd | None:
        """Return where this island's archive ends, or None if a new span is needed."""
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
        """Generate a span ID, ending with the ID of the keys that all its files use."""
        encryption = self._options.encryption
        return uuid.uuid4().hex[:8] + ("" if encryption is None else f"_{encryption.id}")

    def _end(self, span: str, span_files: list[ArchiveFile]) -> ArchiveEnd | None:
        """Return where a span ends, or None if it cannot be continued.

        A span cannot be continued if a file was lost or the keys changed.
        """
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
        """Return whether this island's archive extends to `position`.

        Safe to call from any thread, even before `open`.
        """
        return any(span.last >= position for span in spans_in(self._own_folder()))

    def is_intact(self, span: str) -> bool:
        """Return whether a span still has a state and all subsequent log files."""
        span_files = by_span(files(self._folder)).get(span)
        return span_files is not None and not _lacks_files(span_files)

    def _own_folder(self) -> ArchiveFolder:
        """Return this island's directory. Raises `StorageError` after a takeover."""
        all_folders = folders(self.url)
        first = next((each.number for each in all_folders if each.republic == self._republic), None)
        number = self._number or first or next_number(all_folders)
        own = folder_at(self.url, number, self._republic, self._island)
        if all_folders and all_folders[-1].number >= number and all_folders[-1][:2] != own[:2]:
            raise self._taken_by(all_folders[-1])
        return all_folders[-1] if all_folders and all_folders[-1][:2] == own[:2] else own

    def check_not_superseded(self) -> None:
        """Raise `StorageError` if a later island is writing to the archive."""
        self._own_folder()

    def check_not_cloned(self) -> None:
        """Raise `StorageError` if a copy of this island is writing to the same directory.

        This happens when a copy of the island's files is started. The check lists the whole
        directory.
        """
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
        """Append the next log entries to a span, with their `failures` where known.

        `close` closes the file so that no parts remain. A file that has reached its maximum age is
        closed even if there are no entries.

        `times` gives the time when each entry was applied and defaults to now. Entries up to
        `undated` were applied at some unknown earlier time.
        """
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
        """Return the timestamp for a new log file's name.

        A retry must not reuse a name, because the request that timed out may still arrive.
        """
        if self._named_at is not None and timedelta() <= self._named_at - at < TIME_PRECISION:
            at = self._named_at + timedelta.resolution
        self._named_at = at
        return at

    def _note_time(self, position: Position, at: datetime) -> None:
        """Timestamp the last entry, keeping about one earlier timestamp per second."""
        times = self._times
        if times and (
            at == times[-1][1] or (len(times) > 1 and at - times[-2][1] < TIME_PRECISION)
        ):
            times.pop()
        times.append((position, at))

    def _write(self, close: bool) -> None:
        """Write the new rows.

        At a path, this rewrites the whole file. At a URL, it uploads a part, or the whole file when
        closing it.
        """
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
            with suppress(StorageError):  # `prune` retries and reports the error
                delete([file.part(number) for number in file.parts])

    def _content(self, kind: ContainerKind, first: int, after: Position) -> bytes:
        """Encode a file with the rows from index `first`, which follow position `after`."""
        content = BytesIO()
        framing = framing_at(self._options.level(), self._options.encryption)
        draft = ContainerWriter(content, kind, framing)
        rows, failed = tuple(self._rows[first:]), dumps(self._failed[first:])
        about: dict[str, object] = {
            "island": self._island,
            "republic": self._republic,
            "after": after,
            "position": self._times[-1][0],
            "times": [(*at, time.isoformat()) for at, time in self._times if at > after],
            "keep_s": self._options.keep_s,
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
        starts_span: bool,
        fill: Callable[[ContainerWriter], object],
        rows_until: Callable[[], Position | None] = lambda: None,
    ) -> None:
        """Write the state as of `position`. May run concurrently with other methods.

        `fill` writes the state to a file object. `starts_span` means that this state is the span's
        first. If `rows_until` returns a position (see `backup_file.save`), the state is dated to
        when writing finished.
        """
        now, folder, kind = datetime.now(UTC), self._folder, BEGIN if starts_span else STATE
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
            about["keep_s"] = self._options.keep_s
            draft.finish(about, lambda text: self._sign(KIND.name, text))

    # -- deleting ----------------------------------------------------------------------------

    def prune(self, keep: timedelta) -> datetime:
        """Delete the files needed only for restore points older than `keep`.

        Returns a time that precedes all remaining restore points.
        """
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
    """Delete files, removing marks first so that the files do not look lost."""
    delete([file.mark for file in listed if file.marked])
    parts = [url for file in listed for url in map(file.part, file.parts)]
    delete(parts + [file.url for file in listed if file.exists])


def _outdated(listed: list[ArchiveFile], limit: datetime) -> Iterator[ArchiveFile]:
    """Yield the files that no restore point after `limit` needs."""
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
    """Return whether everything in a file is older than the given state."""
    since = state.at - (2 * MAX_LOG_AGE if file.kind == LOG else timedelta())
    return file.at < since
