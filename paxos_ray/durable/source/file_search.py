"""Lists the files in an application's directories, skipping those that are not part of it."""

import re
from collections import Counter
from collections.abc import Sequence
from fnmatch import fnmatchcase
from glob import iglob
from heapq import nlargest
from itertools import takewhile
from os.path import commonpath, exists, realpath
from pathlib import Path, PurePosixPath
from typing import Final

from paxos_ray.durable.source.pieces import MAX_BYTES, MAX_FILES
from paxos_ray.machines.errors import TooLarge
from paxos_ray.storage.directory import STORED
from paxos_ray.storage.owner import OWNER

_CLUTTER: Final = re.compile(r"\..*|#.*#|node_modules|nohup\.out|.*(~|\.py[co]|\.pid|\.egg-info)")
_LOG: Final = re.compile(r".*\.log(\.\d.*|\.gz)?|.*\.(db|sqlite3?|duckdb)[-.](wal|shm|journal)")
_PRIVATE: Final = re.compile(r".*\.(db|sqlite3?|duckdb|env|pem|key|p12|pfx)", re.IGNORECASE)
"""Databases change while the application runs, and the others usually hold secrets."""

_ENVIRONMENT_MARKS: Final = "pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"
_NAMED_FILES: Final = 5  # how many to list in an error


class FileSearch:
    """Collects files without reading them.

    `root` is the directory that contains the class's top-level package. Every method that adds
    files can raise `TooLarge` or `OSError`.
    """

    def __init__(self, root: Path, exclude: Sequence[str]) -> None:
        self.root = root
        self.paths: dict[str, Path] = {}
        """File paths, keyed by name in the deployment."""
        self.left_out: set[str] = set()
        """The files that were skipped automatically, although the application may need them."""
        self.named: set[str] = set()
        """The files and directories that the user included explicitly, not by a trailing `*`."""
        self.matches: dict[str, list[str]] = {}
        """What each pattern has added to `named`."""
        self._sizes: dict[str, int] = {}
        self._exclude = [
            PurePosixPath(pattern if "/" in pattern.rstrip("/") else f"**/{pattern}").parts
            for pattern in exclude
        ]

    def is_excluded(self, name: str) -> bool:
        """Return whether the user excluded this path or one of its parent directories."""
        return any(_begins_with(name.split("/"), pattern) for pattern in self._exclude)

    def add(self, name: str, path: Path) -> None:
        """Add a file, or all files in a directory tree, under this name."""
        if not _is_in_island_directory(real := Path(realpath(path))):
            self._add(name, path, [real])

    def add_matches(self, pattern: str) -> bool:
        """Add the matches for a path or pattern under the root. Returns whether any matched."""
        inside = [Path(realpath(self.root))]
        parts = PurePosixPath(pattern).parts
        is_found = False
        is_wildcard = pattern.rstrip("/").endswith("*")
        if is_wildcard:
            self.named.add("/".join(takewhile(lambda part: "*" not in part, parts)))
        is_path = exists(self.root / pattern)
        for match in [pattern] if is_path else iglob(pattern, root_dir=self.root, recursive=True):
            name = PurePosixPath(match)
            path = self.root / name
            unnamed = [self.root / each for each in name.parents[:-1] if each.name not in parts]
            if any(map(_is_clutter, unnamed)):
                continue
            if not self._leads_inside(path, inside):
                self._leave_out(str(name))
            elif not is_wildcard or self._belongs(str(name), path, inside):
                is_found = True
                self.add(str(name), path)
                if not is_wildcard:
                    self.named.add(str(name))
                    self.matches.setdefault(pattern, []).append(str(name))
        return is_found

    def check_size(self) -> None:
        """Raise `TooLarge` if the files collected so far exceed the deployment size limit."""
        size = sum(self._sizes.values())
        if size > MAX_BYTES:
            largest = nlargest(_NAMED_FILES, self._sizes, key=self._sizes.__getitem__)
            listed = ", ".join(f"{name} ({self._sizes[name]:,} bytes)" for name in largest)
            raise TooLarge(
                f"the application's files total {size:,} bytes, and the limit is "
                f"{MAX_BYTES >> 20} MiB. The largest are {listed}. Leave files out with "
                "source=Source(exclude=[...])"
            )

    def _add(self, name: str, path: Path, above: list[Path]) -> None:
        """Add a path recursively. `above` lists the real paths from the top directory to it."""
        if name in self.paths or "__pycache__" in name.split("/") or self.is_excluded(name):
            return
        if path.is_file():
            self.paths[name] = path
            self._sizes[name] = path.stat().st_size
            self._check_count()
        elif path.is_dir():
            for child in sorted(path.iterdir()):
                child_name = f"{name}/{child.name}"
                real = Path(realpath(child)) if child.is_symlink() else above[-1] / child.name
                if self._belongs(child_name, child, above):
                    self._add(child_name, child, [*above, real])

    def _belongs(self, name: str, path: Path, above: list[Path]) -> bool:
        if _is_clutter(path):
            return False
        if (path.is_dir() or path.is_symlink()) and _is_in_island_directory(Path(realpath(path))):
            return False
        if _is_private(path) or (path.is_symlink() and not self._is_own_link(path, above)):
            self._leave_out(name)
            return False
        return True

    def _is_own_link(self, path: Path, above: list[Path]) -> bool:
        target = Path(realpath(path))
        is_cycle = any(folder.is_relative_to(target) for folder in above)
        if is_cycle or _is_clutter(target) or _is_private(target):
            return False
        # The application itself may be inside a hidden directory, such as `.venv`.
        own_parts = target.relative_to(commonpath((target, above[0]))).parts
        return self._leads_inside(path, above) and not any(map(_CLUTTER.fullmatch, own_parts))

    def _leads_inside(self, path: Path, above: list[Path]) -> bool:
        target = Path(realpath(path))
        return target.is_relative_to(above[0]) or target.is_relative_to(realpath(self.root))

    def _leave_out(self, name: str) -> None:
        if not self.is_excluded(name):
            self.left_out.add(name)

    def _check_count(self) -> None:
        if len(self.paths) > MAX_FILES:
            counts = Counter("/".join(name.split("/")[:-1][:2]) or "." for name in self.paths)
            listed = ", ".join(f"{name} ({n:,})" for name, n in counts.most_common(_NAMED_FILES))
            raise TooLarge(
                f"the application has more than {MAX_FILES:,} files. Most are in {listed}. Leave "
                "files out with source=Source(exclude=[...])"
            )


def _is_clutter(path: Path) -> bool:
    if _CLUTTER.fullmatch(path.name) or _LOG.fullmatch(path.name):
        return True
    return path.is_dir() and any(exists(path / mark) for mark in _ENVIRONMENT_MARKS)


def _is_in_island_directory(real: Path) -> bool:
    """Return whether a real path is, or is inside, an island's directory.

    An island's files change constantly, and a process that closes one of them loses its SQLite
    locks.
    """
    return any(
        exists(folder / mark) for folder in (real, *real.parents) for mark in (OWNER, STORED)
    )


def _is_private(path: Path) -> bool:
    return _PRIVATE.fullmatch(path.name) is not None


def _begins_with(parts: Sequence[str], pattern: Sequence[str]) -> bool:
    """Return whether a name's leading path components match an entire pattern."""
    if not pattern:
        return True
    first, *rest = pattern
    if first == "**":
        return any(_begins_with(parts[start:], rest) for start in range(len(parts)))
    is_match = bool(parts) and (parts[0] == first or fnmatchcase(parts[0], first))
    return is_match and _begins_with(parts[1:], rest)
