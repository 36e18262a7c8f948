"""Selects the files for a source deployment without importing or running anything."""

import ast
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import decode_source
from pathlib import Path
from typing import Final

from paxos_ray.durable.source.changed_files import check_unchanged
from paxos_ray.durable.source.distributions import metadata_files
from paxos_ray.durable.source.file_search import FileSearch, IgnoredFiles, has_private_key, listed
from paxos_ray.durable.source.options import Source, is_module_name
from paxos_ray.durable.source.pieces import SourceFiles as SourceFiles
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.applications import module_of
from paxos_ray.machines.user_code.user_modules import MAIN_MODULES, is_installed, is_on_every_node
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

_MOVE = "Define it at the top level of a module, and import it from there"
_IMPORT: Final = re.compile(r"from[ \t.](?:[\w. \t]*[ \t.])?import\b|import[ \t][\w., \t]+")
_FIRST_NAME: Final = re.compile(r"(?:^from|^import|,)[ \t]*(\w+)")


def has_source(cls: type) -> bool:
    """Return whether a host could import this class from a copy of its files."""
    return _why_no_source(cls) is None


def select_files(
    cls: type,
    options: Source,
    *,
    warns: bool = True,
    is_deployed: Callable[[str], bool] = lambda _: False,
    is_known: Callable[[SourceFiles], bool] = lambda _: False,
) -> SourceFiles:
    """Select files according to the rules documented in `Source`.

    `is_deployed` returns whether the group already has a file with a given name, and
    `is_known` whether it has run these files. Raises `InvalidClass`, `InvalidArgument` or
    `TooLarge`.
    """
    if (reason := _why_no_source(cls)) is not None:
        raise InvalidClass(f"{cls.__qualname__} cannot be deployed from source: {reason}")
    try:
        selection = _Selection(cls.__module__, options)
        files = selection.without_keys(selection.read(), is_deployed)
        _check_modules(cls, files, options, selection.search)
        check_unchanged(cls, files, selection.search.paths)
    except OSError as error:
        raise InvalidClass(
            f"a file of {cls.__qualname__} cannot be read: {error}. If hosts do not need it, leave "
            "it out with source=Source(exclude=[...])"
        ) from None
    search = selection.search
    metadata = metadata_files(files, search.paths)
    wanted = {name: each for name, each in metadata.items() if not search.is_excluded(name)}
    selected = SourceFiles(files.contents | wanted)
    ignored = selection.unnamed_ignored(files)
    data = {name: path for name, path in ignored.items() if not _is_code(name)}
    if data and not is_known(selected):
        raise InvalidClass(
            f"{cls.__qualname__} was not deployed, because the island would store these files, "
            f"although a .gitignore names them: {listed(data, selection.ignored)}. List each in "
            "Source(exclude=[...]) or --exclude, or if hosts need it, in include or --include"
        )
    if warns:
        _warn(cls, selection, files, ignored)
    return selected


def _is_code(name: str) -> bool:
    return module_of(name) is not None or name.endswith(".pyi")


def _warn(cls: type, selection: _Selection, files: SourceFiles, ignored: dict[str, Path]) -> None:
    if ignored:
        log.warning(
            "%s is deployed with these files, although a .gitignore names them: %s. Hosts would "
            "use this machine's copies. To leave one out, list it in Source(exclude=[...]) or "
            "--exclude. To silence this warning, list it in include or --include",
            cls.__qualname__,
            listed(ignored, selection.ignored),
        )
    if left_out := sorted(selection.search.left_out - files.contents.keys()):
        log.warning(
            "%s is deployed without these databases, possible secrets, or links that lead "
            "outside: %.1000s. List such a file in Source(include=[...]) to store it on the "
            "island, or in exclude to silence this warning. A link must be replaced with a copy",
            cls.__qualname__,
            ", ".join(left_out),
        )


