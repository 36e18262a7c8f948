"""Warns about pydantic secrets, which a deployment's pickles store in plain text."""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from types import FunctionType, ModuleType
from typing import Any, Final

from paxos_ray.durable.code.class_survey import NamedValue
from paxos_ray.durable.code.process_values import reduce_fresh
from paxos_ray.durable.data.deployment_fields import Code
from paxos_ray.machines.classes.constant_finder import cells, defaults_of
from paxos_ray.machines.pickling.by_value import pack_with_code
from paxos_ray.machines.pickling.bytecode import global_names
from paxos_ray.machines.pickling.structural_digest import cell_content
from paxos_ray.machines.pickling.user_modules import is_user_module

_CODE: Final = (type, FunctionType, ModuleType)
_STORED: Final = "has a secret, which is stored in plain text in the island's files and backups"


def argument_secret_warnings(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Iterator[str]:
    """Yield a warning for each constructor argument that contains a secret.

    Arguments are stored even if the code is deployed from source.
    """
    named = {f"args[{index}]": value for index, value in enumerate(args)}
    named.update((f"kwargs[{name!r}]", value) for name, value in kwargs.items())
    for name, value in named.items():
        if _secret_types() and _has_secret(_pickled_with(value, follows_code=False)):
            yield f"`{name}` {_STORED}. Read it from the environment in the method that needs it"


def code_secret_warnings(
    cls: type, code: Code, migrations: Iterable[Callable[..., Any]]
) -> Iterator[str]:
    """Yield a warning for each variable that pulls a secret into this code's pickles."""
    if not _secret_types():
        return
    roots = [cls, *migrations]
    for module, name, _ in code["companions"] + code["related"]:
        with suppress(KeyError, AttributeError):  # the class was defined in a function
            roots.append(attrgetter(name)(sys.modules[module]))
    pickled = _pickled_with(roots, follows_code=True)
    if not _has_secret(pickled):
        return
    variables = [variable for owner in pickled for variable in _variables_of(owner)]
    variables += [NamedValue(each, "a migration") for each in roots]  # such as a `partial`
    for value, name in variables:
        if not isinstance(value, _CODE) and _has_secret(_pickled_with(value, follows_code=False)):
            yield (
                f"{name} {_STORED}. Deploy with source=True, so that each host reads the secret "
                "from its own environment"
            )


def _variables_of(owner: Any) -> Iterator[NamedValue]:
    """Yield the variables that are pickled with a module, class or function."""
    if isinstance(owner, ModuleType) and is_user_module(owner.__name__):
        yield from _globals(
            vars(owner), [name for name in vars(owner).copy() if name != "__builtins__"]
        )
    elif not isinstance(owner, type | FunctionType) or not _has_its_code_pickled(owner):
        return
    elif isinstance(owner, type):
        for name, value in vars(owner).copy().items():
            if name.startswith("__"):  # libraries keep a class's fields in several dunders
                yield NamedValue(value, f"a default in the class `{owner.__qualname__}`")
            else:
                yield NamedValue(value, f"the class attribute `{owner.__qualname__}.{name}`")
    else:
        yield from _globals(owner.__globals__, global_names(owner.__code__))
        around = {name: cell_content(cell) for name, cell in cells(owner).items()}
        for name, value in (around | defaults_of(owner) | vars(owner)).items():
            yield NamedValue(value, f"the variable `{name}` of `{owner.__qualname__}`")


def _has_its_code_pickled(owner: type | FunctionType) -> bool:
    return is_user_module(owner.__module__) or "<" in owner.__qualname__


def _globals(scope: Mapping[str, Any], names: Iterable[str]) -> Iterator[NamedValue]:
    for name in names:
        yield NamedValue(scope.get(name), f"global `{name}` of module `{scope.get('__name__')}`")


def _pickled_with(value: Any, *, follows_code: bool) -> list[Any]:
    """Return the objects in a value's pickle, other than plain built-in values."""
    found = []

    def reduce(part: Any) -> tuple[Any, ...] | None:
        found.append(part)
        if not follows_code and isinstance(part, _CODE) and part is not tuple:
            return tuple, ()
        return reduce_fresh(part)

    with suppress(Exception):  # pickling errors are reported by the deployment
        pack_with_code(value, reduce)
    return found


def _has_secret(values: Iterable[Any]) -> bool:
    kinds = _secret_types()
    return any(issubclass(type(each), kinds) and each.get_secret_value() for each in values)


def _secret_types() -> tuple[type, ...]:
    """Return pydantic's secret types. Empty unless the program has imported pydantic."""
    modules = map(sys.modules.get, ("pydantic.types", "pydantic.v1.types"))
    names = "Secret", "SecretStr", "SecretBytes"
    return tuple(getattr(each, name) for each in modules for name in names if hasattr(each, name))
