"""Pins a process to the release it imported, even if another is installed over it.

Most modules are imported on first use, which may be months after the process starts. Importing them
all up front would take seconds, but reading their source takes only milliseconds. The package
therefore reads the source at import time and uses it for all later imports.

This module has no top-level imports from the package, because a child process runs it before
importing the package.
"""

import marshal
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from types import CodeType, ModuleType
from typing import Any

_PACKAGE = "paxos_ray"

_CHILD_PREFIX = (
    "import marshal; file = open({descriptor}, 'rb'); "
    "source, root, sources = marshal.loads(file.read()); file.close(); "
    "module = {{'__name__': {name!r}}}; exec(source, module); module['_install'](root, sources); "
)


class _Loader(SourceFileLoader):
    """Loads a module from a saved copy of its source."""

    def __init__(self, name: str, path: str, source: bytes) -> None:
        super().__init__(name, path)
        self._source = source

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the module's code, using cached bytecode if the file is still unchanged."""
        with suppress(Exception):  # the file may be gone, or half written
            code = super().get_code(fullname)
            if _read(self.path) == self._source:
                return code
        return self.source_to_code(self._source, self.path)


class _Finder:
    """Finds the package's modules in `sources`, which is keyed by paths under `root`."""

    def __init__(self, root: str, sources: dict[str, bytes]) -> None:
        self.root = root
        self.sources = sources

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Implement the `sys.meta_path` finder protocol."""
        package, *parts = name.split(".")
        if package != _PACKAGE:
            return None
        stem = os.sep.join([self.root, *parts])
        for file in (f"{stem}{os.sep}__init__.py", f"{stem}.py"):
            if file in self.sources:
                loader = _Loader(name, file, self.sources[file])
                return spec_from_file_location(name, file, loader=loader)
        if PathFinder.find_spec(name, path) is not None:
            why = f"{name} was installed after this process started: restart the process to use it"
            raise ModuleNotFoundError(why, name=name)
        return None


def keep() -> None:
    """Read the package's source files and use only those for future imports.

    Does nothing unless the package is a source directory (as opposed to a zip file, for example).
    """
    if _finder() is None and __file__.endswith(".py") and os.path.isfile(__file__):
        root = os.path.dirname(__file__)
        _install(root, dict(_read_sources(root)))


@contextmanager
def python_command(code: str, *options: str) -> Iterator[tuple[list[str], list[int]]]:
    """Build a command that runs `code` in a new interpreter using this process's release.

    `options` are interpreter options. Yields the command and the file descriptors to pass to it.
    Raises `OSError`.
    """
    from paxos_ray.system import anonymous_file

    python = [sys.executable, *options, "-c"]
    finder = _finder()
    if finder is None:
        yield [*python, code], []
        return
    with open(anonymous_file(), "wb") as file:
        marshal.dump((finder.sources[__file__], finder.root, finder.sources), file)
        file.seek(0)
        prefix = _CHILD_PREFIX.format(descriptor=file.fileno(), name=__name__)
        yield [*python, prefix + code], [file.fileno()]


def _install(root: str, sources: dict[str, bytes]) -> None:
    """Install the finder after other tools' hooks, which expect to see every import."""
    index = sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else 0
    sys.meta_path.insert(index, _Finder(root, sources))


def _finder() -> _Finder | None:
    """Return the finder that this module installed, if any.

    The finder is matched by module name, because in a child process its class comes from an earlier
    execution of this module.
    """
    finders: list[Any] = sys.meta_path
    return next((each for each in finders if type(each).__module__ == __name__), None)


def _read_sources(directory: str) -> Iterator[tuple[str, bytes]]:
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.endswith(".py") and entry.is_file():
                yield entry.path, _read(entry.path)
            elif entry.name != "__pycache__" and entry.is_dir():
                yield from _read_sources(entry.path)


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()
