"""Record files: append-only JSON Lines with checksums.

The first line is a header with the format's name and version and the Legislator's options. Each
line ends with a running checksum (CRC-32) of the contents of all lines so far, which identifies the
first line that was changed, lost, duplicated or moved. If the writer is killed, only the last line
can be truncated.
"""

import json
import os
from collections.abc import Generator
from functools import lru_cache
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote
from zlib import crc32

from paxos_ray.core.errors import PaxosError
from paxos_ray.wire.errors import CannotRecord

FORMAT = "paxos_ray record"
VERSION = 1
SUFFIX = ".jsonl"

_TAIL = b',"sum":"%08x"}\n'
TAIL_LENGTH = len(_TAIL % 0)
"""The length in bytes of the trailer that follows each line's content."""

_decode = json.JSONDecoder().raw_decode
_MAX_HEADER_BYTES = 1 << 16
_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC


class RecordError(PaxosError, ValueError):
    """A file cannot be read as a record.

    Attributes:
        path: The file.
        line: The number of the offending line, starting at 1.
    """

    def __init__(self, path: Path, line: int, why: str) -> None:
        super().__init__(f"{path}, line {line}: {why}")
        self.path = path
        self.line = line


class NotARecord(RecordError):
    """The file was not written by a recorder."""


class OtherVersion(RecordError):
    """The record has a version that this release cannot read."""


class Damaged(RecordError):
    """A line, or one before it, was changed after it was written."""


class Torn(RecordError):
    """The writer was killed, truncating the last line. Earlier lines are intact."""


class RecordExists(PaxosError, FileExistsError):
    """A record with this name already exists. It is not overwritten."""


class Unrecordable(PaxosError, TypeError):
    """An argument has a type that cannot be recorded. Nothing was changed."""


def seal(content: bytes, checksum: int) -> tuple[bytes, int]:
    """Return a line's trailer and the updated running checksum.

    `content` is the line without its closing brace, and `checksum` is the previous running
    checksum.
    """
    checksum = crc32(content, checksum)
    return _TAIL % checksum, checksum


class RecordFile:
    """A record that is open for writing.

    The constructor creates the directory if necessary and can raise `RecordExists` or
    `CannotRecord`. Appended lines survive if the process is killed, but may be lost if the machine
    crashes.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            self._descriptor: int | None = os.open(path, _FLAGS, 0o644)
        except OSError as error:
            if os.path.lexists(path):
                raise RecordExists(f"{path} already exists") from None
            raise CannotRecord(error.errno, error.strerror, str(path)) from None

    def append(self, lines: bytes) -> None:
        """Append complete lines. After a `CannotRecord` error, all later appends fail."""
        if self._descriptor is None:
            raise CannotRecord(f"{self.path} is closed")
        left = memoryview(lines)
        try:
            while left:
                left = left[os.write(self._descriptor, left) :]
        except OSError as error:
            self.close()  # nothing may follow a line that might be truncated
            raise CannotRecord(error.errno, error.strerror or str(error), str(self.path)) from None

    def close(self) -> None:
        """Close the file. Closing it again does nothing."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def safe_name(text: str) -> str:
    """Escape a string for use in a file name, leaving no slashes or dots."""
    return quote(text, safe=" ").replace(".", "%2E")


class RecordLine(NamedTuple):
    """A complete line of a record.

    Attributes:
        number: The line number.
        content: The line without its checksum and closing brace.
        fields: The parsed content. Identical lines share this dict.
    """

    number: int
    content: bytes
    fields: dict[str, Any]


def read(path: Path) -> Generator[RecordLine]:
    """Yield the lines of a record, starting with the header.

    Raises `RecordError` at the first line that differs from what was written, or `OSError`.
    """
    checksum = 0
    with path.open("rb") as file:
        header = file.readline(_MAX_HEADER_BYTES)
        _check_format(path, header)
        for number, line in enumerate(chain((header,), file), 1):
            if not line.endswith(b"\n"):
                raise Torn(path, number, "the last line is cut off")
            content = line[:-TAIL_LENGTH]
            tail, checksum = seal(content, checksum)
            if not line.endswith(tail):
                why = "wrong checksum: this line, or one before it, was changed, lost or moved"
                raise Damaged(path, number, why)
            fields = _parsed(content + b"}")
            if type(fields) is not dict:
                raise Damaged(path, number, "this is not a JSON object")
            yield RecordLine(number, content, fields)


def _check_format(path: Path, header: bytes) -> None:
    start = f'{{"format":"{FORMAT}"'.encode()
    if start.startswith(header[: len(start)]) and not header.endswith(b"\n"):
        raise Torn(path, 1, "the first line is cut off" if header else "the file is empty")
    fields = _parsed(header)
    version = (
        fields.get("version") if type(fields) is dict and fields.get("format") == FORMAT else None
    )
    if version is None:
        raise NotARecord(path, 1, f"the file is not a {FORMAT}")
    if type(version) is not int or version != VERSION:  # in Python, true and 1.0 equal 1
        why = f"the record has version {version!r}; only version {VERSION} can be read"
        raise OtherVersion(path, 1, why)


@lru_cache(maxsize=64)  # every other line repeats a recent one
def _parsed(text: bytes) -> Any:
    """Parse JSON, returning None if it is malformed. Do not mutate the result."""
    try:
        fields, end = _decode(line := text.decode().strip())
        return fields if end == len(line) else None
    except ValueError, RecursionError:
        return None
