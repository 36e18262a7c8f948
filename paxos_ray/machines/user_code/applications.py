"""Support for applications that are deployed from source.

Pickles refer to an application's classes and functions by name, and contain neither their code nor
their globals.
"""

import inspect
import re
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import reduce
from importlib import import_module
from types import ModuleType
from typing import Any, ClassVar, Final

from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import InvalidClass, format_error

VERSION_PACKAGE: Final = "_paxos_ray_"
VERSION_DIGITS: Final = 12
"""An earlier version is imported under `VERSION_PACKAGE` followed by this many hex digits."""

_MAX_ERROR_LENGTH: Final = 2_000
_VERSION_PREFIX: Final = re.compile(rf"{VERSION_PACKAGE}[0-9a-f]{{{VERSION_DIGITS}}}\.")
_QUOTED_INPUT: Final = re.compile(r", input_value=.*?(?=, input_type=|$)", re.MULTILINE)
Key = tuple[str, str]
"""A class's module and qualified name."""


def without_inputs(text: str) -> str:
    """Remove the input values that pydantic quotes from an import error's message.

    Settings values are secrets. Pydantic truncates them, so searching for the values themselves
    would miss them.
    """
    return _QUOTED_INPUT.sub("", text)


def with_ordinary_names(text: str) -> str:
    """Strip version package prefixes from a module name or any other string."""
    return _VERSION_PREFIX.sub("", text) if VERSION_PACKAGE in text else text


class _TurnImports(threading.local):
    """A side channel between a host's turn and the imports that its values need.

    An exception would not propagate, because the code in between converts errors to values.
    """

    failure = ""
    """Describes the import or gateway that the turn has to wait for, if any."""

    untimed: Callable[[], AbstractContextManager[None]] = nullcontext
    """Suspends the turn's timeout."""


turn_imports: Final = _TurnImports()


class Application:
    """The modules in a set of top-level `packages`, as imported by this process."""

    of_process: ClassVar[Application | None] = None
    """The application that this process was started for, as a host or for a detached step."""

    prefix = ""
    """The prefix of the application's module names. Empty except for an earlier version."""

    def __init__(self, packages: Iterable[str]) -> None:
        self.packages = frozenset(packages)

    def owns(self, module: object) -> bool:
        """Return whether `module` names one of the application's modules, in any version."""
        if not isinstance(module, str):
            return False
        return with_ordinary_names(module).partition(".")[0] in self.packages

    def module(self, name: str) -> ModuleType:
        """Import a module by its unprefixed name. Import errors propagate."""
        return import_module(name)

    def module_for_value(self, name: str) -> ModuleType:
        """Import a module by its unprefixed name while loading a value. See `turn_imports`."""
        try:
            with turn_imports.untimed():
                return self.module(name)
        except BaseException as error:
            if not _is_missing(name, error):
                why = with_ordinary_names(without_inputs(format_error(error)))[:_MAX_ERROR_LENGTH]
                turn_imports.failure = f"the module {name} cannot be imported: {why}"
            raise

    def find(self, module: str, qualname: str) -> Any:
        """Look up a member of one of the application's modules.

        Returns None if the module or the member does not exist. Other import errors propagate.
        """
        if not self.owns(module):
            return None
        name = with_ordinary_names(module)
        try:
            return member_of(self.module_for_value(name), qualname)
        except ModuleNotFoundError as error:
            if _is_missing(name, error):
                return None
            raise


def _is_missing(module: str, error: BaseException) -> bool:
    missing = error.name if isinstance(error, ModuleNotFoundError) else None
    return f"{module}.".startswith(f"{with_ordinary_names(missing or '')}.")


def current_application() -> Application | None:
    """Return the running method's or step's application, if it was deployed from source."""
    return getattr(current_context.get(), "_application", Application.of_process)


def member_of(module: ModuleType | None, qualname: str) -> Any:
    """Return the module member with this qualified name, or None."""
    member = reduce(lambda owner, name: getattr(owner, name, None), qualname.split("."), module)
    return _generated_class(module, qualname) if member is None and module else member


def _generated_class(module: ModuleType, qualname: str) -> type | None:
    """Find the unique generated class with this name in a module.

    The class is either bound to a different name, as happens with a factory, or created by pydantic
    from one of the module's generic models, like `Page[int]`.
    """
    values = list(vars(module).copy().values())
    if isinstance(generic := vars(module).get(qualname.partition("[")[0]), type):
        values += type.__subclasses__(generic)
    classes = (each for each in values if issubclass(type(each), type))
    found = {c for c in classes if c.__qualname__ == qualname and c.__module__ == module.__name__}
    return found.pop() if len(found) == 1 else None


def is_named(value: Any) -> bool:
    """Return whether a class or function can be found by its qualified name."""
    return member_of(sys.modules.get(value.__module__), value.__qualname__) is value


def running_imports() -> Iterator[tuple[str, int]]:
    """Yield the name and current line of each module that this thread is importing."""
    for frame, line in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code.co_name == "<module>":
            yield str(frame.f_globals.get("__name__", "")), line


def is_importing_stored_version() -> bool:
    """Return whether this thread is importing one version of a module alongside another."""
    return any(module.startswith(VERSION_PACKAGE) for module, _ in running_imports())


def refuse_in_import(call: str) -> None:
    """Raise `InvalidClass` if a deployed module is making this call at import time."""
    application = Application.of_process
    for module, line in running_imports() if application else ():
        if application and application.owns(module):
            raise InvalidClass(
                f"line {line} of the module {with_ordinary_names(module)} calls {call}, but "
                "each host imports that module. Move the call into a function that only your "
                'program calls, or below `if __name__ == "__main__":`'
            )


def key_of(cls: type) -> Key:
    """Return the name that pickles use for a class."""
    module = cls.__module__
    if type(module) is str and VERSION_PACKAGE in module:
        module = with_ordinary_names(module)
    return module, cls.__qualname__


def module_of(name: str) -> str | None:
    """Return the module name for a file name, or None for a data file."""
    path, _, suffix = name.partition(".")
    if "/" in suffix or not (suffix == "py" or name.endswith(".so")):
        return None
    return path.removesuffix("/__init__").replace("/", ".")
