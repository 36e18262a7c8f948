"""Plays a trace of `recorder.c`, and makes the files that a power cut could leave.

The bytes of a file are safe after a sync of that file. Its creation and its removal are safe after
a sync of its folder.
"""

import struct
from collections import defaultdict
from collections.abc import Callable, Iterator
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

SECTOR_BYTES = 512
_HEADER = struct.Struct("=4Q")


class Kind(IntEnum):
    """The kinds of `recorder.c`, and one for a write that the program has acknowledged."""

    WRITE = 0
    TRUNCATE = 1
    SYNC = 2
    FAILED_SYNC = 3
    REMOVE = 4
    ACKNOWLEDGED = 5


class Event(NamedTuple):
    """Its `number` is an offset, a size, or the value that was acknowledged."""

    kind: Kind
    number: int
    path: Path
    data: bytes


def acknowledge(trace: Path, value: int) -> None:
    with trace.open("ab") as file:
        file.write(_HEADER.pack(Kind.ACKNOWLEDGED, value, 0, 0))


def events_in(trace: Path) -> Iterator[Event]:
    with trace.open("rb") as file:
        while header := file.read(_HEADER.size):
            kind, number, path_bytes, size = _HEADER.unpack(header)
            yield Event(Kind(kind), number, Path(file.read(path_bytes).decode()), file.read(size))


class File:
    def __init__(self) -> None:
        self._synced = b""
        self._unsynced: list[Event] = []

    def play(self, event: Event) -> None:
        if event.kind == Kind.SYNC:
            self._synced = self.content(lambda: True)
            self._unsynced = []
        elif event.kind == Kind.FAILED_SYNC:
            self._unsynced = []  # Linux keeps such pages in its cache, but never writes them
        else:
            self._unsynced.append(event)

    def content(self, survives: Callable[[], bool]) -> bytes:
        content = bytearray(self._synced)
        for kind, offset, _, data in self._unsynced:
            if kind == Kind.TRUNCATE and survives():
                content = content[:offset].ljust(offset, b"\0")
            while data:
                size = min(len(data), SECTOR_BYTES - offset % SECTOR_BYTES)
                if survives():
                    content += bytes(max(0, offset - len(content)))
                    content[offset : offset + size] = data[:size]
                offset += size
                data = data[size:]
        return bytes(content)


class DiskModel:
    """The files of one folder, and the last value that was `acknowledged`."""

    def __init__(self, folder: Path) -> None:
        self.acknowledged: int | None = None
        self._folder = folder
        self._files: dict[str, File] = defaultdict(File)
        self._synced_files: dict[str, File] = {}

    def play(self, event: Event) -> None:
        if event.kind == Kind.ACKNOWLEDGED:
            self.acknowledged = event.number
        elif event.path == self._folder:
            self._synced_files = dict(self._files)
        elif event.kind == Kind.REMOVE:
            self._files.pop(event.path.name, None)
        else:
            self._files[event.path.name].play(event)

    def cut_power(self, target: Path, survives: Callable[[], bool]) -> None:
        """Write the files to `target`. `survives` decides on each unsynced sector and name."""
        target.mkdir()
        for name in sorted({*self._files, *self._synced_files}):
            files = self._files if survives() else self._synced_files
            if name in files:
                (target / name).write_bytes(files[name].content(survives))
