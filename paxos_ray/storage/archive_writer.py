"""Writes the archive of an island, see `archive`."""

from __future__ import annotations

import uuid
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import zip_longest
from typing import NamedTuple

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.machines.values.plain_pickle import dumps
from paxos_ray.storage.archive import (
    AGE,
    BEGIN,
    LOG,
    LOG_KIND,
    PART_KIND,
    PRECISION,
    STATE,
    Check,
    File,
    Folder,
    LogFile,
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
from paxos_ray.storage.backup import KIND, about_state
from paxos_ray.storage.container import Draft, Kind
from paxos_ray.storage.locations import delete, delete_drafts, write_bytes, writing
from paxos_ray.storage.paths import is_url
from paxos_ray.storage.rows import Row, row_of
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import StorageError

FULL = 1 << 20
"""The size at which a file of the log is closed. At a path it is replaced as it grows."""

FULL_AT_URL = 4 << 20
"""The same for a URL, where it is written once, and closing it costs several requests."""

_ID = 8  # the length of a writer's own id, which follows that of the launch
_ROW_BYTES = 64  # of the other values of a row, about
_DRAFT = timedelta(days=1)  # what a process that was killed has left is deleted after this time


class End(NamedTuple):
    """Where an archive ends: the position of the last entry, the span, the time of its last state,
    and about how many bytes of log have followed that."""

    top: Position
    span: str
    stated_at: datetime
    since: int


def next_number(there: Sequence[Folder]) -> int:
    """The number for a new folder of an archive that has these."""
    return there[-1].number + 1 if there else 1


def folder_to_continue(url: str, republic: str, launch: str, reach: Position) -> int:
    """The number of the folder in which a stored island goes on. Its files are from the launch
    `launch`, and their log ends at `reach`.

    That is the last folder only if its log is a part of the one in the files: the same launch was
    the last to write there, and has not got further. Otherwise the files may be an earlier copy,
    after which the same positions mean other entries. Raises `StorageError`."""
    there = folders(url)
    if there and there[-1].republic == republic:
        latest = max((file.writer[:-_ID] for file in files(there[-1])), default=launch)
        if latest == launch and all(span.last <= reach for span in spans_in(there[-1])):
            return there[-1].number
    return next_number(there)


def _lacks_files(own: list[File]) -> bool:
    """Whether a file of the log is missing that may follow the last state of this span."""
    return any(file.missing for file in logs_after(states(own)[-1], own))


class ArchiveWriter:
    """Writes what one citizen has. `open` comes first, and again after any error.

    `sign` signs a description of a file: the purpose and the text. `check` checks one that another
    citizen has signed. `launch` and `folder` are `Settings.launch` and `Settings.archive_folder`.
    All methods raise `StorageError`."""

    def __init__(
        self,
        url: str,
        island: str,
        republic: str,
        sign: Callable[[str, bytes], bytes],
        check: Check,
        launch: str = "",
        folder: tuple[int, str] | None = None,
    ) -> None:
        self.url = url
        self.is_remote = is_url(url)
        """Whether each write is a request to a server."""
        self._island, self._republic = island, republic
        self._sign, self._check = sign, check
        self._writer = launch + uuid.uuid4().hex[:_ID]
        self._number = folder[0] if folder is not None and folder[1] == republic else None
        self._folder: Folder
        self._file: File | None = None  # the file of the log that is being filled
        self._rows: list[Row] = []
        self._failed: list[FailedCalls | None] = []  # for each row
        self._size = 0
        self._written = 0  # how many of the rows are in the archive
        self._times: list[tuple[Position, datetime]] = []

    def open(self) -> End | None:
        """Where the archive of this island ends, to go on from there. None: it has to begin."""
        self._file = None
        self._folder = self._own_folder()
        ends = [self._end(span, own) for span, own in by_span(files(self._folder)).items()]
        return max(filter(None, ends), default=None)

    def _end(self, span: str, own: list[File]) -> End | None:
        """Where this span ends; None if it cannot be continued, because a file is lost."""
        if _lacks_files(own):
            return None
        whole = states(own)
        top, stated_at = max(file.position for file in whole), whole[-1].at
        for _, log in read_logs(last_logs(own), ends=True):
            if not isinstance(log, LogFile):
                return None
            self._check(log)
            top = max(top, log.last)
        since = sum(file.kind == LOG and file.at > stated_at for file in own)
        return End(top, span, stated_at, FULL * since)

    def is_intact(self, span: str) -> bool:
        """Whether this span still has a state, and all files of the log after it."""
        own = by_span(files(self._folder)).get(span)
        return own is not None and not _lacks_files(own)

    def _own_folder(self) -> Folder:
        """The folder of this island. Raises `StorageError` if a later one writes there."""
        there = folders(self.url)
        first = next((each.number for each in there if each.republic == self._republic), None)
        number = self._number or first or next_number(there)
        own = folder_at(self.url, number, self._republic, self._island)
        if there and there[-1].number >= number and there[-1][:2] != own[:2]:
            other = there[-1]
            raise StorageError(
                self.url,
                f"a later island writes there: {other.island!r}, with cluster id {other.republic}",
            )
        return there[-1] if there and there[-1][:2] == own[:2] else own

    def check_not_superseded(self) -> None:
        """Raise `StorageError` if a later island writes there."""
        self._own_folder()

    # -- writing -----------------------------------------------------------------------------

    def append(
        self,
        entries: Sequence[Entry],
        span: str,
        failures: Sequence[FailedCalls | None] = (),
        close: bool = False,
    ) -> None:
        """Add the next entries of the log to this span, with the failed calls of each, as far as
        these are known. With `close`, no parts are left. Also without entries, a file is closed
        when it is old."""
        now = datetime.now(UTC)
        if self._file is not None and (self._file.span != span or now - self._file.at >= AGE):
            self._write(now, close=True)
        for entry, failed in zip_longest(entries, failures):
            if self._file is None:
                self._file = file_at(self._folder, entry.previous, now, span, self._writer, LOG)
                self._rows, self._failed, self._times = [], [], []
                self._size = self._written = 0
            row = row_of(entry)
            self._rows.append(row)
            self._failed.append(failed)
            self._size += len(row[-2]) + _ROW_BYTES + (len(dumps(failed)) if failed else 0)
            if self._size >= (FULL_AT_URL if self.is_remote else FULL):
                self._write(now, close=True)
        if self._file is not None:
            self._write(now, close)

    def _write(self, now: datetime, close: bool) -> None:
        """Write the new rows. A path gets the whole file again. A URL gets them as a part, or the
        whole file if that is to be closed."""
        file, is_new = self._file, self._written < len(self._rows)
        assert file is not None
        if is_new:
            if len(self._times) > 1 and now - self._times[-2][1] < PRECISION:
                self._times.pop()  # the last entry always has a time
            self._times.append((Position(*self._rows[-1][:2]), now))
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

    def _content(self, kind: Kind, first: int, after: Position) -> bytes:
        """A file with the rows from the index `first` on, which follow the position `after`."""
        content = BytesIO()
        draft = Draft(content, kind)
        draft.write(seal(tuple(self._rows[first:])))
        about = {
            "island": self._island,
            "republic": self._republic,
            "after": after,
            "position": self._times[-1][0],
            "times": [(*at, time.isoformat()) for at, time in self._times if at > after],
            "failed": b64encode(dumps(self._failed[first:])).decode(),
        }
        draft.finish(about, lambda text: self._sign(LOG, text))
        return content.getvalue()

    def write_state(
        self, position: Position, span: str, anew: bool, fill: Callable[[Draft], object]
    ) -> None:
        """Write a state as of this position, which `fill` writes into a file object. `anew`: the
        span begins with it. Can be called beside other methods."""
        now, folder = datetime.now(UTC), self._folder
        file = file_at(folder, position, now, span, self._writer, BEGIN if anew else STATE)
        with writing(file.url) as path:
            draft = Draft(path, KIND)
            fill(draft)
            about = about_state((self._island, self._republic, position))
            draft.finish(about, lambda text: self._sign(KIND.what, text))

    # -- deleting ----------------------------------------------------------------------------

    def prune(self, keep: timedelta) -> datetime:
        """Delete what is only needed for moments longer ago than `keep`. Returns a time before all
        moments that are left."""
        limit = datetime.now(UTC) - keep
        there = [(folder, files(folder)) for folder in folders(self.url)]
        begun = [min((file.at for file in states(found)), default=None) for _, found in there]
        left = [limit]
        for (folder, found), ended in zip_longest(there, begun[1:]):
            if ended is not None and ended <= limit:
                _delete(found)  # a later island had taken over by then
                continue
            outdated = set(_outdated(found, limit))
            _delete(sorted(outdated))
            delete([url for file in found if file.exists for url in map(file.part, file.parts)])
            left += [file.at for file in states(found) if file not in outdated]
            delete_drafts(folder.url, datetime.now(UTC) - _DRAFT)
        return min(left) - 2 * AGE


def _delete(found: Sequence[File]) -> None:
    """Delete these files; their marks first, or else they would count as missing."""
    delete([file.mark for file in found if file.marked])
    parts = [url for file in found for url in map(file.part, file.parts)]
    delete(parts + [file.url for file in found if file.exists])


def _outdated(found: list[File], limit: datetime) -> Iterator[File]:
    """The files that no moment after `limit` needs."""
    spans = by_span(found)
    kept = [file.at for own in spans.values() for file in states(own) if file.at <= limit]
    for span in {file.span for file in found}:
        own = [file for file in found if file.span == span]
        ended = max(file.at for file in own) + 2 * AGE
        old = [file for file in states(own) if file.at <= limit]
        if span not in spans:
            yield from own if ended < limit else ()  # its first state was never completed
        elif ended < limit and any(at > ended for at in kept):
            yield from own
        elif old:
            yield from (file for file in own if _precedes(file, old[-1]))


def _precedes(file: File, state: File) -> bool:
    """Whether a file has only what was before this state."""
    since = state.at - (2 * AGE if file.kind == LOG else timedelta())
    return file.at < since
