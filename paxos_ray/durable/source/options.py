"""The options of a deployment from source."""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import PurePosixPath

from paxos_ray.wire.errors import InvalidArgument

_Name = str | os.PathLike[str]


@dataclass(frozen=True, init=False)
class Source:
    """Adjusts the files of a deployment: `island.actors(name, cls, source=Source(...))`.

    A deployment from source has the top-level package or module of the class with its data files,
    and your other packages and modules that these import. It can have 64 MiB in 10,000 files.

    It leaves out hidden files, caches, virtual environments, and links that lead outside. It also
    leaves out logs (`*.log`), databases (`*.db`, `*.sqlite`, `*.sqlite3`, `*.duckdb`) and the usual
    files with secrets (`*.env`, `*.pem`, `*.key`, `*.p12`, `*.pfx`). To deploy such a file, give
    `include` its path, or a pattern that does not end with `*`.

    A file that a `.gitignore` names is deployed with a warning, until `include` or `exclude` names
    it or its ignored folder. If it is a data file with a private key, it is left out like the
    others, unless the group has it already.

    If the application uses `importlib.metadata`, the metadata and entry points of its installed
    distribution are deployed, too, as `NAME.dist-info`. A new version number is then new code.

    The Ray tasks and Ray actors that a method or a step starts get its version of the files, also
    in a pinned run, and any copy on their node is ignored. Their results and exceptions have the
    classes of that version. Each version has its own workers, so the first tasks after a release
    wait for new ones. Your `runtime_env` and its setup hook still apply, but an environment with
    its own Python must have `paxos_ray`. The child processes of a task or a detached step have the
    same version, and so has a command such as `python -m shop.tool`.

    On a test island, the tasks of the current version are plain Ray tasks, so Ray's workers must be
    able to import your modules. Those of an earlier version get its files, if you have called
    `ray.init` before the deployment.

    - `include`: further packages or modules by name, such as those that only strings refer to; or
      further files and folders, such as `"configs/*.yaml"`.
    - `exclude`: files and folders to leave out, even if they are included. A pattern without a
      slash applies at any depth, such as `"tests"` or `"*.csv"`.
    - `shared`: the names of modules or packages that cannot run twice in a process. Pinned runs use
      their current version, and that of the modules which they import, also in functions. That
      does not extend to parent packages, nor to modules with the class, workflows or steps. If
      shared code imports one of those, a warning asks you to move what it needs elsewhere.

    A pinned run has its own templates and data files, unless Django or a shared module reads them.
    A release warns if it changes those, or shared code. Versions share their equal files in the
    store. The trial of a second import knows the signals of Django, blinker and SQLAlchemy.

    On an embedded island, an earlier version also uses the program's own module if that module,
    its imports and its data files are unchanged. A warning lists the modules it imports afresh.

    In a host, the `__name__` of an earlier version's module has a prefix. Imports, `logging` and
    all that the island stores use the ordinary name. But `sys.modules` has the current module under
    that name, so use `importlib.import_module`. For the same reason, write and read your own
    pickles of the application's classes in a detached step.

    While an earlier version is imported, its calls of `embed` and `island.actors` only find the
    island and the group, also on Ray. Keep other calls of actors out of the top of its modules.

    Each takes one value or several. Paths are relative to the folder that has the top-level package
    of the class, and `**` stands for any number of folders. Raises `InvalidArgument`.
    """

    include: tuple[str, ...]
    exclude: tuple[str, ...]
    shared: tuple[str, ...]

    def __init__(
        self,
        include: _Name | Iterable[_Name] = (),
        exclude: _Name | Iterable[_Name] = (),
        shared: str | Iterable[str] = (),
    ) -> None:
        object.__setattr__(self, "include", _patterns("include", include))
        object.__setattr__(self, "exclude", _patterns("exclude", exclude))
        object.__setattr__(self, "shared", _strings("shared", shared))
        for name in self.shared:
            if not is_module_name(name):
                raise InvalidArgument(
                    f"shared takes the names of modules, such as 'shop.metrics', not {name!r}"
                )


def is_module_name(name: str) -> bool:
    """Whether an `import` statement could have this name."""
    return all(part.isidentifier() for part in name.split("."))


def _strings(option: str, given: object) -> tuple[str, ...]:
    values = (
        given if isinstance(given, Iterable) and not isinstance(given, str | bytes) else [given]
    )
    strings = []
    for value in values:
        string = os.fspath(value) if isinstance(value, os.PathLike) else value
        if not isinstance(string, str) or not string or "\0" in string:
            raise InvalidArgument(f"{option} takes a name or a list of names, not {value!r}")
        strings.append(str(string))
    # The order of a set differs between processes, which must agree on the deployment.
    return tuple(sorted(strings) if isinstance(given, set | frozenset) else strings)


def _patterns(option: str, given: object) -> tuple[str, ...]:
    patterns = _strings(option, given)
    for pattern in patterns:
        path = PurePosixPath(pattern)
        if path.is_absolute() or ".." in path.parts or not path.parts or "\\" in pattern:
            raise InvalidArgument(
                f"{option} has {pattern!r}, which is no relative path within the folder that has "
                "the class's top-level package. Write it like 'configs/*.yaml', and move files "
                "from elsewhere into that folder"
            )
    return patterns
