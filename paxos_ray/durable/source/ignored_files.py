"""Finds the application files that match a `.gitignore`.

This requires neither Git nor a repository and reads no per-user Git settings, so a developer's
machine and an image build agree on a deployment's files.
"""

import os
import re
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from paxos_ray.machines.user_code.user_modules import is_installed

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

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
