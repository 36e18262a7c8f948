"""Handles process-local values, such as clients, locks and secrets, in a pickled class.

An embedded island's hosts run the program's live class, so such values are no reason to reject the
class. The stored pickle refers to each value by its global variable instead. When an earlier
version is loaded for a pinned run, it therefore uses the current value.

A mock made with `autospec=True` cannot be pickled either. A test island's hosts call the test's own
mocks anyway (see `testing.local.patches`), so the pickle only has to keep the variable's place.
"""

import sys
from contextlib import AbstractContextManager
from contextvars import ContextVar
from types import CellType, FunctionType, ModuleType
from typing import Any, Final

from paxos_ray.durable.data.deployment_fields import Code
from paxos_ray.machines.classes.deployed_class import is_secret
from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.by_name import named_member
from paxos_ray.machines.user_code.by_value import pack_with_code
from paxos_ray.machines.user_code.reducer import on_packed
from paxos_ray.machines.user_code.reductions.process_values import reduce_fresh
from paxos_ray.machines.user_code.user_modules import is_user_module

LOCAL_VALUES_PART: Final = "local values"
"""The name of a digestless part that marks code whose pickle omits process-local values."""

_CODE: Final = (type, FunctionType, ModuleType, CellType)


class LocalValues:
    """Finds unpicklable values while `cls` is being pickled.

    With `omits_secrets`, a value that contains a secret counts as unpicklable.
    """

    def __init__(self, cls: type, omits_secrets: bool) -> None:
        self._omits_secrets = omits_secrets
        self.unnamed: list[type] = []
        """The types of unpicklable values that are not globals. These make the pickle
        unloadable.
        """
        self._module = cls.__module__
        self._variables = _global_variables(cls.__module__)
        # Holds a reference to each value so that its `id` is not reused.
        self._names: dict[int, tuple[Any, Key | None]] = {}

    def name_of(self, value: Any) -> Key | None:
        """Return the module and variable that stand in for a value, or None if it is picklable."""
        if issubclass(type(value), _CODE):
            return None
        if id(value) not in self._names:
            self._examine(value)
        _, name = self._names[id(value)]
        return name

    def _examine(self, value: Any) -> None:
        parts = [value]

        def without_code(part: Any) -> tuple[Any, ...] | None:
            if is_mock(part):
                raise TypeError("a mock belongs to its test")
            if self._omits_secrets and is_secret(part):
                raise TypeError("a secret is not stored")
            if issubclass(type(part), _CODE) and part is not tuple:
                return tuple, ()
            parts.append(part)
            return reduce_fresh(part)

        try:
            pack_with_code(value, without_code)
        except Exception:  # noqa: BLE001 - pickling can raise anything
            if (name := self._variables.get(id(value))) is None:
                self.unnamed.append(type(value))
                name = self._module, f"<a {type(value).__qualname__} of the deploying program>"
            self._names[id(value)] = value, name
        else:
            self._names.update((id(part), (part, None)) for part in parts)


_local_values: ContextVar[LocalValues | None] = ContextVar("paxos_ray local values", default=None)


def leaving_out(values: LocalValues) -> AbstractContextManager[object]:
    """Make `local_name` and `reduce_deployed` use `values` within the `with` block."""
    return _local_values.set(values)


def local_name(value: Any) -> Key | None:
    """Return the result of `LocalValues.name_of`, or None outside `leaving_out`."""
    values = _local_values.get()
    return None if values is None else values.name_of(value)


def reduce_deployed(value: Any) -> tuple[Any, ...] | None:
    """The `Reduce` hook for a deployment's code."""
    name = local_name(value)
    if name is not None:
        return named_member, name
    return reduce_autospec(value) or reduce_fresh(value)


def lacks_local_values(code: Code) -> bool:
    """Return whether this code was pickled inside `leaving_out`."""
    return LOCAL_VALUES_PART in code["parts"]


def is_mock(value: Any) -> bool:
    """Return whether a value was created by `unittest.mock`."""
    mock = sys.modules.get("unittest.mock")
    return mock is not None and issubclass(type(value), mock.NonCallableMock)


def _global_variables(preferred: str) -> dict[int, Key]:
    """Return the global variables of user modules, keyed by `id(value)`.

    If several variables hold a value, a public one in the `preferred` module wins, because
    notebooks keep their outputs in private ones.
    """
    modules = {n: each for n, each in sys.modules.copy().items() if type(each) is ModuleType}
    variables = [
        (module != preferred, name.startswith("_"), module, name, id(value))
        for module in filter(is_user_module, modules)
        for name, value in vars(modules[module]).copy().items()
    ]
    return {each: (module, name) for _, _, module, name, each in sorted(variables, reverse=True)}


def reduce_autospec(value: Any) -> tuple[Any, ...] | None:
    """Reduce a mock with a spec while a test island is deploying. Otherwise return None."""
    if on_packed.get() is None:
        return None
    kind = getattr(sys.modules.get("unittest.mock"), "NonCallableMock", ())
    if type(value) is FunctionType:
        is_mock = issubclass(type(vars(value).get("mock")), kind)
        return (placeholder, (value.__name__,)) if is_mock else None
    # A mock with a spec claims to be an instance of that spec.
    if issubclass(type(value), kind) and value.__class__ is not type(value):
        return placeholder, (value.__class__.__name__,)
    return None


def placeholder(name: str) -> Any:
    """Return a function that stands in for a mock until a host applies the test's patches."""

    def unavailable(*_args: Any, **_kwargs: Any) -> None:
        raise TypeError(
            f"the mock of {name} was not a variable or attribute, so it did not reach the host. "
            "Deploy with source=True"
        )

    unavailable.__name__ = name
    return unavailable
