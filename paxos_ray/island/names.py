"""Validates island names and resolves their directories, without requiring Ray."""

import os
import sys
from pathlib import Path

from paxos_ray.machines.values.checks import native
from paxos_ray.storage.file import SUFFIX
from paxos_ray.storage.paths import PathName, check_lasting, local_path
from paxos_ray.wire.errors import InvalidArgument, StorageError


def check_name(name: object) -> str:
    """Return an island name as a `str`. Raises `InvalidArgument` if it is empty or has a slash."""
    text = native(name)
    if type(text) is not str or not text or "/" in text:
        raise InvalidArgument(
            f"the name of an island must be a non-empty str without a slash, not {name!r}"
        )
    return text


def directory_of(directory: PathName | None, island: str, option: str = "record") -> str | None:
    """Return the absolute path of the directory for an island's citizen files.

    The result is a subdirectory of `directory`, which several islands can share. Raises
    `InvalidArgument` with `option` in its message, or `StorageError` from `storage_root`.
    """
    if directory is None:
        return None
    from paxos_ray.recording.files import safe_name

    if option == "storage":
        root = storage_root(directory)
        check_lasting(str(root), option)
    else:
        root = _absolute(directory, option)
    return str(root / safe_name(island))


def storage_root(storage: PathName) -> Path:
    """Return the absolute path of `storage`. Raises `InvalidArgument`.

    Symbolic links are not resolved, because each node has its own.

    Earlier releases treated `~` and `file:` as literal directory names. Raises `StorageError` if
    islands are stored under such a name, because a launch would replace them with empty ones.
    """
    root = _absolute(storage, "storage")
    literal = Path(os.fsdecode(storage)).absolute()
    if literal != root and _has_islands_anywhere(literal):
        raise StorageError(
            literal,
            f"an earlier release stored islands here, but {os.fspath(storage)!r} now means "
            f"{root}: pass {str(literal)!r} as storage, or shut the islands down and move their "
            f"directories to {root} on every node",
        )
    return root


def _absolute(directory: object, option: str) -> Path:
    if not isinstance(directory, str | os.PathLike):
        raise InvalidArgument(f"{option} must be a directory as str or Path, not {directory!r}")
    return local_path(directory, option).absolute()


def _has_islands_anywhere(root: Path) -> bool:
    if any(root.glob(f"*/*{SUFFIX}")):
        return True
    if "ray" not in sys.modules or not sys.modules["ray"].is_initialized():
        return False
    from paxos_ray.island.checks import nodes_have_islands

    return nodes_have_islands(root)
