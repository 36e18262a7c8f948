"""The interface to a deployment's code, however it is loaded, and the responses that it receives.

Responses are loaded with the code's own classes. An ordinary program has one class per name, but a
host has one for each version it has loaded, plus one more if it imported the file.
"""

import re
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from types import FunctionType
from typing import Any, Protocol

from paxos_ray.durable.states.class_table import UnequalConstant
from paxos_ray.machines.user_code.applications import Key, key_of, member_of
from paxos_ray.machines.user_code.by_value import Catalogue, class_of_caller, pack, using
from paxos_ray.machines.user_code.changed_classes import RowMatcher
from paxos_ray.machines.user_code.checks.shared_values import ClassGuard, GlobalValueWatch
from paxos_ray.machines.user_code.layouts import OUTLINE_START, Layout
from paxos_ray.machines.user_code.loader import Unpickler, load_class, loads_in_place
from paxos_ray.machines.user_code.outlines import error_stand_in, is_outline, is_stand_in
from paxos_ray.machines.user_code.reductions.common import reduce_converted
from paxos_ray.machines.user_code.user_modules import is_user_module

_OUTLINE = re.compile(re.escape(OUTLINE_START))  # a memoryview has no `find`


class LoadedCode(Protocol):
    """The code of one deployment in this process: `PickledCode`, `ImportedCode` or `OwnCode`."""

    cls: Any
    """The actor class."""
    catalogue: Catalogue
    """Resolves the classes in states, arguments and step results."""
    renamed: Mapping[int, tuple[Any, ...]]
    """Reductions for classes that the deployment knows under another name, keyed by `id`."""
    alarms: list[str]
    """The alarms detected at load time."""
    constants: Mapping[int, UnequalConstant]
    """Constants that should not be stored in actor state, keyed by `id`."""
    shared: ClassGuard
    globals: GlobalValueWatch
    has_finalizers: bool

    def layouts(self) -> Mapping[Key, Layout]:
        """Return the layouts of the classes that declare fields or members."""

    def find_class(self, key: Key) -> type | None:
        """Return the code's class with this name, if any. May import a module."""

    def known_class(self, key: Key) -> type | None:
        """Return the class to substitute for this name inside another class's pickled code."""

    def find_function(self, key: Key) -> FunctionType | None:
        """Return the function to substitute for a pickled function with this name."""

    def has_namesake(self, cls: type) -> bool:
        """Return whether instances would be loaded as an unrelated class with the same name."""

    def reduce_function(self, function: FunctionType) -> tuple[Any, ...] | None:
        """Return a custom reduction for a stored function, if it needs one."""
        return None  # a copy is pickled by value, and an application's function by name

    def reduce_for_step(self, value: Any) -> tuple[Any, ...] | None:
        """Return a custom reduction for a value sent to a detached step, if it needs one."""
        return None  # the step's process imports the same files

    def load_function(self, packed: bytes) -> Any:
        """Load a migration function. Unpickling errors propagate."""

    def lend_names(self) -> None:
        """Let standard pickle find copied code. The process must run no other deployment."""
        return  # it already finds imported code


def check_not_moved(cls: type, former_packages: Collection[str]) -> type:
    """Return `cls` unless it is a stand-in for a class that has left the application.

    In that case, raises `LookupError`, because the value would silently lose its methods.
    """
    if is_stand_in(cls) and cls.__module__.partition(".")[0] in former_packages:
        raise LookupError(
            f"{describe_moved(cls.__module__, cls.__qualname__)}. That module is no longer "
            "deployed, so add its file with source=Source(include=[...])"
        )
    return cls


def describe_moved(module: str, name: str) -> str:
    """Return the error message for a stored value whose class is no longer in its module."""
    return (
        f"the module {module} does not define the class {name} in this version. If the class was "
        "moved or renamed, keep its old name as an alias in that module until no stored value "
        "uses it"
    )


def describe_removed(actor: str, name: str) -> str:
    """Return the error message for a stored value whose class the pickled code no longer has."""
    return (
        f"the module of {actor} no longer has the class {name}. Keep the class until no stored "
        "state contains an instance of it"
    )


def imported_class(module: str, name: str) -> type | None:
    """Return a class from a user module, if the program has already imported that module."""
    found = member_of(sys.modules.get(module), name) if is_user_module(module) else None
    return found if isinstance(found, type) else None


class AnswerLoader:
    """The `Receiver` for `code`.

    `meets_versions` is true if the code's runs can be pinned. Values from newer or older code are
    then routine and are checked more strictly.
    """

    def __init__(self, code: LoadedCode, meets_versions: bool) -> None:
        self._code = code
        self._meets_versions = meets_versions
        self._catalogue = Catalogue({}, code.catalogue.application)
        self._catalogue.find_successor = self._find
        self._others: dict[Key, type] = {}  # classes that the code does not define

    def load(self, packed: bytes, buffers: Sequence[memoryview] = ()) -> Any:
        """See `Receiver`."""
        loader = RowMatcher(self._catalogue)
        loader.refuses_renames = self._meets_versions
        loader.buffers = buffers
        value = loader.load(packed)
        loader.drop_removed()
        return value

    def load_large(self, packed: memoryview, *, buffers: Sequence[memoryview]) -> Any:
        """See `Receiver`."""
        if self._catalogue.application is not None or _OUTLINE.search(packed):
            return self.load(bytes(packed), buffers)
        if not self._meets_versions:
            return loads_in_place(packed, buffers=buffers)
        loader = Unpickler(packed, buffers)
        value = loader.load()
        parts: Iterable[Any] = loader.memo.copy().values()
        if any(isinstance(part, type) and self._is_foreign(part) for part in parts):
            return self.load(pack(value, reduce=reduce_converted))
        return value

    def _find(self, key: Key, packed: bytes) -> type:
        cls = self._code.find_class(key) or self._others.get(key)
        if cls is None and is_outline(packed):
            cls = error_stand_in(packed, self._code.find_class)
        if cls is None:
            load = partial(load_class, known=self._code.known_class)
            with using(None):
                cls = class_of_caller(key, packed, load)
                cls = self._code.known_class(key_of(cls)) or cls  # its module may have another name
                # Such as a new subclass of an old error.
                if any(map(self._is_foreign, cls.__mro__)):
                    cls = load(packed)
            if not is_stand_in(cls):  # the next stand-in may have more fields
                cls = self._others.setdefault(key, cls)
        return cls

    def _is_foreign(self, cls: type) -> bool:
        return self._code.known_class(key_of(cls)) not in (None, cls)
