"""The interface between `ActorClass` and a deployment's code, however that code is loaded."""

import sys
from collections.abc import Collection, Mapping
from types import FunctionType
from typing import Any, Protocol

from paxos_ray.durable.code.shared_values import ClassGuard, GlobalValueWatch
from paxos_ray.durable.states.class_table import UnequalConstant
from paxos_ray.machines.pickling.applications import member_of
from paxos_ray.machines.pickling.by_value import Catalogue, Key
from paxos_ray.machines.pickling.layouts import Layout
from paxos_ray.machines.pickling.outlines import is_stand_in
from paxos_ray.machines.pickling.user_modules import is_user_module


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

    def reduce_for_step(self, value: Any) -> tuple[Any, ...] | None:
        """Return a custom reduction for a value sent to a detached step, if it needs one."""

    def load_function(self, packed: bytes) -> Any:
        """Load a migration function. Unpickling errors propagate."""

    def lend_names(self) -> None:
        """Expose this code to standard pickle. The process must run no other deployment."""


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


def imported_class(module: str, name: str) -> type | None:
    """Return a class from a user module, if the program has already imported that module."""
    found = member_of(sys.modules.get(module), name) if is_user_module(module) else None
    return found if isinstance(found, type) else None
