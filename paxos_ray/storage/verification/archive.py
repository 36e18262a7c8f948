"""Check an archive's state and log files, and find the restorable spans.

The archive may be in use, so files can be merged or expire between being listed and being read.
"""

from collections.abc import Iterator
from datetime import datetime
from itertools import chain
from typing import NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.storage.archives.clones import first_logs
from paxos_ray.storage.archives.layout import (
    LOG,
    ArchivedSpan,
    ArchiveFile,
    ArchiveFolder,
    LogFile,
    by_span,
    files,
    folders,
    read_logs,
    states,
)
from paxos_ray.storage.archives.values import values_in
from paxos_ray.storage.backups.backup_file import BackupFile
from paxos_ray.storage.verification.files import FileChecker
from paxos_ray.wire.errors import StorageError


class _LogRange(NamedTuple):
    """A range of intact entries after position `after`, up to `last` at time `until`.

    `launch` identifies the island launch that wrote them.
    """

    after: Position
    last: Position
    until: datetime
    launch: str


def check_archive_files(url: str, checker: FileChecker) -> list[ArchivedSpan]:
    """Check the whole archive and return its restorable spans, oldest first."""
    checks = [_FolderCheck(folder, checker) for folder in folders(url)]
    spans = [span for check in checks for span in check.run()]
    checker.check_values(values_in(url))
    for check in reversed(checks):
        for file in check.unreachable_logs[:1]:
            checker.add_problem(
                file.url, "the state that this log continues is missing or still being written"
            )
        if check.latest_state is not None:
            checker.check_key(check.latest_state)
            break
    if not spans and not checker.problems:
        checker.add_problem(url, "the archive contains no state, so nothing can be restored")
    return spans


class _FolderCheck:
    """Checks one island's directory."""

    def __init__(self, folder: ArchiveFolder, checker: FileChecker) -> None:
        self.latest_state: BackupFile | None = None
        self.unreachable_logs: list[ArchiveFile] = []
        """Logs without a state that continue past the last restorable position."""
        self._folder = folder
        self._checker = checker
        self._intact_states: list[ArchiveFile] = []
        self._ranges: dict[str, list[_LogRange]] = {}  # keyed by span ID
        self._incomplete_spans: set[str] = set()  # a known cause explains their gaps

    def run(self) -> list[ArchivedSpan]:
        """Read all files and return the restorable spans."""
        listed = files(self._folder)
        if any(file.missing for file in listed):  # a listing is not atomic
            listed = files(self._folder)
        for file in sorted(listed, key=lambda file: file.at):
            try:
                self._check(file)
            except StorageError:
                if any(other.url == file.url for other in files(self._folder)):
                    raise
                self._incomplete_spans.add(file.span)  # the file expired
        self._check_one_history(listed)
        with_states = by_span(listed)
        spans = [span for span_id in with_states for span in self._restorable(span_id)]
        self.unreachable_logs = [
            file
            for file in listed
            if file.span not in with_states and all(file.position >= span.last for span in spans)
        ]
        return sorted(spans, key=lambda span: (span.first, span.since))

    def _check(self, file: ArchiveFile) -> None:
        if file.kind != LOG:
            if (state := self._checker.check_state(file.url)) is not None:
                self._intact_states.append(file)
                self.latest_state = state
            return
        for _, log in read_logs([file]):
            is_intact = self._checker.check_log(log, file.url, LOG)
            if not is_intact or not isinstance(log, LogFile):
                self._incomplete_spans.add(file.span)
                return
            log_range = _LogRange(file.position, *log.times[-1], file.launch)
            self._ranges.setdefault(file.span, []).append(log_range)

    def _check_one_history(self, listed: list[ArchiveFile]) -> None:
        """Report a server that kept applying entries after a copy of its files started.

        An upload that merely arrived late contains only entries from before the copy started.
        """
        ends: dict[str, _LogRange] = {}  # keyed by launch
        for log in sorted(chain.from_iterable(self._ranges.values()), key=lambda log: log.last):
            ends[log.launch] = log
        starts = first_logs(listed)
        for end in ends.values():
            later_starts = (start for start in starts if start.launch > end.launch)
            if any(start.position < end.last and start.at < end.until for start in later_starts):
                self._checker.add_problem(
                    self._folder.url,
                    "it contains two histories, because a server kept running after a copy of its "
                    "files was started. A restore follows the copy. To see the original's writes, "
                    f"restore with at='{end.last}' (--at {end.last}). Stop one server, and start "
                    "the other with a new archive",
                )

    def _restorable(self, span_id: str) -> Iterator[ArchivedSpan]:
        """Follow the log from each intact state not reachable from an earlier one."""
        folder = self._folder
        ranges = sorted(self._ranges.get(span_id, ()))
        last: Position | None = None
        for state in states(file for file in self._intact_states if file.span == span_id):
            if last is not None and state.position <= last:
                continue
            last, until = state.position, state.at
            for log in ranges:
                if log.after > last:
                    if span_id not in self._incomplete_spans:
                        why = f"no file contains the entries between {last} and {log.after}"
                        self._checker.add_problem(folder.url, why)
                    break
                last, until = max((last, until), (log.last, log.until))
            until = max(until, state.at)
            yield ArchivedSpan(
                folder.island, folder.republic, state.at, until, state.position, last
            )
