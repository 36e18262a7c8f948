"""The file of a backup: a ZIP file with the state of an island, and a description of it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.released_names import keep_names
from paxos_ray.storage.backups.container import Container, ContainerKind, ContainerWriter
from paxos_ray.storage.backups.frames import Framing
from paxos_ray.storage.backups.value_files import value_name
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.urls import redacted_repr
from paxos_ray.wire.version import __version__

FORMAT = 3
"""The version of the format. In version 2, the parts of a state file come before the snapshot: see
`state_copy.parts_in`. A backup without these has version 1, which earlier releases can read.
Version 3 stores either content in `frames`."""

KIND = ContainerKind("backup", "backup.json", "state", FORMAT)


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup of an island.

    - `url`: the path or the URL of the file. The `repr` hides its credentials.
    - `size`: its size in bytes.
    - `island`: the name of the island.
    - `position`: everything up to this position of the log is in the backup.
    - `written_at`: when it was written.
    - `release`, `python`: the versions of paxos_ray and of Python that wrote it.
    - `lost_values`: the large map and the key of each large value that the backup lacks, because
      the island had lost it.
    """

    url: str
    size: int
    island: str
    position: Position
    written_at: datetime
    release: str
    python: str
    lost_values: tuple[tuple[str, str], ...] = ()

    __repr__ = redacted_repr


Origin = tuple[str, str, Position]
"""The name of an island, its cluster id, and the position of its state."""


def save(
    path: Path,
    url: str,
    origin: Origin,
    pieces: Iterable[bytes | memoryview],
    sign: Callable[[bytes], bytes],
    rows_until: Callable[[], Position | None] = lambda: None,
    framing: Framing | None = None,
    values: Callable[[], Iterable[Content]] = tuple,
) -> Backup:
    """Write the `pieces` of a state to a new file at `path`, which will be known as `url`. `sign`
    signs the description of the backup. If the pieces begin with the parts of a state file,
    `rows_until` returns the position of the state after the last piece. `values` then returns the
    large values that the state refers to."""
    draft = ContainerWriter(path, KIND, framing)
    with draft.closed_on_error():  # their sender may end, and the next attempt has the same path
        for piece in pieces:
            draft.write(piece)
    island, republic, position = origin
    until = rows_until()
    about = about_state((island, republic, until or position), bool(until), framing, values)
    return _backup_of(draft.finish(about, sign), url, path.stat().st_size)


def about_state(
    origin: Origin, has_rows: bool, framing: Framing | None, values: Callable[[], Iterable[Content]]
) -> dict[str, object]:
    """The description of a backup that is written now, without the size and digest of its
    content."""
    island, republic, position = origin
    layout: dict[str, object] = {"format": 2 if has_rows else 1}
    if framing is not None:
        layout = {"has_rows": has_rows, "values": value_names(values(), framing)}
    return {
        **layout,
        "island": island,
        "republic": republic,
        "position": list(position),
        "written_at": datetime.now(UTC).isoformat(timespec="seconds"),
        "release": __version__,
        "python": PYTHON,
    }


def value_names(values: Iterable[Content], framing: Framing) -> list[str]:
    """The file names of these values. A description lists them so that `verify` can find missing
    ones without unpickling anything."""
    return sorted({value_name(content.id, framing.encryption) for content in values})


def _backup_of(about: dict[str, Any], url: str, size: int) -> Backup:
    return Backup(
        url=url,
        size=size,
        island=str(about["island"]),
        position=Position(*map(int, about["position"])),
        written_at=datetime.fromisoformat(about["written_at"]),
        release=str(about["release"]),
        python=str(about["python"]),
    )


class BackupFile(Container):
    """The file of a backup, open for reading. The content of this `Container` is the state."""

    def __init__(self, path: Path, url: str) -> None:
        self._size = path.stat().st_size if path.is_file() else 0
        super().__init__(path, url, KIND)

    def _describe(self) -> None:
        self.backup = _backup_of(self.about, self._url, self._size)
        self.republic = str(self.about["republic"])
        """The cluster id of the island."""
        self.has_rows = self.about["has_rows"] if self.is_framed else self.about["format"] > 1
        """Whether the content begins with the parts of a state file."""
        self.content_bytes = int(self.about["state_bytes"])


keep_names(__name__)
