"""Compares the files of a stored version with the code that this program runs.

The disk alone cannot tell, because a file may have been saved since it was imported. The digests
are therefore recorded when the program passes a class, which is also when `check_unchanged`
verifies them.
"""

import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from paxos_ray.durable.source.changed_files import was_edited_since_import
from paxos_ray.durable.source.pieces import SourceFiles, is_metadata, module_of


@dataclass(frozen=True, eq=False)
class ProgramFiles:
    """The program's files at the time it passed a class. Empty if it passed none.

    Attributes:
        digests: The digest of each file, by file name.
        specs: The `__spec__` of each imported module, by file name. A reload replaces it.

    """

    digests: Mapping[str, str] = field(default_factory=dict)
    specs: Mapping[str, object] = field(default_factory=dict)

    def changes_since(self, stored: SourceFiles) -> set[str]:
        """Return the names of the files that were edited, added or removed."""
        roots = {package: root for package in stored.packages if (root := _root_of(package))}
        edited = {name for name in stored.contents if not self._is_same(name, stored, roots)}
        return edited | (self.digests.keys() - stored.contents.keys())

    def _is_same(self, name: str, stored: SourceFiles, roots: Mapping[str, Path]) -> bool:
        recorded = self.digests.get(name)
        if name in self.specs and self.specs[name] is _spec_of(name):
            return recorded == stored.digests[name]
        if recorded not in (None, stored.digests[name]):
            return False
        if is_metadata(name):  # generated, so it has no counterpart on disk
            return True
        package = name.partition("/")[0].partition(".")[0]
        module = sys.modules.get(module_of(name) or "")
        for root in [roots[package]] if package in roots else roots.values():
            with suppress(OSError):
                if (root / name).read_bytes() != stored.contents[name]:
                    return False
                return module is None or not was_edited_since_import(module, root / name)
        return False


_by_group: dict[str, ProgramFiles] = {}


def record_files(group: str, files: SourceFiles) -> None:
    """Record the files that the program has just selected for a group."""
    specs = {name: spec for name in files.contents if (spec := _spec_of(name))}
    known = files_of(group)
    is_reloaded = any(known.specs.get(name, spec) is not spec for name, spec in specs.items())
    if is_reloaded or known.digests != files.digests:
        _by_group[group] = ProgramFiles(files.digests, specs)


def files_of(group: str) -> ProgramFiles:
    """Return a group's record. It stays the same object until the program's code changes."""
    return _by_group.setdefault(group, ProgramFiles())


def _spec_of(file_name: str) -> object:
    return getattr(sys.modules.get(module_of(file_name) or ""), "__spec__", None)


def _root_of(package: str) -> Path | None:
    """Return the directory that a top-level package or module was imported from, if any."""
    module = sys.modules.get(package)
    paths = getattr(module, "__path__", None) or [getattr(module, "__file__", "")]
    return next((Path(path).parent for path in paths if path), None)
