"""Options for deploying from source."""

import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import PurePosixPath

from paxos_ray.wire.errors import InvalidArgument

_Name = str | os.PathLike[str]


@dataclass(frozen=True, init=False)
class Source:
    """Options that select the files in a source deployment.

    Pass it as `island.actors(name, cls, source=Source(...))`. By default, a source deployment
    contains the class's top-level package or module, its data files, and any of your other packages
    and modules that these import. The limit is 64 MiB and 10,000 files.

    Each argument takes one value or several, and is empty by default. Paths are relative to the
    directory that contains the class's top-level package, and `**` matches any number of
    directories.

    Args:
        include: Additional packages or modules by name (for example, those referenced only in
            strings), or additional files and directories, such as `"configs/*.yaml"`.
        exclude: Files and directories to omit, even if they are included. A pattern without a
            slash, such as `"tests"` or `"*.csv"`, applies at any depth.
        shared: The names of modules or packages that cannot be imported twice in one process.
            Pinned runs use the current version of these modules and of the modules they import,
            even inside functions. This does not extend to parent packages or to modules that
            contain the class, workflows or steps. If shared code imports one of those modules, a
            warning asks you to move what it needs elsewhere.

    Raises:
        InvalidArgument: A value is not a valid name or relative path.

    #### Files that are skipped

    Hidden files, caches, virtual environments and symlinks that point outside the application are
    skipped. So are logs (`*.log`), databases (`*.db`, `*.sqlite`, `*.sqlite3`, `*.duckdb`) and
    files that usually contain secrets (`*.env`, `*.pem`, `*.key`, `*.p12`, `*.pfx`). To deploy such
    a file, add its path to `include`, or a pattern that does not end with `*`.

    If a data file matches a `.gitignore`, list it, or its ignored directory, in `include` or
    `exclude`. A pattern in `include` counts only if all its matches are ignored. Otherwise,
    deploying new code raises `InvalidClass`. An ignored data file that contains a private key is
    skipped like other secrets, unless the group already has it. An ignored module is deployed,
    with a warning until you list it.

    #### Package metadata

    If the application uses `importlib.metadata`, its installed distribution's metadata and entry
    points are also deployed, as `NAME.dist-info`. A new version number then counts as new code.

    #### Ray tasks and child processes

    Ray tasks and Ray actors use the same version of the files as the method or step that starts
    them, even in a pinned run, and ignore any copy on their node. Their results and exceptions use
    that version's classes. Each version has its own workers, so the first tasks after a release
    wait for new workers to start. Your `runtime_env` and its setup hook still apply, but an
    environment with its own Python must have `paxos_ray` installed. Child processes of a task or
    detached step use the same version, including commands such as `python -m shop.tool`.

    On a test island, the current version's tasks are plain Ray tasks, so Ray workers must be able
    to import your modules. An earlier version's tasks get that version's files if you called
    `ray.init` before deploying.

    #### Pinned runs and earlier versions

    A pinned run uses its own templates and data files, unless Django or a shared module reads them.
    A release logs a warning if it changes such files or shared code. Files that are identical
    across versions are stored once. The check that an application can be imported twice recognizes
    Django, blinker and SQLAlchemy signals.

    On an embedded island, an earlier version also uses the program's own copy of a module if the
    module, its imports and its data files are unchanged. A warning lists the modules that are
    reimported instead.

    On a host, an earlier version's modules have a prefix in their `__name__`. Imports, `logging`
    and everything that the island stores use the ordinary name. However, `sys.modules` maps that
    name to the current module, so use `importlib.import_module` instead. For the same reason, if
    you pickle the application's classes yourself, write and read those pickles in a detached step.

    While an earlier version is being imported, its calls to `embed` and `island.actors` only look
    up the existing island and group, even on Ray. Do not make other actor calls at module level.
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
    """Return whether a name is valid in an `import` statement."""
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
    # Set order varies between processes, which must agree on the deployment.
    return tuple(sorted(strings) if isinstance(given, set | frozenset) else strings)


def _patterns(option: str, given: object) -> tuple[str, ...]:
    patterns = _strings(option, given)
    for pattern in patterns:
        path = PurePosixPath(pattern)
        if path.is_absolute() or ".." in path.parts or not path.parts or "\\" in pattern:
            raise InvalidArgument(
                f"{option} contains {pattern!r}, which is not a relative path within the "
                "directory that contains the class's top-level package. Use a path like "
                "'configs/*.yaml', and move any outside files into that directory"
            )
    return patterns
