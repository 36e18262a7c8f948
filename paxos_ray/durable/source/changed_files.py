"""Detects files that changed after this program imported them.

Python does not keep a module's source, so each file is compared with the functions compiled from it
and with the bytecode cache from the import. Variables prove nothing, because programs and mocks
reassign them.

For the same reason, the disk alone cannot tell whether a stored version is the code that this
program runs. The digests are therefore recorded when the program passes a class, which is also when
`check_unchanged` verifies them.
"""

import marshal
import os
import struct
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER, cache_from_source
from inspect import getattr_static
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from paxos_ray import system
from paxos_ray.durable.source.pieces import SourceFiles, is_metadata
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.applications import module_of
from paxos_ray.machines.user_code.bytecode import nested_code, without_positions

_CACHE_HEADER: Final = struct.Struct("<4sIII")  # see PEP 552
_CLOCK_ERROR_S: Final = 2.0  # some filesystems round timestamps


def check_unchanged(cls: type, files: SourceFiles, paths: Mapping[str, Path]) -> None:
    """Raise `InvalidClass` if the running code is known to differ from one of the files."""
    start = system.program_start_time() - _CLOCK_ERROR_S
    for name, path in paths.items():
        module = sys.modules.get(module_of(name) or "")
        # Other loaders, such as pytest's, may rewrite the code.
        if type(module) is not ModuleType or type(module.__loader__) is not SourceFileLoader:
            continue
        if vars(module).get("__file__") != str(path):
            continue
        is_of_class = module.__name__ == cls.__module__
        is_replaced = is_of_class and vars(module).get(cls.__name__) is not cls
        if not is_replaced and path.stat().st_ctime < start:
            continue
        members = vars(module) | ({cls.__name__: cls} if is_of_class else {})
        if _differs(path, files.contents[name], _loaded_code(module.__name__, members)):
            raise InvalidClass(
                f"{path} has changed since this program imported it, so hosts would get different "
                f"code than its {cls.__qualname__}. Restart the program, or reload the module"
            )


def was_edited_since_import(module: ModuleType, path: Path) -> bool:
    """Return whether a module is known to differ from its file. Raises `OSError`."""
    if type(module) is not ModuleType or type(module.__loader__) is not SourceFileLoader:
        return False
    if path.stat().st_ctime < system.program_start_time() - _CLOCK_ERROR_S:
        return False
    return _differs(path, path.read_bytes(), _loaded_code(module.__name__, vars(module).copy()))


def _differs(path: Path, content: bytes, loaded: Iterator[CodeType]) -> bool:
    try:
        compiled = compile(content, path, "exec", dont_inherit=True)
    except SyntaxError, ValueError:
        return False  # may be just a warning; if not, the host's import reports it
    cached = _outdated_cache(path)
    if cached is not None and without_positions(cached) != without_positions(compiled):
        return True
    by_name: dict[str, list[CodeType]] = {}
    for code in nested_code(compiled):
        by_name.setdefault(code.co_qualname, []).append(code)
    # A reload leaves behind functions that were removed from the file.
    pairs = ((code, by_name[code.co_qualname]) for code in loaded if code.co_qualname in by_name)
    return any(
        code not in namesakes and without_positions(code) not in map(without_positions, namesakes)
        for code, namesakes in pairs
    )


def _outdated_cache(path: Path) -> CodeType | None:
    """Return a file's cached bytecode if importing the current file would have replaced it."""
    cache = Path(cache_from_source(str(path)))
    if sys.dont_write_bytecode or not os.access(cache.parent, os.W_OK):
        return None
    try:
        content = cache.read_bytes()
        magic, flags, time, size = _CACHE_HEADER.unpack_from(content)
        status = path.stat()
        is_current = (time, size) == (int(status.st_mtime) & 0xFFFFFFFF, status.st_size)
        if magic != MAGIC_NUMBER or flags or is_current:
            return None
        code: CodeType = marshal.loads(content[_CACHE_HEADER.size :])
    except OSError, EOFError, ValueError, struct.error:
        return None
    return code


def _loaded_code(module: str, members: Mapping[str, Any]) -> Iterator[CodeType]:
    """Yield the code of functions and methods that a module defined under their current names.

    Never runs the members' code, since they may be lazy proxies.
    """
    pending = list(members.items())
    seen = set()
    while pending:
        name, value = pending.pop()
        if id(value) in seen:
            continue
        seen.add(id(value))
        kind = type(value)
        if issubclass(kind, type):
            if (vars(value).get("__module__"), value.__name__) == (module, name):
                pending += vars(value).copy().items()
        elif kind is staticmethod or kind is classmethod:
            pending.append((name, value.__func__))
        elif kind is property:
            pending.append((name, value.fget))
        elif kind is FunctionType and "__wrapped__" not in vars(value):
            code = value.__code__
            origin = value.__globals__.get("__name__"), value.__globals__.get("__file__")
            if code.co_name == name and origin == (module, code.co_filename):
                yield code
        elif callable(value):
            pending.append((name, getattr_static(value, "__wrapped__", None)))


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
