"""Find the state and log entries needed for a point-in-time restore.

If a server keeps running after a copy of its folder is started elsewhere, both continue the same
span with different entries. The later launch owns the archive. `shared_states` uses only names to
exclude the other server's states, so it needs no private key.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import NamedTuple

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailedCalls, FailuresByEntry
from paxos_ray.storage.archives.layout import (
    LOG,
    TIME_PRECISION,
    ArchiveFile,
    ArchiveFolder,
    LogFile,
    SignatureCheck,
    by_span,
    files,
    folders,
    last_logs,
    logs_after,
    read_logs,
    spans_in,
    states,
)
from paxos_ray.wire.errors import StorageError


class RestorePoint(NamedTuple):
    """The state and subsequent log files needed to restore to the target `at`.

    Attributes:
        number: The highest government number in the archive.
        stateless: Log files in the state's directory that were started before the target and whose
            span has no state.
        stateless_later: Such log files in later directories.
        span_files: All files in the state's span.
        folder_files: All files in the state's directory.
        skipped: A later state that is damaged. The log must extend at least that far.
    """

    url: str
    at: datetime | Position | None
    state: ArchiveFile
    logs: list[ArchiveFile]
    number: int
    stateless: list[ArchiveFile]
    stateless_later: list[ArchiveFile]
    span_files: Sequence[ArchiveFile] = ()
    folder_files: Sequence[ArchiveFile] = ()
    skipped: ArchiveFile | None = None


def find_restore_point(url: str, at: datetime | Position | None) -> RestorePoint:
    """Find the files needed to restore the island to a time or position.

    None selects the latest archived point. Raises `StorageError` if the archive starts after the
    target.
    """
    listings = [(folder, files(folder)) for folder in folders(url)]
    number = max((file.position.government for _, listed in listings for file in listed), default=0)
    earliest: ArchiveFile | None = None
    later: list[ArchiveFile] = []
    for folder, listed in reversed(listings):
        spans = by_span(listed)
        stateless = [file for file in listed if file.span not in spans and _is_before(file, at)]
        earliest = min((states(span_files)[0] for span_files in spans.values()), default=earliest)
        candidates = [
            candidate
            for span_files in spans.values()
            if (candidate := _state_and_logs(span_files, at)) is not None
        ]
        if len(candidates) > 1:
            candidates.sort(key=lambda candidate: _rank(candidate[0], candidate[1], at))
        if candidates:
            if isinstance(at, datetime):
                _check_no_gap(folder, [pair[0] for pair in listings], at)
            state, logs = candidates[-1]
            return RestorePoint(
                url, at, state, logs, number, stateless, later, spans[state.span], listed
            )
        later += stateless
    if earliest is None:
        raise StorageError(url, _describe_stateless(later[0]) if later else "there is no archive")
    when = f"{_format_time(earliest.at)}, at position {earliest.position}"
    raise StorageError(url, f"the archive begins later: {when}")


def with_older_state(point: RestorePoint) -> RestorePoint | None:
    """Return a restore point that starts from the previous state, or None.

    The target is unchanged. The spans in a directory share one history, so an earlier span's log
    may lead into the current span.
    """
    skipped = point.skipped or point.state
    for listed in point.span_files, point.folder_files:
        older = [
            file
            for file in shared_states(listed)
            if file.at < point.state.at and file.position <= skipped.position
        ]
        if older:
            logs = [
                file
                for file in logs_after(older[-1], listed)
                if _is_before(file, point.at) or file.position < skipped.position
            ]
            return point._replace(state=older[-1], logs=logs, span_files=listed, skipped=skipped)
    return None


def with_earlier_moment(error: StorageError, point: RestorePoint) -> StorageError:
    """Add the previous span's end, if any, to the error for a state with no fallback."""
    ends = [span.until for folder in folders(point.url) for span in spans_in(folder)]
    end = max((end for end in ends if end < point.state.at), default=None)
    if end is None:
        return error
    at = end.isoformat()
    return StorageError(
        error.path,
        f"{error.why}. No older state leads to this moment. To restore the end of the previous "
        f"span and lose all later writes, pass at='{at}' (--at {at})",
    )


