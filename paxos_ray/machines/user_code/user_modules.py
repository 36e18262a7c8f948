"""Distinguishes user modules, pickled by value, from installed ones, pickled by name."""

import sys
import sysconfig
from collections.abc import Iterator
from contextlib import AbstractContextManager
from contextvars import ContextVar
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType

from paxos_ray.machines.user_code.applications import current_application

worker_scripts: set[str] = set()
"""The main scripts of the workers that this process calls, without `.py`."""

MAIN_MODULES = ("__main__", "__mp_main__")
"""The main module's names: in its own process and in a spawned child process."""

_OWN_PACKAGES = ("paxos_ray", "ray", "cloudpickle")


def is_user_module(module: str | None) -> bool:
    """Return whether a module is user code.

    A user module is not part of Python or this package, and is not installed in site-packages. The
    main program counts as user code, as does a module with no local file. For code that is deployed
    from source, so does its entire application.
    """
    if module == "__mp_main__":
        # Importing `multiprocessing` makes this name an alias of the main program, which may be
        # installed. A script can take the name over later, so the name alone is not a valid cache
        # key.
        if _is_user_module(module, _spawned_main_file()):
            return True
    elif module is None or _is_user_module(module):
        return True
    if (application := current_application()) is not None and application.owns(module):
        return True
    included = _included_package.get()
    return included != "" and module.partition(".")[0] == included


def _spawned_main_file() -> str | None:
    return getattr(sys.modules.get("__mp_main__"), "__file__", None)


_included_package: ContextVar[str] = ContextVar("paxos_ray included", default="")


def including_package_of(cls: type) -> AbstractContextManager[object]:
    """Treat a class's package as user code within a `with` block, even if it is installed."""
    top = cls.__module__.partition(".")[0]
    return _included_package.set("" if is_on_every_node(top) else top)


def loaded_user_modules() -> Iterator[ModuleType]:
    """Yield this process's user modules, except for the main program.

    As in cloudpickle's registry, a top-level package represents all of its modules.
    """
    application = current_application()
    packages = application and application.packages
    context = packages, _included_package.get(), _spawned_main_file()
    for top, names in _user_packages(tuple(sys.modules.copy()), context).items():
        for name in names:
            module = sys.modules.get(name)
            # A module can have several names there, such as `__mp_main__` for `__main__`.
            if module is not None and getattr(module, "__name__", "") == name:
                yield module
                if name == top:
                    break


@lru_cache(maxsize=4)
def _user_packages(names: tuple[str, ...], _context: object) -> dict[str, list[str]]:
    """Return the user modules among `names`, grouped by top-level package.

    A process has thousands of modules, so the result is cached. `_context` adds everything else
    that `is_user_module` depends on to the cache key.
    """
    packages: dict[str, list[str]] = {}
    for name in sorted(filter(is_user_module, names)):
        if name != "__main__":
            packages.setdefault(name.partition(".")[0], []).append(name)
    return packages


@lru_cache(maxsize=32_768)  # must exceed the number of modules, which are scanned in order
def _is_user_module(module: str, file: str | None = None) -> bool:
    top = module.partition(".")[0]
    if module == "__main__":
        return True
    if is_on_every_node(top):
        return False
    file = file or getattr(sys.modules.get(module), "__file__", None)
    if file is None:
        try:
            spec = find_spec(top)
        except ImportError, ValueError, AttributeError:
            spec = None
        if spec is None:
            return True
        file = spec.origin or next(iter(spec.submodule_search_locations or ()), None)
        if file is None or file in ("built-in", "frozen"):
            return file is None
    return not is_installed(Path(file))


def is_on_every_node(module: str) -> bool:
    """Return whether a module is part of Python, Ray or this package."""
    top = module.partition(".")[0]
    return top in _OWN_PACKAGES or top in sys.stdlib_module_names


def is_installed(path: Path) -> bool:
    """Return whether a path is in the standard library or site-packages."""
    return any(path.is_relative_to(folder) for folder in _installed())


@lru_cache(maxsize=1)
def _installed() -> tuple[Path, ...]:
    names = ("stdlib", "platstdlib", "purelib", "platlib")
    folders = {sysconfig.get_path(name) for name in names}
    sites = {path for path in sys.path if path.endswith(("site-packages", "dist-packages"))}
    return tuple(Path(path) for path in sorted(folders | sites))
