"""Find records, group them into runs, and replay them.

A replay makes the recorded calls on a new Legislator and compares its record with the file.
"""

import json
import os
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from paxos_ray.core.errors import PaxosError
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.recording.decoding import MALFORMED, short, value
from paxos_ray.recording.files import (
    SUFFIX,
    TAIL_LENGTH,
    Damaged,
    RecordLine,
    Torn,
    Unrecordable,
    read,
)
from paxos_ray.recording.recorder import RECORDED, Recorder
from paxos_ray.storage.paths import PathName, local_path

BEFORE = 5
"""The number of preceding lines that are shown with a difference."""


@dataclass(frozen=True, slots=True)
class Difference:
    """The first line where a replay differs from the record.

    `recorded` is the original line, `came` is the replayed line, and `before` contains the
    preceding lines.
    """

    line: int
    recorded: dict[str, Any]
    came: dict[str, Any]
    before: tuple[tuple[int, str], ...]  # line numbers and lines

    @property
    def parts(self) -> tuple[str, ...]:
        """The keys whose values differ: `gives`, `raises`, `state` or an argument name."""
        both = {**self.recorded, **self.came}
        return tuple(name for name in both if _text(self.recorded, name) != _text(self.came, name))


@dataclass(slots=True)
class Replayed:
    """The result of a replay.

    Attributes:
        inputs: The number of calls that matched.
        entries: The number of entries that those calls committed.
        governments: The number of governments that those calls committed.
        torn: The number of the truncated line, if the replay stopped there.
    """

    path: Path
    citizen: str
    inputs: int = 0
    entries: int = 0
    governments: int = 0
    difference: Difference | None = None
    torn: int | None = None


def records(place: PathName) -> list[Path]:
    """List the records in a directory tree, sorted by path.

    Symbolic links are followed. If `place` is a file, return just that file.

    Raises:
        OSError: A directory cannot be read.
    """
    place = local_path(place)
    return sorted(_records_under(place, set())) if place.is_dir() else [place]


def _records_under(directory: Path, seen: set[tuple[int, int]]) -> Iterator[Path]:
    """Yield the records under a directory, using `seen` to break symlink cycles.

    Broken links are included because they may have pointed to a record.
    """
    status = directory.stat()
    if (status.st_dev, status.st_ino) in seen:
        return
    seen.add((status.st_dev, status.st_ino))
    for path in sorted(directory.iterdir()):
        if path.is_dir():
            yield from _records_under(path, seen)
        elif path.name.endswith(SUFFIX) and (path.is_file() or not path.exists()):
            yield path


def replay(
    path: PathName, *, up_to_torn: bool = False, passed: Callable[[int], None] | None = None
) -> Replayed:
    """Replay one record until it ends or the first difference is found.

    Args:
        path: The record file.
        up_to_torn: Stop before a truncated line instead of raising `Torn`. Defaults to False.
        passed: An optional progress callback that receives each line's length in bytes.

    Raises:
        NotARecord: The file was not written by a recorder.
        OtherVersion: This release cannot read the record's version.
        Damaged: The record was changed after it was written.
        Torn: The last line is truncated.
        OSError: The file cannot be read.
    """
    path = local_path(path)
    with closing(read(path)) as lines:
        replayer = _Replayer(path, next(lines).fields)
        try:
            for line in lines:
                if not replayer.matches(line):
                    break
                if passed is not None:
                    passed(len(line.content) + TAIL_LENGTH)
        except Torn as error:
            if not up_to_torn:
                raise
            replayer.replayed.torn = error.line
    return replayer.replayed


