"""Finds the state and the log entries that restore an archive to a given moment."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import NamedTuple

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailedCalls, FailuresByEntry
from paxos_ray.storage.archives.layout import (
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
    """The files that restore the moment `at`: one with a state, and later log files. `number` is
    the highest number of a government in the archive.

    `stateless` are log files in the same folder, and `stateless_later` in later ones, that
    were begun before that moment, and whose span has no state."""

    url: str
    at: datetime | Position | None
    state: ArchiveFile
    logs: list[ArchiveFile]
    number: int
    stateless: list[ArchiveFile]
    stateless_later: list[ArchiveFile]


def find_restore_point(url: str, at: datetime | Position | None) -> RestorePoint:
    """The files that restore the island as it was at this time or position; with None, at the
    latest archived moment. Raises `StorageError` if the archive begins later."""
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
            return RestorePoint(url, at, *candidates[-1], number, stateless, later)
        later += stateless
    if earliest is None:
        raise StorageError(url, _describe_stateless(later[0]) if later else "there is no archive")
    when = f"{_format_time(earliest.at)}, at position {earliest.position}"
    raise StorageError(url, f"the archive begins later: {when}")


def _check_no_gap(folder: ArchiveFolder, all_folders: list[ArchiveFolder], at: datetime) -> None:
    """Raise `StorageError` if this time is in a gap, so that earlier writes may be missing. The gap
    may end in a later folder of the same island."""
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
    """The last state of a span before that moment, and the log from there on; None if there is no
    such state."""
    before = [file for file in span_files if _is_before(file, at)]
    earlier_states = states(before)
    return (earlier_states[-1], logs_after(earlier_states[-1], before)) if earlier_states else None


def _rank(
    state: ArchiveFile, logs: list[ArchiveFile], at: datetime | Position | None
) -> tuple[Position, bool, datetime]:
    """The sort key of a candidate. The best one gets closest to the moment `at`, lacks no file, and
    has the latest state."""
    last = [log for _, log in read_logs(last_logs(logs)) if isinstance(log, LogFile)]
    reach = max((state.position, *(min(log.last, _last_position_at(log, at)) for log in last)))
    return reach, not any(file.missing for file in logs), state.at


def _is_before(file: ArchiveFile, at: datetime | Position | None) -> bool:
    return at is None or (file.at <= at if isinstance(at, datetime) else file.position <= at)


def collected(
    found: Iterable[tuple[Entry, FailedCalls | None]],
) -> tuple[list[Entry], FailuresByEntry]:
    """The entries among these results of `entries_after`, and their failed calls."""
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
    """The entries of the log between the state and that moment, each with its failed calls if these
    are known. Raises `StorageError`, also at the end, if the archive shows that some are missing.
    """
    at = point.at
    stamp = 0
    top = reach = point.state.position  # `reach`: as far as the files lead, whatever the moment
    lost: list[tuple[ArchiveFile, str]] = []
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
        ]  # others were replaced
        reach, limit = max(reach, log.last), _last_position_at(log, at)
        for entry, failed in log.entries():
            if entry.previous == top:
                if entry.position > limit:
                    break  # another citizen may have written it earlier
                if entry.stamp < stamp:  # log time never goes back
                    _check_reached(point, top, [f"{file.url} continues with another history"])
                top, stamp = entry.position, entry.stamp
                yield entry, failed
    if not isinstance(at, Position) or top < at:
        _check_reached(point, top, [reason for _, reason in lost])


def _check_reached(point: RestorePoint, top: Position, lost: list[str]) -> None:
    """Raise `StorageError` if the moment has entries after `top`, where the usable log ends."""
    beyond = [file for file in point.stateless if file.position >= top] + point.stateless_later
    causes = lost + [_describe_stateless(file) for file in beyond]
    if causes:
        raise StorageError(
            point.url,
            f"the last position that can be reached is {top}, because a part of the archive is "
            f"lost ({causes[0]}). Put the file back, or restore with at='{top}' (--at {top}) to "
            "give up what followed",
        )
    if isinstance(point.at, Position):
        raise StorageError(point.url, f"the archive ends at position {top}, before {point.at}")


def _describe_stateless(log: ArchiveFile) -> str:
    return f"{log.url}: the state that it continues is missing, or still being written"


def _last_position_at(log: LogFile, at: datetime | Position | None) -> Position:
    """The last entry of this file that belongs to the moment `at`."""
    if not isinstance(at, datetime):
        return log.last if at is None else at
    return max((position for position, time in log.times if time <= at), default=NOTHING)