def describe_early_end(point: RestorePoint) -> str | None:
    """Return a warning if the requested time is after the end of the span.

    An idle island looks the same as one that could not reach the archive. Raises `StorageError`.
    """
    if not isinstance(point.at, datetime):
        return None
    logs = read_logs(last_logs(point.span_files), last_parts_only=True)
    times = [log.times[-1][1] for _, log in logs if isinstance(log, LogFile)]
    end = max(times + [file.at for file in point.span_files])
    if point.at <= end + 2 * TIME_PRECISION:
        return None
    return (
        f"the archive has no entries after {_format_time(end)} for the requested time, "
        f"{_format_time(point.at)}. If the island accepted writes in between, for example during "
        "an outage of the store, they are not restored"
    )


def _check_no_gap(folder: ArchiveFolder, all_folders: list[ArchiveFolder], at: datetime) -> None:
    """Raise `StorageError` if `at` falls in a gap, so earlier writes may be missing.

    The gap may end in a later directory that belongs to the same island.
    """
    spans = spans_in(folder)
    before = max((span for span in spans if span.since <= at), key=lambda s: s.last, default=None)
    later_folders = [
        other for other in all_folders if other > folder and other.republic == folder.republic
    ]
    spans += [span for other in later_folders for span in spans_in(other)]
    after = min((span for span in spans if span.since > at), key=lambda s: s.since, default=None)
    if before and after and before.until + TIME_PRECISION < at and before.last < after.first:
        gap = f"from {_format_time(before.until)} to {_format_time(after.since)}"
        reason = f"the archive has a gap {gap}: the last position before it is {before.last}"
        raise StorageError(folder.url, reason)


def _format_time(at: datetime) -> str:
    """Format a time so that `restore` accepts it."""
    return at.astimezone().isoformat(" ", "seconds")


def _state_and_logs(
    span_files: list[ArchiveFile], at: datetime | Position | None
) -> tuple[ArchiveFile, list[ArchiveFile]] | None:
    """Return a span's last state before `at` and the logs that follow it, or None."""
    before = [file for file in span_files if _is_before(file, at)]
    earlier_states = shared_states(before) or states(before)
    return (earlier_states[-1], logs_after(earlier_states[-1], before)) if earlier_states else None


def _rank(
    state: ArchiveFile, logs: list[ArchiveFile], at: datetime | Position | None
) -> tuple[Position, bool, datetime]:
    """Return a candidate's sort key.

    The best candidate gets closest to `at`, has no missing files, and has the newest state.
    """
    last = [log for _, log in read_logs(last_logs(logs)) if isinstance(log, LogFile)]
    reach = max((state.position, *(min(log.last, _last_position_at(log, at)) for log in last)))
    return reach, not any(file.missing for file in logs), state.at


def _is_before(file: ArchiveFile, at: datetime | Position | None) -> bool:
    return at is None or (file.at <= at if isinstance(at, datetime) else file.position <= at)


def collected(
    found: Iterable[tuple[Entry, FailedCalls | None]],
) -> tuple[list[Entry], FailuresByEntry]:
    """Split the results of `entries_after` into entries and their failed calls."""
    entries: list[Entry] = []
    outcomes: FailuresByEntry = {}
    for entry, failed in found:
        entries.append(entry)
        if failed is not None:
            outcomes[entry.position, entry.stamp] = failed
    return entries, outcomes


def entries_after(
    point: RestorePoint, check: SignatureCheck
) -> Iterator[tuple[Entry, FailedCalls | None]]:
    """Yield the log entries between the state and the restore target.

    Each entry comes with its failed calls, if known. Raises `StorageError`, possibly after the last
    entry, if the archive shows that entries are missing.
    """
    at = point.at
    stamp = 0
    least = (point.skipped or point.state).position
    dated_until = point.state.at
    top = reach = point.state.position  # `reach` is how far the files go, ignoring the target
    lost: list[tuple[ArchiveFile, str]] = []
    forks = _Forks(point, check)
    for file, log in read_logs(point.logs):
        if isinstance(log, StorageError):
            lost.append((file, str(log)))
            continue
        if file.position > reach:
            lost.append((file, f"no file has the entries between {reach} and {file.position}"))
            break
        check(log)
        lost = [
            (lost_file, reason) for lost_file, reason in lost if lost_file.at > file.at
        ]  # the other lost files were replaced
        reach, limit = max(reach, log.last), max(least, _last_position_at(log, at))
        dated_until = max(dated_until, log.times[-1][1])
        limit = min(limit, forks.last_shared(file, log))
        for entry, failed in log.entries():
            if entry.previous < top < entry.position <= limit:
                raise _two_histories(point, top, file)
            if entry.previous == top:
                if entry.position > limit:
                    break  # another citizen may have written it earlier
                if entry.stamp < stamp:  # log time never decreases
                    raise _two_histories(point, top, file)
                top, stamp = entry.position, entry.stamp
                yield entry, failed
    if point.skipped is not None and top < least:
        lost.insert(0, (point.skipped, f"{point.skipped.url} is damaged"))
    if isinstance(at, datetime) and at > dated_until + TIME_PRECISION and not lost:
        _check_no_undated_writes(point, top, dated_until)
    if not isinstance(at, Position) or top < at:
        _check_reached(point, top, [reason for _, reason in lost])


