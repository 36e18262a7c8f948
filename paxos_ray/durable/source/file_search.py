"""Lists the files in an application's directories, skipping those that are not part of it."""

import os
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from glob import iglob
from heapq import nlargest
from itertools import takewhile
from os.path import commonpath, exists, realpath
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Final

from paxos_ray.durable.source.pieces import MAX_BYTES, MAX_FILES
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.user_code.user_modules import is_installed
from paxos_ray.storage.directory import STORED
from paxos_ray.storage.owner import OWNER

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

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


# -- ignored files -------------------------------------------------------------------------
#
# Finds the application files that match a `.gitignore`.
#
# This requires neither Git nor a repository and reads no per-user Git settings, so a developer's
# machine and an image build agree on a deployment's files.

_PRIVATE_KEY: Final = re.compile(
    rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY( BLOCK)?-----"
    rb"( ?[\w+/]{40}|([\r\n]|\\+[rn])(\s|\\+[rn])*[\w+/]{3})"  # code has only the header
    rb"|PuTTY-User-Key-File-\d: "
)
_LISTED: Final = 50  # how many files to list in a message


type _Rules = tuple[Path, GitIgnoreSpec]
"""A directory and its `.gitignore` rules."""


class IgnoredFiles:
    """Applies the `.gitignore` files for an application whose class is in `own_file`."""

    def __init__(self, own_file: Path) -> None:
        self._own_file = own_file
        self._rules: dict[Path, list[_Rules]] = {}
        self._is_ignored: dict[Path, bool] = {}

    def __contains__(self, path: Path) -> bool:
        """Return whether a path is ignored, is in an ignored directory or links to such a file."""
        if path not in self._is_ignored:
            rules = self._rules_in(path.parent) if path != path.parent else []
            self._is_ignored[path] = bool(rules) and (path.parent in self or _matches(rules, path))
            if os.path.islink(path) and os.path.isfile(path):
                self._is_ignored[path] |= path.resolve() in self
        return self._is_ignored[path]

    def _rules_in(self, folder: Path) -> list[_Rules]:
        """Return the rules that apply to a directory's entries, innermost first."""
        if folder not in self._rules:
            is_installation = is_installed(folder) and not is_installed(folder.parent)
            is_top = folder == folder.parent or is_installation or os.path.exists(folder / ".git")
            rules = [] if is_top else self._rules_in(folder.parent)
            for file in _repository_of(folder) / "info/exclude", folder / ".gitignore":
                with suppress(OSError):
                    rules = [(folder, _compile(file.read_bytes())), *rules]
            self._rules[folder] = [] if self._ignores_class_file(rules, folder) else rules
        return self._rules[folder]

    def _ignores_class_file(self, rules: list[_Rules], folder: Path) -> bool:
        """Return whether the rules ignore the class's file or directory.

        Such rules serve some other purpose, like those above a build directory or in a home
        directory.
        """
        own = self._own_file, *self._own_file.parents
        return any(_matches(rules, path) for path in own[:-1] if path.parent == folder)


def _repository_of(folder: Path) -> Path:
    """Return a directory's `.git`, or the one that a worktree's or submodule's file refers to."""
    git = folder / ".git"
    with suppress(OSError):
        git = folder / os.fsdecode(git.read_bytes()).removeprefix("gitdir:").strip()
        git /= os.fsdecode((git / "commondir").read_bytes()).strip()
    return git


def has_private_key(content: bytes) -> bool:
    """Return whether a file contains a text private key, possibly in a JSON or YAML string."""
    return _PRIVATE_KEY.search(content) is not None


def listed(paths: Mapping[str, Path], ignored: IgnoredFiles) -> str:
    """Format ignored file names for a message. Long lists are summarized by directory."""
    names = sorted(paths)
    if len(names) > _LISTED:
        counts = Counter(_ignored_part(name, paths[name], ignored) for name in names)
        names = [name if name in paths else f"{name}/ ({n:,} files)" for name, n in counts.items()]
    more = f" and {len(names) - _LISTED:,} more" if len(names) > _LISTED else ""
    return ", ".join(names[:_LISTED]) + more


def _ignored_part(name: str, path: Path, ignored: IgnoredFiles) -> str:
    while "/" in name and path.parent in ignored:
        name = name.rpartition("/")[0]
        path = path.parent
    return name


def _matches(rules: list[_Rules], path: Path) -> bool:
    """Return whether the innermost matching rules ignore a path.

    The path's parent directories have already been checked.
    """
    end = "/" if os.path.isdir(path) else ""
    for folder, spec in rules:
        name = path.relative_to(folder)
        verdict = spec.check_file(f"{name}{end}")
        # Unlike Git, pathspec also applies `!folder/` to that directory's entries.
        is_of_folder = (
            verdict.include is False
            and len(name.parts) > 1
            and spec.check_file(f"{name.parent}/").index == verdict.index
        )
        if verdict.include is not None and not is_of_folder:
            return verdict.include
    return False


@lru_cache(maxsize=64)
def _compile(content: bytes) -> GitIgnoreSpec:
    from pathspec import GitIgnoreSpec  # imported lazily because it is slow

    lines = []
    for line in os.fsdecode(content).removeprefix("\ufeff").splitlines():
        with suppress(ValueError, re.error):  # Git also skips invalid patterns
            GitIgnoreSpec.from_lines([line])
            # With pathspec, `folder/**` would ignore the directory itself.
            lines.append(f"{line}/*" if line.endswith("/**") else line)
    return GitIgnoreSpec.from_lines(lines)
