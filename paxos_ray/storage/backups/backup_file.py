"""Backup files: ZIP files that contain an island's state and its description."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.released_names import keep_names
from paxos_ray.storage.backups.container import Container, ContainerKind, ContainerWriter, Framing
from paxos_ray.storage.backups.value_files import value_name
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.urls import redacted_repr
from paxos_ray.wire.version import __version__

FORMAT = 3
"""The format version.

In version 2, the parts of a state file precede the snapshot (see `state_copy.parts_in`). A backup
without such parts uses version 1, which earlier releases can read. Version 3 stores either kind of
content in frames.
"""

KIND = ContainerKind("backup", "backup.json", "state", FORMAT)


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup of an island.

    Attributes:
        url: The file's path or URL. The `repr` hides any credentials.
        size: The file's size in bytes.
        island: The island's name.
        position: The backup includes everything up to this log position.
        written_at: When the backup was written.
        release: The paxos_ray version that wrote the backup.
        python: The Python version that wrote the backup.
        lost_values: The large map and key of each large value that is missing from the backup
            because the island had lost it.
        values_size: The bytes of large values and arrays that `Island.backup` stored outside the
            file, in the directory with the same name plus `.values`.
    """

    url: str
    size: int
    island: str
    position: Position
    written_at: datetime
    release: str
    python: str
    lost_values: tuple[tuple[str, str], ...] = ()
    values_size: int = field(default=0, compare=False)

    __repr__ = redacted_repr


Origin = tuple[str, str, Position]
"""An island's name, its cluster ID and the log position of its state."""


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
    """Write a state's `pieces` to a new file at `path`, to be known as `url`.

    `sign` signs the backup's description. `rows_until` and `values` are called after the last
    piece. `rows_until` returns the state's position if the pieces start with the parts of a state
    file, and `values` returns the large values that the state refers to.
    """
    draft = ContainerWriter(path, KIND, framing)
    with draft.closed_on_error():  # the sender may exit, and a retry uses the same path
        for piece in pieces:
            draft.write(piece)
    island, republic, position = origin
    until = rows_until()
    about = about_state((island, republic, until or position), bool(until), framing, values)
    return _backup_of(draft.finish(about, sign), url, path.stat().st_size)


def about_state(
    origin: Origin, has_rows: bool, framing: Framing | None, values: Callable[[], Iterable[Content]]
) -> dict[str, object]:
    """Describe a backup being written now, except for its content's size and digest."""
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
    """Return the file names of the given values.

    The description lists them so that `verify` can find missing values without unpickling anything.
    """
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
    """A backup file opened for reading: a `Container` whose content is the state."""

    def __init__(self, path: Path, url: str) -> None:
        self._size = path.stat().st_size if path.is_file() else 0
        super().__init__(path, url, KIND)

    def _describe(self) -> None:
        self.backup = _backup_of(self.about, self._url, self._size)
        self.republic = str(self.about["republic"])
        """The island's cluster ID."""
        self.has_rows = self.about["has_rows"] if self.is_framed else self.about["format"] > 1
        """Whether the content begins with the parts of a state file."""


keep_names(__name__)
