"""Finds the files of an application that a `.gitignore` names.

It needs neither git nor a repository, and reads none of git's personal settings. So a developer's
machine and the build of an image agree about the files of a deployment.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from paxos_ray.machines.pickling.user_modules import is_installed

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

_PRIVATE_KEY: Final = re.compile(
    rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY( BLOCK)?-----"
    rb"( ?[\w+/]{40}|([\r\n]|\\+[rn])(\s|\\+[rn])*[\w+/]{3})"  # code has the heading without a key
    rb"|PuTTY-User-Key-File-\d: "
)
_LISTED: Final = 50  # in a warning


class _Rules(NamedTuple):
    """The `.gitignore` of a `folder`."""

    folder: Path
    spec: GitIgnoreSpec


class IgnoredFiles:
    """Applies the `.gitignore` files around an application whose class is in `own_file`."""

    def __init__(self, own_file: Path) -> None:
        self._own_file = own_file
        self._rules: dict[Path, list[_Rules]] = {}
        self._is_ignored: dict[Path, bool] = {}

    def __contains__(self, path: Path) -> bool:
        """Whether a file or a folder is ignored, or lies in an ignored folder."""
        if path not in self._is_ignored:
            rules = self._rules_in(path.parent) if path != path.parent else []
            self._is_ignored[path] = bool(rules) and (path.parent in self or _matches(rules, path))
        return self._is_ignored[path]

    def _rules_in(self, folder: Path) -> list[_Rules]:
        """The rules for the entries of a folder, the innermost first."""
        if folder not in self._rules:
            is_installation = is_installed(folder) and not is_installed(folder.parent)
            is_top = folder == folder.parent or is_installation or os.path.exists(folder / ".git")
            rules = [] if is_top else self._rules_in(folder.parent)
            with suppress(OSError):
                rules = [_Rules(folder, _compile((folder / ".gitignore").read_bytes())), *rules]
            self._rules[folder] = [] if self._ignore_the_class(rules, folder) else rules
        return self._rules[folder]

    def _ignore_the_class(self, rules: list[_Rules], folder: Path) -> bool:
        """Whether rules ignore the class's file, or its folder. They are then about something else,
        as those around a build or in a home directory are."""
        own = self._own_file, *self._own_file.parents
        return any(_matches(rules, path) for path in own[:-1] if path.parent == folder)


def has_private_key(content: bytes) -> bool:
    """Whether a file has a private key as text, perhaps in a string of JSON or YAML."""
    return _PRIVATE_KEY.search(content) is not None


def listed(paths: Mapping[str, Path], ignored: IgnoredFiles) -> str:
    """The names of these ignored files, for a warning. Many are counted by their folders."""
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
    """Whether the innermost rules that name a path ignore it. Its folders were judged before."""
    end = "/" if os.path.isdir(path) else ""
    for folder, spec in rules:
        name = path.relative_to(folder)
        verdict = spec.check_file(f"{name}{end}")
        # The library also applies `!folder/` to the entries of that folder, which git does not.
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
    from pathspec import GitIgnoreSpec  # here, as it is slow to import

    lines = []
    for line in os.fsdecode(content).removeprefix("\ufeff").splitlines():
        with suppress(ValueError, re.error):  # git skips an invalid pattern, too
            GitIgnoreSpec.from_lines([line])
            # The library would let `folder/**` ignore the folder itself.
            lines.append(f"{line}/*" if line.endswith("/**") else line)
    return GitIgnoreSpec.from_lines(lines)
