"""The files of records: JSON Lines with checksums, which are only appended to.

The first line is the header: the format's name and version, and the options of the Legislator.
Each line ends with a checksum (CRC-32) of the contents of all lines so far. So the first line that
was changed, lost, doubled or moved is found. If the writer is killed, at most the last line is cut
off.
"""

from __future__ import annotations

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
"""The bytes at the end of each line that are not its content."""

_decode = json.JSONDecoder().raw_decode
_MAX_HEADER_BYTES = 1 << 16
_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC


class RecordError(PaxosError, ValueError):
    """The file `path` cannot be read as a record because of its `line`, counted from 1."""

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
    """The last line is cut off, because the writer was killed. All lines before it are whole."""


class RecordExists(PaxosError, FileExistsError):
    """There is a record with that name already. It is not overwritten."""


class Unrecordable(PaxosError, TypeError):
    """An argument has a type that cannot be recorded. Nothing was changed."""


def seal(content: bytes, checksum: int) -> tuple[bytes, int]:
    """The end of a line with this content, and the checksum of all contents so far.

    `content` is the line without its closing brace, `checksum` the checksum before it."""
    checksum = crc32(content, checksum)
    return _TAIL % checksum, checksum


class RecordFile:
    """A record to write. Its directory is made if necessary. Raises `RecordExists`,
    `CannotRecord`.

    Appended lines survive if this process is killed, but perhaps not a crash of the machine.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            self._descriptor: int | None = os.open(path, _FLAGS, 0o644)
        except OSError as error:
            if os.path.lexists(path):
                raise RecordExists(f"{path} exists already") from None
            raise CannotRecord(error.errno, error.strerror, str(path)) from None

    def append(self, lines: bytes) -> None:
        """Write whole lines. Raises `CannotRecord`; after that, no more can be appended."""
        if self._descriptor is None:
            raise CannotRecord(f"{self.path} is closed")
        left = memoryview(lines)
        try:
            while left:
                left = left[os.write(self._descriptor, left) :]
        except OSError as error:
            self.close()  # a line may be cut off: nothing may come after it
            raise CannotRecord(error.errno, error.strerror or str(error), str(self.path)) from None

    def close(self) -> None:
        """Close the file. Closing it again does nothing."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def safe_name(text: str) -> str:
    """The text in a form that can be part of a file name, without slashes and dots."""
    return quote(text, safe=" ").replace(".", "%2E")


class RecordLine(NamedTuple):
    """A complete line: its number, its content without the checksum and the closing brace, and
    the same as a dict, which equal lines share."""

    number: int
    content: bytes
    fields: dict[str, Any]


def read(path: Path) -> Generator[RecordLine, None, None]:
    """The lines of a record, the header first. Raises `RecordError` at the first line that is not
    as it was written, and `OSError`."""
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
    if type(version) is not int or version != VERSION:  # true and 1.0 are 1 to Python
        why = f"a record of version {version!r}; only version {VERSION} can be read"
        raise OtherVersion(path, 1, why)


@lru_cache(maxsize=64)  # every other line is the same as one of the last ones
def _parsed(text: bytes) -> Any:
    """The JSON value, which nothing may change. None if it is malformed."""
    try:
        fields, end = _decode(line := text.decode().strip())
        return fields if end == len(line) else None
    except (ValueError, RecursionError):
        return None
