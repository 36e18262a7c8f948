"""Imports multiple versions of an application side by side.

One version per process uses the ordinary module names. Every other version is imported under its
own package prefix, and its `import` statements are redirected there.
"""

import builtins
import importlib.util
import logging
import os
import pkgutil  # noqa: F401 - its `get_data` is patched
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import cache, cached_property, partial, wraps
from hashlib import blake2b
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, module_from_spec
from inspect import currentframe
from itertools import dropwhile
from traceback import walk_stack
from types import ModuleType
from typing import Any, Final, override
from weakref import WeakValueDictionary

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source import before_import
from paxos_ray.durable.source.folders import Folder, forget_earlier_versions
from paxos_ray.durable.source.guards import refuse_second_receivers, refuse_temporary_databases
from paxos_ray.durable.source.sharing import pinned_modules, sharing_of
from paxos_ray.durable.source.startup.sitecustomize import (
    FOLDER_VARIABLE,
    OWN_FOLDER,
    PACKAGES_VARIABLE,
    PackageFinder,
    distributions_in,
)
from paxos_ray.machines.context import current_context
from paxos_ray.machines.user_code.applications import (
    VERSION_DIGITS,
    VERSION_PACKAGE,
    Application,
    current_application,
    with_ordinary_names,
)
from paxos_ray.machines.user_code.imports.module_names import ModuleNames
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.system.process_changes import Hold, replace

_beside: WeakValueDictionary[str, PrefixedVersion] = WeakValueDictionary()  # keyed by package
_lock = module_lock(globals(), "_lock", threading.Lock)
_ABSENT: Final = object()

_DATA_FINDERS: Final = (
    ("pkgutil", "get_data", "package"),
    ("pkg_resources", "get_provider", "moduleOrReq"),
    ("flask.sansio.scaffold", "get_root_path", "import_name"),
)
"""The functions that look up a package in `sys.modules`, as (module, name, parameter)."""


class UnpackedVersion(Application):
    """The version described by `record`, with its files unpacked in `folder`."""

    def __init__(self, record: SourceRecord, folder: Folder) -> None:
        super().__init__(record.packages)
        self.record = record
        self.folder = folder
        self.id = _id_of(record)
        # List the files now, before the application can write more to the directory.
        files = (path.relative_to(folder.path) for path in folder.path.rglob("*") if path.is_file())
        self.file_names = [file.as_posix() for file in files if "__pycache__" not in file.parts]
        _prepare_process()

    def shares(self, module: str) -> bool:
        """Return whether all versions use the current copy of the module with this ordinary
        name.
        """
        return self.record.shares(module) or module in self.shared_imports

    @cached_property
    def shared_imports(self) -> set[str]:
        """The modules that the current shared modules import.

        Excludes those with this version's own workflows and steps. A package name means only its
        `__init__.py`.
        """
        if not self.record.shared:
            return set()
        main = Application.of_process
        current = ModuleNames.of_process(self.packages | (main.packages if main else frozenset()))
        pinned = pinned_modules(self.record, ModuleNames.in_folder(self.folder.path))
        return sharing_of(self.record, current).shared.keys() - pinned


class MainVersion(UnpackedVersion):
    """The version that uses the ordinary module names."""

    def install(self) -> None:
        """Make this process and its children import these files instead of any other copy."""
        path = str(self.folder.path)
        for name in filter(self.owns, list(sys.modules)):  # a Ray hook may have imported a copy
            del sys.modules[name]
        os.environ[FOLDER_VARIABLE] = path
        os.environ[PACKAGES_VARIABLE] = " ".join(self.record.packages)
        paths = OWN_FOLDER, path, os.getenv("PYTHONPATH")
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
        sys.meta_path.insert(0, PackageFinder())
        sys.path.insert(0, path)
        Application.of_process = self
        Hold()  # for the lifetime of the process


class PrefixedVersion(UnpackedVersion):
    """A version that is imported under its own package prefix.

    Its shared modules resolve to those with the ordinary names. Its modules are unloaded after this
    object is gone.
    """

    live: Mapping[str, ModuleType | None]
    """The unchanged modules that this version takes from the program. See `live_modules`.

    A value is None if the program had not imported the module yet.
    """

    @classmethod
    def of(
        cls,
        record: SourceRecord,
        unpack: Callable[[], Folder],
        live: Mapping[str, ModuleType | None] | None = None,
    ) -> PrefixedVersion:
        """Return the process's only version with this record and these `live` modules."""
        modules = live or {}
        identities = ((name, id(modules[name])) for name in sorted(modules))
        package = VERSION_PACKAGE + _id_of(record, *identities)
        if (known := _beside.get(package)) is not None:
            _prepare_process()  # shutting down a test island may have undone this
            _install_hooks()
            return known
        new = cls(record, unpack())
        new.prefix = f"{package}."
        new.live = modules
        _ = new.shared_imports  # compute now: the finder runs under the global import lock
        spec = ModuleSpec(package, None, is_package=True)
        spec.submodule_search_locations = [str(new.folder.path)]
        with _lock:
            _install_hooks()
            _install_finder()
            _drop_unused_modules()
            sys.modules.setdefault(package, module_from_spec(spec))
            return _beside.setdefault(package, new)

    @override
    def module(self, name: str) -> ModuleType:
        return importlib.import_module(self.prefix + name)