class _Forks:
    """Finds entries that are not part of a later launch's history.

    A server writes such entries if it is still running when a copy of its files is started. The
    later launch owns the archive.
    """

    def __init__(self, point: RestorePoint, check: SignatureCheck) -> None:
        self._point = point
        self._check = check
        self._unread = deque(point.logs)
        # For each new government, the position before it and its own.
        self._jumps: set[tuple[Position, Position]] = set()

    def last_shared(self, file: ArchiveFile, log: LogFile) -> Position:
        """Return the last position in this log that later launches share.

        Call this on the files in order. It reads only those files from later launches that overlap
        this one.
        """
        overlapping = []
        while self._unread and self._unread[0].position < log.last:
            overlapping.append(self._unread.popleft())
        for _, later in read_logs([other for other in overlapping if other.launch > file.launch]):
            if isinstance(later, LogFile):
                self._check(later)
                limit = _last_position_at(later, self._point.at)
                self._jumps.update(
                    (entry.previous, entry.position)
                    for entry, _ in later.entries()
                    if entry.position.entry == 0 and entry.position <= limit
                )
        shared = (before for before, after in self._jumps if before < log.last < after)
        return min(shared, default=log.last)


def _two_histories(point: RestorePoint, top: Position, file: ArchiveFile) -> StorageError:
    return StorageError(
        point.url,
        f"{file.url} continues with another history, because two servers ran from copies of the "
        f"same files. Restoring with at='{top}' (--at {top}) returns one server's state, without "
        "the other server's writes. If you have the right server's files, start from them with a "
        "new archive instead",
    )


def _check_no_undated_writes(point: RestorePoint, top: Position, dated_until: datetime) -> None:
    """Raise `StorageError` if writes after `top` may predate the restore target."""
    following = [file for file in point.span_files if file.kind == LOG and file.position == top]
    for file, log in read_logs(following):
        if isinstance(log, LogFile) and log.undated > top:
            raise StorageError(
                point.url,
                f"this moment cannot be restored: the writes between {_format_time(dated_until)} "
                f"and {_format_time(file.at)} were archived only after a restart, so their times "
                f"are unknown. Restore with at='{top}' (--at {top}) for the state before them, or "
                f"with at='{log.undated}' for the state after them",
            )


def _check_reached(point: RestorePoint, top: Position, lost: list[str]) -> None:
    """Raise `StorageError` if the target is beyond `top`, the end of the usable log."""
    beyond = [file for file in point.stateless if file.position >= top] + point.stateless_later
    causes = lost + [_describe_stateless(file) for file in beyond]
    if causes:
        raise StorageError(
            point.url,
            f"the last position that can be reached is {top}, because part of the archive is lost "
            f"({causes[0]}). Put the file back, or restore with at='{top}' (--at {top}) to "
            "discard all later writes",
        )
    if isinstance(point.at, Position):
        raise StorageError(point.url, f"the archive ends at position {top}, before {point.at}")


def _describe_stateless(log: ArchiveFile) -> str:
    return f"{log.url}: the state that it continues is missing, or still being written"


def _last_position_at(log: LogFile, at: datetime | Position | None) -> Position:
    """Return the position in this log at which a restore to `at` stops."""
    if not isinstance(at, datetime):
        return log.last if at is None else at
    return max((position for position, time in log.times if time <= at), default=NOTHING)


def first_logs(listed: Iterable[ArchiveFile]) -> list[ArchiveFile]:
    """Return the first log file of each launch."""
    logs = sorted((file for file in listed if file.kind == LOG), reverse=True)
    return list({file.launch: file for file in logs}.values())


def shared_states(listed: Sequence[ArchiveFile]) -> list[ArchiveFile]:
    """Return the states that precede all later launches, oldest first.

    These states are part of the later launches' history.
    """
    starts = first_logs(listed)
    return [
        state
        for state in states(listed)
        if not any(
            start.launch > state.launch and (start.position < state.position or start.at < state.at)
            for start in starts
        )
    ]
