"""What an `ActorClass` needs of the code of its deployment, however that gets into the process."""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping
from types import FunctionType
from typing import Any, Protocol

from paxos_ray.durable.code.shared_values import GlobalValueWatch, SharedValueWatch
from paxos_ray.durable.states.class_table import UnequalConstant
from paxos_ray.machines.pickling.applications import member_of
from paxos_ray.machines.pickling.by_value import Catalogue, Key
from paxos_ray.machines.pickling.layouts import Layout
from paxos_ray.machines.pickling.outlines import is_stand_in
from paxos_ray.machines.pickling.user_modules import is_user_module


class LoadedCode(Protocol):
    """The code of one deployment in this process: `PickledCode`, `ImportedCode` or `OwnCode`."""

    cls: Any
    """The class of the actors."""
    catalogue: Catalogue
    """Finds the classes of states, arguments and the results of steps."""
    renamed: Mapping[int, tuple[Any, ...]]
    """The reductions of the classes that the deployment knows by other names, by their `id`."""
    alarms: list[str]
    """The alarms that are known from the start."""
    constants: Mapping[int, UnequalConstant]
    """The constants that a state should not have, by their `id`."""
    shared: SharedValueWatch
    globals: GlobalValueWatch
    has_finalizers: bool

    def layouts(self) -> Mapping[Key, Layout]:
        """The layouts of the code's classes that declare fields or members."""

    def find_class(self, key: Key) -> type | None:
        """The code's class of this name, if it has one. This may import a module."""

    def known_class(self, key: Key) -> type | None:
        """The code's class of this name, to replace one within the pickled code of another
        class."""

    def find_function(self, key: Key) -> FunctionType | None:
        """The code's function of this name, to replace one whose code is in a pickle."""

    def has_namesake(self, cls: type) -> bool:
        """Whether the instances of this class would be loaded as those of an unrelated one."""

    def reduce_function(self, function: FunctionType) -> tuple[Any, ...] | None:
        """A special reduction of a function that is stored."""

    def reduce_for_step(self, value: Any) -> tuple[Any, ...] | None:
        """A special reduction of a value, for the process of a detached step."""

    def load_function(self, packed: bytes) -> Any:
        """The function of a migration. Raises whatever unpickling raises."""

    def lend_names(self) -> None:
        """Let the standard pickle find this code. Only for a process that has no other."""


def check_not_moved(cls: type, former_packages: Collection[str]) -> type:
    """Return a value's class. Raises `LookupError` if it only stands in for a class that the
    application once had, because the value would silently lose its methods."""
    if is_stand_in(cls) and cls.__module__.partition(".")[0] in former_packages:
        raise LookupError(
            f"{describe_moved(cls.__module__, cls.__qualname__)}. That module is no longer "
            "deployed, so add its file with source=Source(include=[...])"
        )
    return cls


def describe_moved(module: str, name: str) -> str:
    """The message for a stored value whose class is no longer in its module."""
    return (
        f"the module {module} lacks the class {name} in this version. If the class has moved or "
        "was renamed, keep its old name as an alias there, until no stored value has it"
    )


def imported_class(module: str, name: str) -> type | None:
    """The class of a module of the user, if the program has imported that."""
    found = member_of(sys.modules.get(module), name) if is_user_module(module) else None
    return found if isinstance(found, type) else None