def prefixed_version(id: str) -> PrefixedVersion | None:
    """Return the version with this ID if the process has imported it under a prefix."""
    return next((version for version in reversed(_versions_beside()) if version.id == id), None)


def version_of_module(name: object) -> UnpackedVersion | None:
    """Return the version that imported the named module, or None for a library."""
    package = str(name).partition(".")[0]
    main = Application.of_process
    if isinstance(main, MainVersion) and package in main.packages:
        return main
    return _beside.get(package) if package.startswith(VERSION_PACKAGE) else None


def calling_version(module: str) -> Application | None:
    """Return the version of the running method or step.

    In a thread without a context, falls back to the version of `module`, and then to the innermost
    code on the stack that belongs to a single version.
    """
    application: Application | None = getattr(current_context.get(), "_application", None)
    if application is not None or not _beside:
        return application
    callers = (str(frame.f_globals.get("__name__")) for frame, _ in walk_stack(currentframe()))
    for name in (module, *callers):
        version = version_of_module(name)
        if version is not None and not version.shares(name):
            return version
    return None


def _id_of(record: SourceRecord, *details: object) -> str:
    identity = ascii((record.digest, sorted(record.shared), *details)).encode()
    return blake2b(identity).hexdigest()[:VERSION_DIGITS]


def _drop_unused_modules() -> None:
    for name in list(sys.modules):
        if name.startswith(VERSION_PACKAGE) and name.partition(".")[0] not in _beside:
            sys.modules.pop(name, None)