def _why_no_source(cls: type) -> str | None:
    name = cls.__module__
    module = sys.modules.get(name)
    file = getattr(module, "__file__", None)
    if name in MAIN_MODULES:
        return f"it is defined in __main__, which is the running script or a notebook. {_MOVE}"
    if "<locals>" in cls.__qualname__:
        return f"it is defined in a function. {_MOVE}"
    if is_on_every_node(name):
        return f"its module {name} is not part of your application. {_MOVE}"
    if not isinstance(file, str):
        return f"its module {name} was not imported from a file. {_MOVE}"
    if not file.endswith((".py", ".so")) or not Path(file).is_file():
        return f"{file} is gone, in an archive, or only bytecode. Install it as ordinary files"
    if not hasattr(module, cls.__qualname__.partition(".")[0]):
        return f"its module {name} does not have it under that name. {_MOVE}"
    if module_of(_name_and_top(name)[0]) != name:
        return f"its module name {name} does not match the path {file}. {_MOVE}"
    return None


def _name_and_top(module: str) -> tuple[str, Path]:
    """Return a module's deployed file name and the path of its top-level package or module.

    In an editable install, the package's directory can have any name.
    """
    file = Path(sys.modules[module].__file__ or "").absolute()
    depth = module.count(".") + file.name.startswith("__init__.")
    if not 0 < depth < len(file.parents):
        return file.name, file
    top = file.parents[depth - 1]
    return f"{module.partition('.')[0]}/{file.relative_to(top)}", top


def _check_modules(cls: type, files: SourceFiles, options: Source, search: FileSearch) -> None:
    name, _ = _name_and_top(cls.__module__)
    if search.is_excluded(name):
        raise InvalidArgument(f"exclude leaves out {name}, which defines {cls.__qualname__}")
    if name not in files.contents:
        raise InvalidClass(
            f"{cls.__qualname__} cannot be deployed from source: {name} is in a virtual "
            f"environment, or behind a link that leads out of {search.root}. Install a copy of it"
        )
    modules = [f"{module}." for module in map(module_of, files.contents) if module]
    for shared in options.shared:
        if not any(module.startswith(f"{shared}.") for module in modules):
            raise InvalidArgument(
                f"shared contains {shared!r}, which is not a module in the deployed packages "
                f"({', '.join(files.packages)}). Other installed packages are always shared"
            )


