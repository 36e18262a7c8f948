"""Reads Ray's log files for a worker's stdout and stderr, on the worker's node.

The files can be gigabytes in size, so they are streamed and only the requested parts leave the
node.
"""

import os
import re
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from enum import StrEnum
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from paxos_ray.durable.workflows.diagnostics.marked_lines import parse_marked
from paxos_ray.transport.ray_internals import (
    ACTOR_LINE,
    FIRST_LINE,
    OWN_LINES,
    TEXT_RECORD_START,
    log_directory,
    worker_log_files,
)

PAGE_BYTES: Final = 1 << 20
"""A page ends with the record that reaches this size."""

SEARCH_BYTES: Final = 32 << 20
"""A page also ends after this many bytes have been searched, to keep each response fast."""

_MAX_LINE_BYTES: Final = 1 << 20  # a longer line is read in pieces
_MAX_EARLIER_LINES: Final = 10_000  # per record whose mark comes at the end

_TRACEBACK: Final = b"Traceback (most recent call last):"
_CHAINED: Final = b"During handling of the above", b"The above exception was the direct"
_INDENTS: Final = b" ", b"\t"


class Gap(StrEnum):
    """Why output is missing."""

    DELETED = "its log files are gone"
    ROTATED = "Ray has rotated its oldest output away"
    UNREADABLE = "one of its log files cannot be read"


class LogPage(NamedTuple):
    """A page of a stream. `texts` holds records or lines, without trailing newlines."""

    texts: list[str]
    is_last: bool
    gap: Gap | None = None


class LogFiles:
    """A Ray actor that reads one stream at a time.

    It keeps the files open, so log rotation between pages is harmless.
    """

    def __init__(self, directory: Path | None = None) -> None:
        self._directory = directory or log_directory()
        self._files = ExitStack()
        self._texts: Iterator[bytes] = iter(())
        self._searched = 0

    def first_page(self, worker: str, pid: int, stream: str, mark: str | None) -> LogPage:
        """Open a worker's "out" or "err" stream and return the first page.

        The pages contain the records that match the regular expression `mark`, or all of the
        actor's lines if `mark` is None.
        """
        self.close()
        files: list[BinaryIO] = []
        gap = None
        for path in worker_log_files(self._directory, worker, pid, stream):
            try:
                files.append(self._files.enter_context(path.open("rb")))
            except OSError:
                gap = Gap.UNREADABLE
        if not files:
            return LogPage([], is_last=True, gap=gap or Gap.DELETED)
        has_beginning = files[0].readline(_MAX_LINE_BYTES).startswith(FIRST_LINE)
        if not has_beginning and len(files) > 1:
            gap = gap or Gap.ROTATED
        lines = self._lines(files)
        if mark is not None:
            self._texts = records_with(mark.encode(), lines)
        else:
            # Ray may have run tasks in this worker before turning it into an actor.
            if has_beginning and any(map(_begins_actor, self._lines(files))):
                next(filter(_begins_actor, lines))
            self._texts = (b"" if line.startswith(OWN_LINES) else line for line in lines)
        return self.next_page()._replace(gap=gap)

    def next_page(self) -> LogPage:
        """Return the stream's next page."""
        texts = []
        size = 0
        self._searched = 0
        for text in self._texts:
            if text:
                size += len(text)
                texts.append(text.removesuffix(b"\n").decode(errors="backslashreplace"))
            if size >= PAGE_BYTES or self._searched >= SEARCH_BYTES:
                return LogPage(texts, is_last=False)
        return LogPage(texts, is_last=True)

    def close(self) -> None:
        """Close the stream's files."""
        self._files.close()

    def _lines(self, files: list[BinaryIO]) -> Iterator[bytes]:
        """Yield only the lines that exist now, since a worker may write faster than this reads."""
        for file in files:
            left = file.seek(0, os.SEEK_END)
            file.seek(0)
            while left > 0 and (line := file.readline(_MAX_LINE_BYTES)):
                left -= len(line)
                self._searched += len(line)
                yield line


def records_with(mark: bytes, lines: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the complete records that match the regular expression `mark`.

    Yields an empty string for each nonmatching line, so that the caller can pause.

    Ray's text format puts the mark at the end of a record. Other formats put it on the first line,
    which may be followed by indented lines and tracebacks. A line marked by the host is a record by
    itself, and is yielded as originally written.
    """
    has_mark = re.compile(mark).search
    ends_record = re.compile(b" paxos_mark=" + mark).search
    earlier: deque[bytes] = deque(maxlen=_MAX_EARLIER_LINES)  # the current Ray text record so far
    record: list[bytes] = []
    is_in_traceback = False
    for line in lines:
        marked = parse_marked(line)
        if marked is not None:
            yield b"".join(record)
            record = []
            is_in_traceback = False
            yield marked.text if has_mark(marked.mark) else b""
            continue
        if record:
            is_exception = is_in_traceback and record[-1].startswith(_INDENTS)
            is_chain = is_in_traceback and (line == b"\n" or line.startswith(_CHAINED))
            is_rest = not record[-1].endswith(b"\n")
            if is_exception or is_chain or is_rest or line.startswith((*_INDENTS, _TRACEBACK)):
                is_in_traceback |= line.startswith(_TRACEBACK)
                record.append(line)
                continue
            yield b"".join(record)
            record = []
            is_in_traceback = False
        if TEXT_RECORD_START.match(line):
            earlier.clear()
            earlier.append(line)
        elif earlier:
            earlier.append(line)
        if not has_mark(line):
            yield b""
        elif earlier and ends_record(line):
            yield b"".join(earlier)
            earlier.clear()
        else:
            record.append(line)
    yield b"".join(record)


def _begins_actor(line: bytes) -> bool:
    return ACTOR_LINE in line