class _BesideFinder:
    """A `sys.meta_path` finder for the modules of every `PrefixedVersion`."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        package, _, ordinary = name.partition(".")
        if (version := _beside.get(package)) is None:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None and ordinary in version.shared_imports:
            spec = ModuleSpec(name, None)  # a shared module can return instances of a new class
        if spec is not None and (version.shares(ordinary) or ordinary in version.live):
            is_whole = version.record.shares(ordinary) or spec.submodule_search_locations is None
            spec.loader = (_SharingLoader if is_whole else _PackageLoader)(name, spec.origin or "")
        elif spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _BesideLoader(name, spec.loader.path)
        return spec

    def find_distributions(self, context: Any = None) -> list[object]:
        """Serve `importlib.metadata` lookups. A module may pass its prefixed `__name__`."""
        name = getattr(context, "name", None)
        version = _version_of_caller(_versions_beside()) if name else None
        if name is None or version is None:
            return []
        ordinary = with_ordinary_names(name)
        folders = str(version.folder.path), *(sys.path if ordinary != name else ())
        return [each for folder in folders for each in distributions_in(folder, context, ordinary)]


def _current_module(name: str) -> ModuleType:
    """Return the module that a version shares under this prefixed name.

    The program may be waiting for a run while it imports a live module, so this must not wait for
    that import to finish.
    """
    package, _, ordinary = name.partition(".")
    return _beside[package].live.get(ordinary) or importlib.import_module(ordinary)


class _SharingLoader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        sys.modules[self.name] = _current_module(self.name)


class _PackageLoader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        _current_module(self.name)
        module.__class__ = _SharedPackage


class _SharedPackage(ModuleType):
    """A package with the variables of the current `__init__.py`, but with its own submodules."""

    def __getattr__(self, name: str) -> Any:
        current = sys.modules[with_ordinary_names(self.__name__)]
        if name == "__all__" and not hasattr(current, name):
            return [each for each in vars(current).copy() if not each.startswith("_")]
        value = getattr(current, name)
        if value is sys.modules.get(f"{current.__name__}.{name}", _ABSENT):
            own = f"{self.__name__}.{name}"
            return importlib.import_module(own) if find_spec(own) else value
        return value

    @override
    def __setattr__(self, name: str, value: Any) -> None:
        current = sys.modules[with_ordinary_names(self.__name__)]
        if value is not sys.modules.get(f"{self.__name__}.{name}", _ABSENT):
            setattr(current, name, value)
        elif isinstance(vars(current).get(name, value), ModuleType):  # do not shadow a function
            super().__setattr__(name, value)


class _BesideLoader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = _Builtins(self.name.partition(".")[0])
        try:
            super().exec_module(module)
        finally:
            forget_earlier_versions()


class _Builtins(dict[str, Any]):
    """Python's builtins, with the `__import__` of a version's package."""

    def __init__(self, package: str) -> None:
        super().__init__(vars(builtins), __import__=partial(_import, package))

    def __missing__(self, name: str) -> Any:
        return vars(builtins)[name]  # added later, for example by `gettext.install`


def _import(
    package: str,
    name: str,
    globals: Any = None,
    locals: Any = None,
    fromlist: Sequence[str] | None = (),
    level: int = 0,
) -> ModuleType:
    top = name.partition(".")[0]
    is_from_c = fromlist == []  # C code such as pickle then looks in `sys.modules`
    if level or is_from_c or top not in _beside[package].packages:
        return builtins.__import__(name, globals, locals, fromlist, level)
    module = builtins.__import__(f"{package}.{name}", globals, locals, fromlist)
    return module if fromlist else sys.modules[f"{package}.{top}"]


def _prepare_process() -> None:
    refuse_temporary_databases()
    for prepare in before_import:
        prepare()


@cache
def _install_finder() -> None:
    """Install the finder permanently. It handles only names that this package generates."""
    sys.meta_path.insert(0, _BesideFinder())


def _install_hooks() -> None:
    """Install the hooks, which are needed only when versions are imported side by side."""
    # Libraries have already imported `import_module`, but it looks up this function on every call.
    replace(importlib._bootstrap, "_gcd_import", _importing_for_caller)  # noqa: SLF001
    replace(importlib.util, "find_spec", _finding_spec_for_caller)
    for module, name, parameter in _DATA_FINDERS:
        if hasattr(sys.modules.get(module), name):
            replace(sys.modules[module], name, partial(_finding_data_for_caller, parameter))
    replace(logging.Logger.manager, "getLogger", _with_ordinary_loggers)
    refuse_second_receivers()


def _importing_for_caller(import_by_name: Callable[..., Any]) -> Callable[..., Any]:
    def import_for_caller(name: str, package: str | None = None, level: int = 0) -> Any:
        if level:
            return import_by_name(name, package and _name_for_caller(package), level)
        return import_by_name(_name_for_caller(name))

    return import_for_caller


def _finding_spec_for_caller(find: Callable[..., ModuleSpec | None]) -> Callable[..., Any]:
    @wraps(find)
    def find_for_caller(name: str, package: str | None = None) -> ModuleSpec | None:
        if name.startswith("."):
            return find(name, package and _name_for_caller(package))
        return find(_name_for_caller(name))

    return find_for_caller


def _finding_data_for_caller(parameter: str, find: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(find)
    def find_for_caller(*args: Any, **kwargs: Any) -> Any:
        if parameter in kwargs:
            args = kwargs.pop(parameter), *args
        if args and isinstance(args[0], str):
            args = _name_for_caller(args[0]), *args[1:]
        return find(*args, **kwargs)

    return find_for_caller


def _with_ordinary_loggers(get_logger: Callable[[str], logging.Logger]) -> Callable[..., Any]:
    return lambda name: get_logger(with_ordinary_names(name))


def _versions_beside() -> list[PrefixedVersion]:
    return [version for reference in _beside.valuerefs() if (version := reference())]


def _name_for_caller(module: str) -> str:
    """Return a module's name in the calling code's version."""
    top = module.partition(".")[0]
    version = _version_of_caller([each for each in _versions_beside() if top in each.packages])
    return module if version is None else version.prefix + module


def _version_of_caller(versions: list[PrefixedVersion]) -> PrefixedVersion | None:
    """Return the version whose code called the current hook, directly or through a library.

    Returns None if the caller is the code with the ordinary module names.
    """
    if not versions:
        return None
    owners = {each.prefix: each for each in versions}
    ordinary = {package for each in versions for package in each.packages}
    callers = (str(frame.f_globals.get("__name__")) for frame, _ in walk_stack(currentframe()))
    for caller in dropwhile(__name__.__eq__, callers):
        package = caller.partition(".")[0]
        if f"{package}." in owners:
            return owners[f"{package}."]
        if package in ordinary or caller in (__name__, Application.__module__):
            return None
    application = current_application()  # a step's function may come from a library
    return owners.get(application.prefix) if application else None