class _Replayer:
    """Replays recorded calls on a new recorder."""

    def __init__(self, path: Path, header: dict[str, Any]) -> None:
        self._new_lines: list[bytes] = []
        self._top = NOTHING
        self._before: deque[tuple[int, str]] = deque(maxlen=BEFORE)
        try:
            options = {name: value(encoded) for name, encoded in header["options"].items()}
            self._recorder = Recorder(header["id"], to=self._new_lines.append, **options)
        except (PaxosError, *MALFORMED) as error:
            raise Damaged(path, 1, f"these options are invalid: {error}") from None
        self.replayed = Replayed(path, header["id"])
        self._new_lines.clear()

    def matches(self, line: RecordLine) -> bool:
        """Replay one line's call and return whether it produces the same line."""
        recorder, came, path = self._recorder, self._new_lines, self.replayed.path
        number, content, recorded = line
        try:
            method, arguments = self._input(recorded)
        except MALFORMED as error:
            why = f"no recorder writes this input ({type(error).__name__}: {error})"
            raise Damaged(path, number, why) from None
        try:
            method(*arguments)
        except Unrecordable as error:
            raise Damaged(path, number, str(error)) from None
        except Exception:  # noqa: BLE001 - the exception is in the new line
            pass
        recorder.flush()
        written = b"".join(came)
        came.clear()
        if not written.startswith(content + b',"sum"'):
            new = json.loads(written[:-TAIL_LENGTH] + b"}")
            if _without_reasons(recorded) != _without_reasons(new):
                self.replayed.difference = Difference(number, recorded, new, tuple(self._before))
                return False
        self._before.append((number, content.decode("ascii") + "}"))
        self.replayed.inputs += 1
        self._count()
        return True

    def _input(self, recorded: dict[str, Any]) -> tuple[Callable[..., object], list[Any]]:
        """Decode the call that a line describes, or raise one of `MALFORMED`."""
        recorder, call = self._recorder, recorded["call"]
        if call == "wakeup":
            return lambda: recorder.wakeup, []
        if call == "outcomes":
            return recorder.outcomes, []
        if call == "sent":
            pulse = recorded["pulse"]
            sent = recorder.given(pulse) if type(pulse) is str else short("pulse", pulse)
            return recorder.sent, [
                value(recorded["now"]),
                sent,
                short("replies", recorded["replies"]),
            ]
        return getattr(recorder, call), [value(recorded[name]) for name in RECORDED[call]]

    def _count(self) -> None:
        """Count the entries that the last call committed."""
        top = self._recorder.top
        if top is not None and top != self._top:
            entries = list(entries_after(self._recorder, self._top))
            governments = sum(entry.position.entry == 0 for entry in entries)
            self.replayed.governments += governments
            self.replayed.entries += len(entries) - governments
            self._top = Position(*top)


def _text(line: dict[str, Any], name: str) -> str | None:
    """Return a value as JSON, where 1, 1.0 and true differ, unlike in Python."""
    return json.dumps(line[name]) if name in line else None


def _without_reasons(line: dict[str, Any]) -> str:
    """Return the line as JSON without rejection reasons, which a release may reword."""
    result = line.get("gives")
    if line["call"] != "outcomes" and type(result) is list:  # a receipt: ticket, leader, why
        line = line | {"gives": result[:2]}
    elif type(result) is dict and "Denied" in result:
        line = line | {"gives": "Denied"}
    return json.dumps(line)


def entries_after(legislator: Legislator, position: Position) -> Iterable[Entry]:
    """Return the committed entries after `position`, or all if it is not in the log."""
    entries = legislator.log.after(position)
    return legislator.log if entries is None else entries


def runs(files: Sequence[Path]) -> dict[str, list[Path]]:
    """Group record files by run.

    A run consists of all records with the same cluster ID. They can be in different directories,
    since they may come from several nodes. Simulated islands all share one cluster ID, so for them
    each directory is a run.

    Returns:
        Each run's files, keyed by their directory plus, if that is ambiguous, the cluster ID.

    Raises:
        RecordError: A file is not a valid record.
        OSError: A file cannot be read.
    """
    starts = {path: _start(path) for path in files}
    foundings = Counter(republic for republic, founds in starts.values() if founds)
    neighbours = {path.parent: republic for path, (republic, _) in starts.items() if republic}
    groups: dict[tuple[str, Path | None], list[Path]] = defaultdict(list)
    for path, (known, _) in starts.items():
        republic = known or neighbours.get(path.parent, "")
        groups[republic, path.parent if foundings[republic] > 1 else None].append(path)
    places = {key: os.path.commonpath([p.parent for p in paths]) for key, paths in groups.items()}
    uses = Counter(places.values())
    return {
        f"{place} ({key[0][:8]})" if uses[place] > 1 else place or ".": groups[key]
        for key, place in places.items()
    }


def _start(path: Path) -> tuple[str, bool]:
    """Return a record's cluster ID and whether its citizen founded the island.

    The ID is empty if the record ends before it appears.
    """
    with closing(read(path)) as lines, suppress(Torn):
        for _, _, fields in lines:
            if "raises" in fields:
                continue
            match fields:
                case {"call": "resume", "kept": {"kept": [republic, *_]}}:
                    return str(republic), False
                case {"call": "bootstrap" | "refound" | "join" as call, "republic": republic}:
                    return str(republic), call != "join"
    return "", False
