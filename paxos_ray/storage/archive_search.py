"""Finds the state and the log with which a moment of an archive is brought back."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.recorded_failures import FailuresByEntry
from paxos_ray.storage.archive import (
    PRECISION,
    Check,
    File,
    Folder,
    LogFile,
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


class Moment(NamedTuple):
    """What is needed to bring back the moment `at`: a file with a state, and later files of the
    log. `number` is the highest number of a government in the archive.

    `stateless` are files of the log in the same folder, and `stateless_later` in later ones, that
    were begun before that moment, and whose span has no state."""

    url: str
    at: datetime | Position | None
    state: File
    logs: list[File]
    number: int
    stateless: list[File]
    stateless_later: list[File]


def find_restore_point(url: str, at: datetime | Position | None) -> Moment:
    """How to bring back the island as it was at this time, or position; None: the latest that is
    there. Raises `StorageError` if the archive does not reach back so far."""
    there = [(folder, files(folder)) for folder in folders(url)]
    number = max((file.position.government for _, found in there for file in found), default=0)
    earliest: File | None = None
    later: list[File] = []
    for folder, found in reversed(there):
        spans = by_span(found)
        stateless = [file for file in found if file.span not in spans and _is_before(file, at)]
        earliest = min((states(own)[0] for own in spans.values()), default=earliest)
        ways = [way for own in spans.values() if (way := _way(own, at)) is not None]
        if len(ways) > 1:
            ways.sort(key=lambda way: _rank(way[0], way[1], at))
        if ways:
            if isinstance(at, datetime):
                _check_known(folder, [each for each, _ in there], at)
            return Moment(url, at, *ways[-1], number, stateless, later)
        later += stateless
    if earliest is None:
        raise StorageError(url, _stateless(later[0]) if later else "there is no archive")
    when = f"{_shown(earliest.at)}, at position {earliest.position}"
    raise StorageError(url, f"the archive begins later: {when}")


def _check_known(folder: Folder, there: list[Folder], at: datetime) -> None:
    """Raise `StorageError` if this time is in a gap, so that some of what had happened by then may
    be missing. The gap may end in a later folder of the same island."""
    spans = spans_in(folder)
    before = max((span for span in spans if span.since <= at), key=lambda s: s.last, default=None)
    again = [each for each in there if each > folder and each.republic == folder.republic]
    spans += [span for each in again for span in spans_in(each)]
    after = min((span for span in spans if span.since > at), key=lambda s: s.since, default=None)
    if before and after and before.until + PRECISION < at and before.last < after.first:
        gap = f"from {_shown(before.until)} to {_shown(after.since)}"
        why = f"the archive has a gap {gap}: the last position before it is {before.last}"
        raise StorageError(folder.url, why)


def _shown(at: datetime) -> str:
    """A time as it can be given to `restore`."""
    return at.astimezone().isoformat(" ", "seconds")


def _way(own: list[File], at: datetime | Position | None) -> tuple[File, list[File]] | None:
    """The last state of a span before that moment, and the log from there on; None if there is no
    such state."""
    before = [file for file in own if _is_before(file, at)]
    fitting = states(before)
    return (fitting[-1], logs_after(fitting[-1], before)) if fitting else None


def _rank(
    state: File, logs: list[File], at: datetime | Position | None
) -> tuple[Position, bool, datetime]:
    """The best way leads furthest towards that moment, lacks no file, and has the latest state."""
    last = [log for _, log in read_logs(last_logs(logs)) if isinstance(log, LogFile)]
    reach = max((state.position, *(min(log.last, _limit(log, at)) for log in last)))
    return reach, not any(file.missing for file in logs), state.at


def _is_before(file: File, at: datetime | Position | None) -> bool:
    return at is None or (file.at <= at if isinstance(at, datetime) else file.position <= at)


def read_log_after(moment: Moment, check: Check) -> tuple[list[Entry], FailuresByEntry]:
    """The entries of the log between the state and that moment, and what is known of their failed
    calls. Raises `StorageError`, also if the archive shows that some entries are missing."""
    entries: list[Entry] = []
    outcomes: FailuresByEntry = {}
    at = moment.at
    top = reach = moment.state.position  # `reach`: as far as the files lead, whatever the moment
    lost: list[tuple[File, str]] = []
    for file, log in read_logs(moment.logs):
        if isinstance(log, StorageError):
            lost.append((file, str(log)))
            continue
        if file.position > reach:
            lost.append((file, f"no file has the entries between {reach} and {file.position}"))
            break
        check(log)
        lost = [(each, why) for each, why in lost if each.at > file.at]  # others were replaced
        reach, limit = max(reach, log.last), _limit(log, at)
        for entry, failed in log.entries():
            if entry.previous == top:
                if entry.position > limit:
                    break  # another citizen may have written it earlier
                if entries and entry.stamp < entries[-1].stamp:  # log time never goes back
                    _check_reached(moment, top, [f"{file.url} continues with another history"])
                entries.append(entry)
                top = entry.position
                if failed is not None:
                    outcomes[top, entry.stamp] = failed
    if not isinstance(at, Position) or top < at:
        _check_reached(moment, top, [why for _, why in lost])
    return entries, outcomes


def _check_reached(moment: Moment, top: Position, lost: list[str]) -> None:
    """Raise `StorageError` if the moment has entries after `top`, where the usable log ends."""
    beyond = [file for file in moment.stateless if file.position >= top] + moment.stateless_later
    causes = lost + [_stateless(file) for file in beyond]
    if causes:
        raise StorageError(
            moment.url,
            f"the last position that can be reached is {top}, because a part of the archive is "
            f"lost ({causes[0]}). Put the file back, or restore with at='{top}' (--at {top}) to "
            "give up what followed",
        )
    if isinstance(moment.at, Position):
        raise StorageError(moment.url, f"the archive ends at position {top}, before {moment.at}")


def _stateless(log: File) -> str:
    return f"{log.url}: the state that it continues is missing, or still being written"


def _limit(log: LogFile, at: datetime | Position | None) -> Position:
    """The last entry of this file that belongs to the moment `at`."""
    if not isinstance(at, datetime):
        return log.last if at is None else at
    return max((position for position, time in log.times if time <= at), default=NOTHING)