class _Selection:
    """A module's package, the included files, and the user packages that they import."""

    def __init__(self, module: str, options: Source) -> None:
        package = module.partition(".")[0]
        _, top = _name_and_top(module)
        self.search = FileSearch(top.parent, options.exclude)
        self.ignored = IgnoredFiles(Path(sys.modules[module].__file__ or "").absolute())
        self._unadded: dict[str, list[Path]] = {}  # the user paths for each name seen so far
        is_namespace = top.is_dir() and not any(top.glob("__init__.*"))
        self._add(package, [top, *self._user_paths(package)] if is_namespace else [top])
        for included in options.include:
            self._include(included)

    def read(self) -> SourceFiles:
        """Read the files and follow their imports."""
        contents: dict[str, bytes] = {}
        while unread := sorted(self.search.paths.keys() - contents.keys()):
            self.search.check_size()
            for name in unread:
                contents[name] = self.search.paths[name].read_bytes()
                if name.endswith(".py"):
                    for package in sorted(imported_packages(contents[name], self._is_wanted)):
                        self._add(package, self._user_paths(package))
        return SourceFiles(dict(sorted(contents.items())))

    def without_keys(self, files: SourceFiles, is_deployed: Callable[[str], bool]) -> SourceFiles:
        """Omit ignored data files with private keys, unless included or already deployed."""
        keys = {
            name
            for name, content in files.contents.items()
            if not module_of(name)
            and name not in self.search.named
            and has_private_key(content)
            and self.search.paths[name] in self.ignored
            and not is_deployed(name)
        }
        self.search.left_out |= keys
        return SourceFiles({n: each for n, each in files.contents.items() if n not in keys})

    def unnamed_ignored(self, files: SourceFiles) -> dict[str, Path]:
        """Return the ignored files that `include` does not list, directly or by ignored
        directory. A pattern that also matches other files was probably meant for those.
        """
        search, meant, incidental = self.search, set[str](), set[str]()
        for names in search.matches.values():
            is_meant = all(search.root / name in self.ignored for name in names)
            (meant if is_meant else incidental).update(names)
        named = search.named - (incidental - meant)
        paths = {name: search.paths[name] for name in files.contents}
        return {n: p for n, p in paths.items() if self._is_ignored_and_unnamed(n, p, named)}

    def _is_ignored_and_unnamed(self, name: str, path: Path, named: set[str]) -> bool:
        is_ignored = path in self.ignored
        while name and path in self.ignored:
            if name in named:
                return False
            name = name.rpartition("/")[0]
            path = path.parent
        return is_ignored

    def _is_wanted(self, package: str) -> bool:
        return bool(self._user_paths(package))

    def _user_paths(self, package: str) -> list[Path]:
        """Return the paths of a top-level user package or module, unless already added."""
        if package not in self._unadded:
            paths = self._locate(package)
            self._unadded[package] = [path for path in paths if not is_installed(path)]
        return self._unadded[package]

    def _add(self, package: str, paths: list[Path]) -> None:
        self._unadded[package] = []
        if self.search.is_excluded(package):
            return
        for path in paths:
            if not path.exists():
                raise InvalidClass(
                    f"{path} is in an archive, so it cannot be deployed. Install it as ordinary "
                    f"files; or if the nodes have it, pass source=Source(exclude={package!r})"
                )
            self.search.add(package if path.is_dir() else path.name, path)

    def _include(self, included: str) -> None:
        if self.search.add_matches(included):
            return
        package, *inner = included.split(".")
        paths = self._locate(package) if is_module_name(included) else []
        modules = [path.joinpath(*inner) for path in paths]
        if not any(each.exists() or each.with_suffix(".py").exists() for each in modules):
            raise InvalidArgument(
                f"include contains {included!r}, which is not a module in the application and "
                f"matches no file within {self.search.root}. Paths are relative to that "
                "directory, and links must not lead out of it: move or copy the files there"
            )
        self._add(package, paths)
        name = included.replace(".", "/")
        self.search.named |= {name, f"{name}.py"}

    def _locate(self, package: str) -> list[Path]:
        """Return the file or directories that a fresh import would load a top-level name from."""
        if package in MAIN_MODULES or is_on_every_node(package):
            return []
        spec = _find_spec(package) or PathFinder.find_spec(package, [str(self.search.root)])
        if spec is None:
            return []
        if spec.origin is not None and spec.has_location:
            file = Path(spec.origin).absolute()
            return [file if spec.submodule_search_locations is None else file.parent]
        # Python treats any directory as a namespace package, even the log directory of a library
        # that is not installed.
        folders = [Path(each).absolute() for each in spec.submodule_search_locations or ()]
        return [folder for folder in folders if any(folder.rglob("*.py"))]


def _find_spec(package: str) -> ModuleSpec | None:
    """Find a spec like `importlib.util.find_spec`, but ignore imported or mocked modules."""
    for finder in sys.meta_path:
        with suppress(ImportError, AttributeError):  # it rejects the name or is a legacy finder
            if (spec := finder.find_spec(package, None)) is not None:
                return spec
    return None


def imported_packages(content: bytes, is_wanted: Callable[[str], bool]) -> set[str]:
    """Return the top-level names in a file's `import` statements that satisfy `is_wanted`."""
    try:
        text = decode_source(content)
    except SyntaxError, ValueError, LookupError:
        return set()  # Python cannot import it either
    # Parsing is slow and few files mention a wanted package, so try a regex first. It also matches
    # strings and comments.
    statements = _IMPORT.findall(text.replace("\\\n", " "))
    names = {name for statement in statements for name in _FIRST_NAME.findall(statement)}
    candidates = set(filter(is_wanted, names))
    if not candidates:
        return candidates
    try:
        tree = ast.parse(content)
    except SyntaxError, ValueError, RecursionError:
        return candidates  # another version of Python may accept the file
    modules = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            modules += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            modules.append(node.module)
    return candidates & {module.partition(".")[0] for module in modules}
